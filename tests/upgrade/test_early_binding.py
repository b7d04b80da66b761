"""Below level 8, the task log puts a task into one node's queue as soon as it is ready."""

from __future__ import annotations

import pytest

from statemachines.task_log import requests
from statemachines.task_log.format import COUNT_MAX, MICRO, QUANTITY_MAX, TaskLogLimits
from statemachines.task_log.requests import Policy, task_spec
from statemachines.task_log.responses import TokenInvalid, decode_fail
from tests.statemachines.task_log.driver import LEASE, Driver, indexes, node_spec


def release_claim(log: Driver, task: str, token: int) -> str:
    return decode_fail(log.apply(requests.give_back_command(task, token, "no program"))).state


def test_released_task_consumes_no_attempt_and_moves_to_another_node() -> None:
    log = Driver(lead=0, feature=7)
    first = log.node("n1", capacity=4 * MICRO)
    log.submit(task_spec("t", "work", attempts=1))
    token = log.token("n1", first)
    assert release_claim(log, "t", token) == "ready"
    task = log.get("t")
    assert (task.attempt, task.node, task.reason) == (0, "n1", "no program")  # there is no other
    second = log.node("n2")
    token = log.token("n1", first)
    assert release_claim(log, "t", token) == "ready"
    assert log.get("t").node == "n2"
    with pytest.raises(TokenInvalid):
        release_claim(log, "t", token)
    assert log.complete("t", log.token("n2", second), b"done")


def test_task_that_only_an_offline_node_can_run_waits_for_that_node() -> None:
    log = Driver(feature=7)
    registration = log.node("n1", labels={"gpu": "yes"})
    log.leave("n1", registration)
    log.node("n2")
    log.task("a", labels={"gpu": "yes"})
    assert log.get("a").node == ""
    log.node("n1", labels={"gpu": "yes"})
    assert log.get("a").node == "n1"


def test_node_report_returns_the_next_timer_deadline() -> None:
    log = Driver(feature=7)
    registration = log.node("n1", lease=LEASE)
    log.task("a", not_before=log.time + 5)
    assert log.report("n1", registration).next_due == log.time + 5
    log.time += 5
    assert log.report("n1", registration).next_due == log.time + LEASE
    assert log.state("a") == "ready"


def test_next_report_is_due_immediately_while_deferred_work_remains() -> None:
    log = Driver(TaskLogLimits(steps_max=8), feature=7)
    lost = log.node("n1")
    names = [log.get(f"t{number}").spec.id for number in range(40) if log.task(f"t{number}")]
    stays = log.node("n2")
    log.leave("n1", lost)
    reports = 1
    while log.report("n2", stays).next_due == log.time:
        reports += 1
    assert reports >= 4
    assert {log.get(name).node for name in names} == {"n2"}


def test_drained_node_with_queued_tasks_gets_no_new_tasks() -> None:
    log = Driver(TaskLogLimits(steps_max=4), feature=7)
    registration = log.node("n1")
    for number in range(20):
        log.task(f"t{number}")
    log.drain("n1")
    assert log.nodes()["n1"].queued > 10
    assert log.claim("n1", registration, 9) == ()
    assert not log.has_work("n1", registration)


def test_tasks_over_the_placement_budget_are_placed_by_later_ticks() -> None:
    log = Driver(TaskLogLimits(evaluations_max=1), feature=7)
    log.node("n1")
    log.submit(*(task_spec(name, "k") for name in "abc"))
    log.submit(task_spec("d", "k"), task_spec("e", "k", priority=5))
    assert log.stats().unplaced > 1
    log.wait(0)
    assert log.stats().unplaced == 0


def test_unplaceable_tasks_do_not_block_placement_of_others() -> None:
    log = Driver(TaskLogLimits(steps_max=4), feature=7)
    registration = log.node("n2", labels={"gpu": "yes"})
    log.leave("n2", registration)
    for number in range(20):
        log.task(f"gpu{number}", priority=9, labels={"gpu": "yes"})
        log.task(f"any{number}")
    log.node("n1")
    log.wait(0)
    assert log.stats().unplaced == 20
    assert log.nodes()["n1"].queued == 20


def test_replan_moves_waiting_tasks_to_a_newly_registered_node() -> None:
    log = Driver(feature=7)
    log.node("n1", capacity=MICRO)
    for number in range(10):
        log.task(f"t{number}")
    log.node("n2", capacity=MICRO)
    result = log.replan()
    assert (result.looked_at, result.next_after) == (10, None)
    assert 0 < result.moved < 10
    assert log.nodes()["n2"].queued == result.moved
    assert log.replan(limit=3).looked_at == 3


@pytest.mark.parametrize("policy", ["balanced", "cost", "latency", "energy"])
def test_overflowing_estimates_saturate_and_survive_a_snapshot(policy: Policy) -> None:
    log = Driver(feature=7)
    most = QUANTITY_MAX
    spec = node_spec(
        "n1", speed=1, price=most, delay=most, bandwidth=1, capacity=most, energy=(most, most, most)
    )
    registration = log.update(spec, 0)
    for name in ("first", "second"):
        log.task(name, size=most, demand=most, data_node="n2", data_bytes=most, policy=policy)
    assert log.replan().looked_at == 2
    assert max(log.get("second").why) == COUNT_MAX
    assert log.explain("second").chosen == "n1"
    assert log.nodes()["n1"].backlog == COUNT_MAX
    assert log.claimed("n1", registration) == ["first"]
    assert indexes(log.restored().log) == indexes(log.log)
