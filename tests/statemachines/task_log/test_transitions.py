"""The task log by example: failures, dependencies, cancellation, retries and retention."""

from __future__ import annotations

import pytest

from paxos.core.state_machine import CommandFailed
from statemachines.task_log.format import (
    MICRO,
    READY,
    TaskLogLimits,
)
from statemachines.task_log.requests import task_spec
from statemachines.task_log.responses import (
    TokenInvalid,
)
from tests.statemachines.task_log.driver import LEASE, Driver

HOUR = 3600 * MICRO


# --- failure, attempts and backoff ----------------------------------------------------------------


def test_failed_task_retries_with_exponential_backoff_capped_at_one_hour() -> None:
    log = Driver()
    registration = log.node("n1", lease=24 * HOUR)
    log.task("a", attempts=9, backoff=1000 * MICRO)
    for attempt, backoff in enumerate((1000, 2000, 3600, 3600), 1):
        (claim,) = log.claim("n1", registration)
        assert claim.attempt == attempt
        assert log.fail("a", claim.token, "broken") == "waiting"
        task = log.get("a")
        assert (task.until - log.time, task.reason) == (backoff * MICRO, "broken")
        log.wait(backoff * MICRO - 1)
        assert log.state("a") == "waiting"
        log.wait(1)
        assert log.state("a") == "ready"


def test_failed_task_without_backoff_is_ready_immediately() -> None:
    log = Driver()
    registration = log.node("n1")
    log.task("a", backoff=0)
    assert log.fail("a", log.token("n1", registration)) == "ready"


def test_failure_of_the_last_attempt_makes_the_task_dead() -> None:
    log = Driver()
    registration = log.node("n1")
    log.task("a", attempts=2, backoff=0)
    log.fail("a", log.token("n1", registration))
    assert log.fail("a", log.token("n1", registration), "broken") == "dead"
    assert log.get("a").reason == "all 2 attempts are used up: broken"


def test_non_retryable_failure_marks_the_task_dead_immediately() -> None:
    log = Driver()
    registration = log.node("n1")
    log.task("a")
    assert log.fail("a", log.token("n1", registration), "bad input", retry=False) == "dead"
    assert log.get("a").reason == "bad input"


def test_expired_claim_consumes_an_attempt_and_skips_the_backoff() -> None:
    log = Driver()
    registration = log.node("n1", lease=HOUR)
    log.task("a", attempts=2)
    assert log.claim("n1", registration)
    log.wait(LEASE)
    assert (log.state("a"), log.get("a").attempt) == ("ready", 1)
    assert log.claim("n1", registration)
    log.wait(LEASE)
    assert log.state("a") == "dead"
    assert log.get("a").reason == "all 2 attempts are used up: the lease of node n1 ran out"


def test_task_is_delayed_until_its_not_before_time() -> None:
    log = Driver()
    registration = log.node("n1")
    log.task("a", not_before=log.time + 5)
    assert log.state("a") == "waiting"
    log.wait(4)
    assert log.claimed("n1", registration) == []
    log.wait(1)
    assert log.claimed("n1", registration) == ["a"]


# --- dependencies ---------------------------------------------------------------------------------


def test_task_is_blocked_until_all_dependencies_are_done() -> None:
    log = Driver()
    registration = log.node("n1")
    log.submit(task_spec("a", "k"), task_spec("b", "k"), task_spec("c", "k", depends_on=["a", "b"]))
    tokens = {claim.task.id: claim.token for claim in log.claim("n1", registration, 9)}
    assert sorted(tokens) == ["a", "b"]
    log.complete("b", tokens["b"])
    assert (log.state("c"), log.get("c").missing) == ("blocked", ("a",))
    log.complete("a", tokens["a"])
    assert log.claimed("n1", registration) == ["c"]


def test_task_with_completed_dependencies_is_ready_immediately() -> None:
    log = Driver()
    registration = log.node("n1")
    log.task("a")
    log.complete("a", log.token("n1", registration))
    log.task("b", depends_on=["a"])
    assert log.state("b") == "ready"


def test_dependency_failure_propagates_transitively() -> None:
    log = Driver()
    registration = log.node("n1")
    log.task("a")
    log.task("b", depends_on=["a"])
    log.task("c", depends_on=["b"])
    log.fail("a", log.token("n1", registration), retry=False)
    assert log.get("b").reason == "it depends on a, which is dead"
    assert log.get("c").reason == "it depends on b, which is dead"
    with pytest.raises(CommandFailed, match="task d depends on c, which is dead"):
        log.task("d", depends_on=["c"])


def test_large_fan_out_is_unblocked_in_bounded_steps() -> None:
    log = Driver(TaskLogLimits(steps_max=8))
    registration = log.node("n1", capacity=1000 * MICRO)
    log.task("a")
    for number in range(50):
        log.task(f"b{number}", depends_on=["a"])
    log.complete("a", log.token("n1", registration))
    ready = len(log.ids(state="ready"))
    assert 0 < ready <= 8
    log.wait(0)
    assert len(log.ids(state="ready")) == 50


def test_finished_task_is_retained_while_it_has_unfinished_dependents() -> None:
    log = Driver()
    registration = log.node("n1")
    log.retain(0)
    log.task("a")
    log.task("b", depends_on=["a"])
    log.complete("a", log.token("n1", registration), b"for b")
    assert log.get("a").result == b"for b"
    log.complete("b", log.token("n1", registration))
    assert log.find("a") is None
    assert log.find("b") is None


# --- cancel, retry, retention ---------------------------------------------------------------------


def test_canceled_task_loses_its_claim() -> None:
    log = Driver()
    registration = log.node("n1")
    log.task("a")
    token = log.token("n1", registration)
    revision = log.cancel("a")
    assert log.cancel("a") == revision
    assert log.nodes()["n1"].claimed == 0
    with pytest.raises(TokenInvalid, match="task a is cancelled"):
        log.complete("a", token)


def test_cancel_of_a_finished_task_is_refused() -> None:
    log = Driver()
    registration = log.node("n1")
    log.task("a")
    log.complete("a", log.token("n1", registration))
    with pytest.raises(CommandFailed, match=r"^task a is done$"):
        log.cancel("a")
    log.task("b", deadline=log.time + 1)
    log.time += 1
    with pytest.raises(CommandFailed, match=r"^task b is dead$"):
        log.cancel("b")


def test_retry_resets_the_attempts_and_invalidates_the_old_token() -> None:
    log = Driver()
    registration = log.node("n1")
    log.task("a", attempts=1)
    old = log.token("n1", registration)
    log.fail("a", old)
    log.retry("a")
    task = log.get("a")
    assert (task.state, task.attempt, task.reason) == (READY, 0, "")
    with pytest.raises(TokenInvalid):
        log.complete("a", old)
    (claim,) = log.claim("n1", registration)
    assert claim.attempt == 1
    assert claim.token > old


def test_retry_of_an_unfinished_task_is_rejected() -> None:
    log = Driver()
    log.task("a")
    with pytest.raises(CommandFailed, match="task a is ready: only dead and cancelled tasks can"):
        log.retry("a")


def test_retry_is_rejected_until_the_canceled_dependency_is_retried() -> None:
    log = Driver()
    log.task("a")
    log.task("b", depends_on=["a"])
    log.cancel("a")
    assert log.state("b") == "dead"
    with pytest.raises(CommandFailed, match="depends on a, which is cancelled: retry that first"):
        log.retry("b")
    log.retry("a")
    log.retry("b")
    assert (log.state("a"), log.state("b")) == ("ready", "blocked")


def test_retry_after_the_deadline_is_refused() -> None:
    log = Driver()
    log.task("a", deadline=log.time + 5)
    log.cancel("a")
    log.time += 5
    with pytest.raises(CommandFailed, match="the deadline of task a is in the past"):
        log.retry("a")


def test_retry_is_rejected_if_a_dependency_is_no_longer_retained() -> None:
    log = Driver()
    registration = log.node("n1")
    log.task("a")
    log.task("b", depends_on=["a"])
    log.complete("a", log.token("n1", registration))
    log.cancel("b")
    log.retain(1)
    assert log.find("a") is None
    with pytest.raises(CommandFailed, match="depends on a, which is no longer kept"):
        log.retry("b")


def test_retention_limits_finished_tasks_by_count_and_age() -> None:
    log = Driver()
    for name in "abcd":
        log.task(name)
        log.cancel(name)
        log.time += 10
    log.retain(3)
    assert log.ids() == ["b", "c", "d"]
    log.retain(3, age=21)
    assert log.ids() == ["c", "d"]
    log.wait(10)
    assert log.ids() == ["d"]


def test_task_id_can_be_reused_after_retention_expires() -> None:
    log = Driver()
    log.task("a")
    log.cancel("a")
    log.retain(0)
    assert log.task("a", payload=b"new") > 1
