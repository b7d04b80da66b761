"""Late binding of tasks to nodes, from feature level 8 on."""

from __future__ import annotations

from contextlib import suppress
from random import Random
from typing import Any

import pytest

from jepsen_like.sim.clients.scheduler_client import generate_command
from jepsen_like.sim.invariants import AppliedCommand
from jepsen_like.sim.invariants.scheduler import SchedulerChecker
from jepsen_like.workload.registers import SCHEDULER_LIMITS, numbered
from paxos.core.state_machine import CommandFailed, pass_time
from statemachines.task_log import requests, responses
from statemachines.task_log.format import (
    MICRO,
    UNKNOWN_COMMAND_ERROR,
    TaskLogLimits,
    no_handler_reason,
)
from tests.statemachines.task_log.driver import START, Driver, indexes, node_spec
from tests.statemachines.task_log.random_commands import RandomCommands


@pytest.fixture
def log() -> Driver:
    return Driver(lead=0, feature=8)


def worker(
    log: Driver, name: str, kinds: Any = None, slots: int = 64, room: int = 1, **fields: Any
) -> tuple[str, int]:
    node = node_spec(name, capacity=room * MICRO, **fields)
    command = requests.declare_command(node, 0, kinds, slots)
    return name, responses.decode_register(log.apply(command)).registration


def test_task_without_a_handler_waits_for_a_worker_that_has_it(log: Driver) -> None:
    old = worker(log, "old", ["mail"])
    log.task("t", "thumbnail")
    assert not log.has_work(*old)
    assert log.claimed(*old) == []
    assert log.explain("t").refused == (("old", "it has no handler for kind thumbnail"),)
    assert log.claimed(*worker(log, "new", ["thumbnail"])) == ["t"]


def test_status_lists_only_the_tasks_that_no_worker_could_run_if_idle(log: Driver) -> None:
    log.task("unknown", "thumbnail")
    log.task("large", "render", demand=2 * MICRO)
    for name in ("a", "b"):
        log.task(name, "train", labels={"gpu": "yes"})
    busy = worker(log, "busy", ["mail", "render", "train"])
    log.task("running", "mail")
    assert log.claimed(*busy) == ["running"]
    log.task("waiting", "mail")
    kinds = log.log._without_worker(START + 60 * MICRO)
    counts = {kind: each["tasks"] for kind, each in kinds.items()}
    assert counts == {"thumbnail": 1, "render": 1, "train": 2}
    assert kinds["train"]["oldest_s"] == pytest.approx(60, abs=1)


def test_missing_handler_on_a_worker_without_declared_kinds_consumes_no_attempt(
    log: Driver,
) -> None:
    old = "old", log.node("old")
    log.task("t", attempts=1)
    assert log.fail("t", log.token(*old), no_handler_reason("old", "work")) == "ready"
    assert log.restored().claimed(*old) == []


def test_free_worker_takes_the_most_urgent_task_and_releases_its_reserved_one(log: Driver) -> None:
    first = worker(log, "a")
    log.task("low")
    log.task("urgent", "other", priority=100)
    second = worker(log, "b")
    assert log.claimed(*first) == ["urgent"]
    assert log.claimed(*second) == ["low"]


def test_policy_chooses_among_free_nodes_regardless_of_claim_order(log: Driver) -> None:
    log.task("t1", policy="cost")
    log.task("t2", policy="cost")
    costly, cheap = worker(log, "a", price=MICRO), worker(log, "b")
    assert log.claimed(*costly) == ["t2"]
    assert log.claimed(*cheap) == ["t1"]


def test_unresponsive_worker_loses_its_reservation_until_it_claims_again(log: Driver) -> None:
    silent, _, live = (worker(log, name) for name in "abc")
    log.task("t")
    assert not log.has_work(*live)
    log.idle(MICRO)
    assert log.claimed(*live) == ["t"]
    assert log.has_work(*silent)
    assert log.claimed(*silent) == []
    log.task("next")
    assert log.get("next").node == "a"


def test_worker_that_keeps_restarting_does_not_hold_a_task(log: Driver) -> None:
    worker(log, "crashing", speed=8 * MICRO)
    live = worker(log, "live")
    log.task("t")
    assert log.get("t").node == "crashing"
    for _ in range(2):
        worker(log, "crashing", speed=8 * MICRO)
    assert log.restored().claimed(*live) == ["t"]


def test_worker_with_all_slots_in_use_gets_no_reservation(log: Driver) -> None:
    worker(log, "a", slots=1, room=8)
    other = worker(log, "b")
    log.task("t1")
    log.task("t2")
    assert log.claimed(*other) == ["t2"]


def test_task_waits_for_its_busy_data_node_until_the_time_estimate_is_exceeded(log: Driver) -> None:
    near, far = worker(log, "a"), worker(log, "b")
    log.task("running", size=3 * MICRO)
    token = log.token(*near)
    log.task("t", data_node="a", data_bytes=10**11)
    log.idle(2 * MICRO)
    log.progress("running", token, b"half")
    assert (log.explain("t").chosen, log.claimed(*far)) == ("a", [])
    log.idle(MICRO)
    assert "exceeded its estimate" in dict(log.explain("t").refused)["a"]
    assert log.claimed(*far) == ["t"]


def test_large_task_is_not_starved_by_a_stuck_node_or_by_small_tasks(log: Driver) -> None:
    stuck = worker(log, "a", room=2)
    log.task("endless")
    log.claim(*stuck, lease=900 * MICRO)
    for number in range(40):
        log.task(f"t{number}")
    other = worker(log, "b", room=2)
    running = list(log.claim(*other, 2))
    log.task("large", demand=2 * MICRO, priority=1)
    for _ in range(13):
        log.idle(MICRO)
        assert log.claimed(*stuck) == []
        done = running.pop(0)
        log.complete(done.task.id, done.token)
        running += log.claim(*other, 2)
        if log.state("large") == "claimed":
            break
    assert log.state("large") == "claimed"
    assert len(log.ids(state="done")) >= 10


def test_task_without_an_eligible_node_may_wait_in_the_backlog(log: Driver) -> None:
    worker(log, "cpu")
    spec = requests.task_spec("t", "train", labels={"gpu": "yes"})
    with pytest.raises(CommandFailed, match="cannot be met"):
        log.submit(spec)
    log.apply(requests.submit_command([spec], wait_for_node=True))
    log.wait(MICRO)
    backlog = responses.decode_backlog(log.log.query(requests.backlog_query()))
    assert backlog == [("train", 0, (("gpu", "yes"),), 1, START)]
    assert log.claimed(*worker(log, "gpu", labels={"gpu": "yes", "zone": "a"})) == ["t"]


def test_upgrade_to_feature_level_8_unbinds_queued_tasks_atomically() -> None:
    log = Driver(lead=0, feature=7)
    log.node("a")
    log.task("t")
    idle = "b", log.node("b")
    with pytest.raises(CommandFailed, match=UNKNOWN_COMMAND_ERROR):
        worker(log, "c")
    assert (log.claimed(*idle), log.log.due()) == ([], None)
    log.feature, before = 8, list(log.log.snapshot())
    with pytest.raises(CommandFailed):
        log.cancel("unknown")
    assert list(log.log.snapshot()) == before
    assert log.claimed(*idle) == ["t"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_random_commands_preserve_scheduler_invariants_across_snapshot_restores(seed: int) -> None:
    rng, log = Random(seed), Driver(SCHEDULER_LIMITS, lead=0, feature=7)
    checker = SchedulerChecker(log.log)
    for number in range(1500):
        log.feature = 7 if number < 40 else 8
        log.time += int(rng.expovariate(rng.choice((1, 20, 20))) * MICRO)
        at = log.stamp()
        if (due := log.log.due()) is not None and due <= at.time:
            pass_time(log.log, at)
            checker.on_timers(at)
        command = generate_command(rng, checker, number, seed % 2 == 0)
        with suppress(CommandFailed):
            checker.on_executed(
                AppliedCommand("", at, numbered(0, command), log.log.apply(command, at), False)
            )
        if number % 100 == 99:
            twin = log.restored()
            assert indexes(twin.log._store) == indexes(log.log._store)
            log.log.restore(twin.log.snapshot())


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_restored_log_behaves_like_the_original_with_small_budgets(seed: int) -> None:
    rng, log = (
        Random(seed),
        Driver(TaskLogLimits(steps_max=3, evaluations_max=5), lead=0, feature=7),
    )
    commands, twin = RandomCommands(rng, log), log.restored()
    for number in range(400):
        if number % 20 == 0:
            assert list(twin.log.snapshot()) == list(log.log.snapshot())
            log.feature = 7 if number < 60 else 8
            twin = log.restored()
        command, at = commands.next(), log.stamp()
        for each in (log, twin):
            pass_time(each.log, at)
            with suppress(CommandFailed):
                each.log.apply(command, at)
