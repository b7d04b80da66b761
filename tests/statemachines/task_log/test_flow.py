"""Groups and rate limits."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from random import Random

import pytest

from benchmarks.support.call_counter import CallCounter
from jepsen_like.sim.clients.task_lifecycle import generate_lifecycle_command
from jepsen_like.sim.invariants.machines import AppliedCommand
from jepsen_like.sim.invariants.task_lifecycle import LifecycleChecker
from jepsen_like.workload.registers import numbered
from paxos.core.state_machine import CommandFailed, pass_time
from statemachines.common.requests import request
from statemachines.task_log import format as fmt
from statemachines.task_log import requests, responses
from statemachines.task_log.format import MICRO, TaskLogLimits, Wanted
from tests.statemachines.task_log.driver import Driver, indexes


@pytest.fixture
def log() -> Driver:
    return Driver(lead=0)


def limit(log: Driver, per_group: int = 1, rate: float | None = None) -> None:
    log.apply(requests.limit_command("work", per_group, rate))


def submit(log: Driver, group: str, count: int) -> None:
    names = (f"{group or 'plain'}{number}" for number in range(count))
    log.submit(*(requests.task_spec(name, "work", group=group) for name in names))


def worker(log: Driver, capacity: int = 1) -> tuple[str, int]:
    return "n", log.node("n", capacity=capacity * MICRO, lease=10_000 * MICRO)


def run(log: Driver, node: tuple[str, int], count: int = 1) -> list[str]:
    """Claim and complete tasks, until there is none or after ``count``."""
    names: list[str] = []
    while len(names) < count and (claims := log.claim(*node)):
        log.complete(claims[0].task.id, claims[0].token)
        names.append(claims[0].task.id)
    return names


def test_groups_take_turns_so_a_late_one_does_not_wait_for_a_backlog(log: Driver) -> None:
    submit(log, "a", 50)
    submit(log, "b", 2)
    assert run(log, worker(log), 6) == ["a0", "b0", "a1", "b1", "a2", "a3"]


def test_tasks_with_and_without_a_group_alternate_at_equal_priority(log: Driver) -> None:
    submit(log, "a", 3)
    submit(log, "", 50)
    node = worker(log)
    assert run(log, node, 2) == ["a0", "plain0"]
    log = log.restored()
    log.task("urgent", priority=1)
    assert run(log, node, 6) == ["urgent", "a1", "plain1", "a2", "plain2", "plain3"]


def test_task_keeps_its_place_through_a_backoff_and_a_lost_worker(log: Driver) -> None:
    submit(log, "a", 2)
    node = worker(log, 4)
    log.fail("a0", log.token(*node))
    assert log.claimed(*node) == []
    log.wait(MICRO)
    assert log.claimed(*node) == ["a0"]
    assert run(log, worker(log, 4), 5) == ["a0", "a1"]


def test_end_of_a_held_task_frees_no_place(log: Driver) -> None:
    submit(log, "a", 3)
    log.cancel("a1")
    assert log.ids(state="blocked") == ["a2"]
    log.cancel("a0")
    log.retry("a0")
    assert (log.ids(state="ready"), log.ids(state="blocked")) == (["a2"], ["a0"])


def test_changed_limit_applies_to_the_backlog_and_stops_no_task(log: Driver) -> None:
    submit(log, "a", 5)
    limit(log, 3)
    first, *others = log.claim(*worker(log, 9), 9)
    assert responses.decode_limits(log.log.query(requests.limits_query())) == [("work", 3, 0)]
    limit(log)
    for claim in others:
        log.complete(claim.task.id, claim.token)
    assert (len(others), log.ids(state="ready")) == (2, [])
    log.complete(first.task.id, first.token)
    assert log.ids(state="ready") == ["a3"]
    assert responses.decode_limits(log.log.query(requests.limits_query())) == []


def test_waiting_task_lends_its_slot_to_the_holder_of_its_subtasks_place(log: Driver) -> None:
    log.task("parent", "other")
    node = worker(log)
    token = log.token(*node)
    submit(log, "a", 2)
    command = requests.exchange_command(*node, token, [], Wanted(lent=1, awaited=("a1",)))
    assert [each.task.id for each in responses.decode_exchange(log.apply(command))[0]] == ["a0"]


def test_held_task_names_a_holder_that_no_worker_can_run(log: Driver) -> None:
    specs = [requests.task_spec(n, "work", group="a", labels={"gpu": "yes"}) for n in ("t1", "t2")]
    log.apply(requests.submit_command(specs, wait_for_node=True))
    worker(log)
    task = responses.decode_get(log.log.query(requests.full_get_query("t2"))).task
    assert task is not None
    assert task.hold == "a place in group a, held by task t1, which no worker can run"


def claims_in(log: Driver, node: tuple[str, int], tenths: int) -> int:
    count = len(run(log, node, 100))
    for _ in range(tenths):
        log.idle(MICRO // 10)
        limit(log, rate=5)  # repeating a limit grants nothing
        count += len(run(log, node, 100))
    return count


def test_rate_allows_no_burst_after_an_outage(log: Driver) -> None:
    limit(log, rate=5)
    submit(log, "", 60)
    log.idle(3600 * MICRO)
    assert claims_in(log, worker(log, 9), 20) == 1 + 5 * 2 + 1


def test_rate_applies_to_tasks_that_were_reserved_before_it_was_set(log: Driver) -> None:
    node = worker(log, 9)
    submit(log, "", 20)
    assert log.nodes()["n"].queued == 9
    limit(log, rate=5)
    assert len(log.claim(*node, 9)) == 2
    assert 9 <= claims_in(log, node, 20) <= 10


def test_throttled_kind_blocks_no_other_and_wakes_its_worker_in_time(log: Driver) -> None:
    limit(log, rate=1)
    submit(log, "", 3)
    log.task("other", "other")
    node = worker(log)
    assert run(log, node, 9) == ["plain0", "other"]
    assert {each.hold for each in log.page(state="ready", group="").tasks} == {
        "the rate limit of kind work"
    }
    assert (log.has_work(*node), log.log.due()) == (False, log.time + MICRO * 4 // 5)
    log.idle(MICRO * 4 // 5)
    assert log.has_work(*node)


@pytest.mark.parametrize(
    ("per_group", "rate"),
    [(0, None), (True, 1), (1.5, 1), (1, 0), (1, -1), (1, "5/s"), (1, float("nan")), (1, 1e-9)],
)
def test_invalid_limit_is_refused_before_it_is_sent(per_group: int, rate: float) -> None:
    with pytest.raises(requests.RequestInvalid, match=r"(per_group|rate) must be"):
        requests.limit_command("work", per_group, rate)


@pytest.mark.parametrize("fields", [("", 1, 0, 0), ("k", 0, 0, 0), ("k", 1, -1, 0), ("k", 1, 0)])
def test_invalid_limit_changes_nothing(log: Driver, fields: tuple[object, ...]) -> None:
    before = list(log.log.snapshot())
    with pytest.raises(CommandFailed):
        log.apply(request(fmt.FORMAT, fmt.LIMIT, *fields))
    assert list(log.log.snapshot()) == before


def completion_and_claim_calls(tasks: int, groups: int) -> int:
    log = Driver(TaskLogLimits(keep_changes=50), lead=0)
    for start in range(0, tasks, 50):
        numbers = range(start, start + 50)
        log.submit(*(requests.task_spec(f"t{n}", "work", group=f"g{n % groups}") for n in numbers))
    act = partial(run, log, worker(log), 100)
    with CallCounter() as counter:
        assert len(act()) == 100
    return counter.calls


@pytest.mark.slow
def test_claim_costs_the_same_for_any_number_of_held_tasks_and_groups() -> None:
    assert completion_and_claim_calls(20_000, 2000) < 1.05 * completion_and_claim_calls(1000, 10)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_random_commands_keep_the_invariants_and_match_a_restored_replica(seed: int) -> None:
    limits = TaskLogLimits(steps_max=(4, 48)[seed % 2], keep_finished=3, keep_changes=200)
    rng, log = Random(seed), Driver(limits, lead=77 * MICRO)
    checker, twin = LifecycleChecker(log.log), log.restored()
    for number in range(1000):
        log.time += 1 + int(rng.expovariate(rng.choice((3, 30, 300))) * MICRO)
        at = log.stamp()
        if (due := log.log.due()) is not None and due <= at.time:
            pass_time(log.log, at)
            checker.on_timers(at)
        command = generate_lifecycle_command(rng, checker, number)
        with suppress(CommandFailed):
            result = log.log.apply(command, at)
            checker.on_executed(AppliedCommand("", at, numbered(0, command), result, False))
        pass_time(twin.log, at)
        with suppress(CommandFailed):
            twin.log.apply(command, at)
        if number % 25 == 24:
            assert list(twin.log.snapshot()) == list(log.log.snapshot())
            twin = log.restored()
            assert indexes(twin.log._store) == indexes(log.log._store)
