"""The demo's checks detect each kind of violation, using an in-process state machine."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import pytest
import trio
import trio.testing

from paxos.cli.demo import scenario
from paxos.cli.demo.reporter import DemoReporter
from paxos.cli.demo.scenario import DemoState, ScenarioFailed
from paxos.core.state_machine import Stamp
from paxos.errors import OutcomeUnknown, RequestRefused
from paxos.operations.status import NodeResponse
from paxos.testing.processes import ReplicaProcesses
from statemachines.common.client import Level
from statemachines.edge_config.client import EdgeConfigClient, Put
from statemachines.edge_config.machine import EdgeConfig
from tests.waiting import until

Change = Callable[[DemoState], object]


class FakeCluster:
    """One in-process state machine, which fails only when ``refuse`` is set."""

    def __init__(self) -> None:
        self.machine = EdgeConfig()
        self.slot = 0
        self.refuse: Exception | None = None

    async def execute(self, _: str, command: bytes) -> tuple[int, bytes]:
        await trio.lowlevel.checkpoint()
        if self.refuse is not None:
            raise self.refuse
        self.slot += 1
        return self.slot, self.machine.apply(command, Stamp(self.slot, 0, self.slot))

    async def query(self, _: str, query: bytes, level: Level = "linearizable") -> tuple[int, bytes]:
        await trio.lowlevel.checkpoint()
        return self.slot, self.machine.query(query)

    async def watch_once(self, _: str, query: bytes) -> tuple[int, bytes]:
        answer = await until(lambda: self.machine.watch(query), "an answer to the watch")
        return self.slot, answer


def row(node: int, *, applied: int = 9, digest: str = "aa", role: str = "follower") -> NodeResponse:
    document: dict[str, Any] = {
        "node": node,
        "role": role,
        "ballot": f"1.{node}",
        "decided_through": 9,
        "applied_through": applied,
        "digest": digest,
    }
    return NodeResponse(f"tcp://127.0.0.1:700{node}", node, document, "")


def silent(node: int) -> NodeResponse:
    return NodeResponse(f"tcp://127.0.0.1:700{node}", node, None, "refused")


EQUAL = (row(1, role="leader"), row(2), row(3))


def make_stage(here: FakeCluster, rows: Sequence[NodeResponse] = EQUAL) -> DemoState:
    async def statuses() -> Sequence[NodeResponse]:
        await trio.lowlevel.checkpoint()
        return rows

    return DemoState(
        reporter=DemoReporter(),
        processes=ReplicaProcesses.__new__(ReplicaProcesses),
        store=EdgeConfigClient(here),
        statuses=statuses,
        fleet_config=[Put("site-1/fps", b"25"), Put("site-2/fps", b"30")],
        nodes=(1, 2, 3),
    )


async def simulate_load(stage: DemoState) -> None:
    """Import the fleet and write ten keys, as the demo does before its checks."""
    await stage.store.import_entries(stage.fleet_config)
    for number in range(10):
        key = f"{scenario.LOAD_PREFIX}gateway-1/{number}"
        written = await stage.store.put(key, b"x")
        stage.acked_writes[key] = b"x"
        stage.watch_events.append((written.revision, key, b"x"))


def prove(
    change: Callable[[DemoState], Awaitable[None]], rows: Sequence[NodeResponse] = EQUAL
) -> DemoState:
    stage = make_stage(FakeCluster(), rows)

    async def act() -> None:
        await simulate_load(stage)
        await change(stage)
        await scenario.verify(stage)

    trio.run(act, clock=trio.testing.MockClock(autojump_threshold=0))
    return stage


async def nothing(_: DemoState) -> None:
    """Inject no fault."""


async def lose_a_write(stage: DemoState) -> None:
    await stage.store.delete(next(iter(stage.acked_writes)))


async def change_a_write(stage: DemoState) -> None:
    await stage.store.put(next(iter(stage.acked_writes)), b"something else")


async def add_phantom_write(stage: DemoState) -> None:
    await stage.store.put(f"{scenario.LOAD_PREFIX}from-nowhere", b"")


async def change_the_fleet(stage: DemoState) -> None:
    await stage.store.delete(stage.fleet_config[0].key)


async def miss_an_event(stage: DemoState) -> None:
    del stage.watch_events[3]


async def repeat_an_event(stage: DemoState) -> None:
    stage.watch_events.insert(3, stage.watch_events[3])


async def swap_two_events(stage: DemoState) -> None:
    stage.watch_events[3:5] = reversed(stage.watch_events[3:5])


async def falsify_an_event(stage: DemoState) -> None:
    revision, key, _ = stage.watch_events[3]
    stage.watch_events[3] = (revision, key, b"something else")


async def add_unknown_outcome_writes(stage: DemoState) -> None:
    """Add writes with unknown outcome, which may legally be present or absent."""
    key = f"{scenario.LOAD_PREFIX}perhaps"
    written = await stage.store.put(key, b"x")
    stage.indeterminate_writes[key] = b"x"
    stage.indeterminate_writes[f"{scenario.LOAD_PREFIX}perhaps-not"] = b"x"
    stage.watch_events.append((written.revision, key, b"x"))


@pytest.mark.parametrize("change", [nothing, add_unknown_outcome_writes])
def test_demo_checks_pass_for_a_correct_run(
    change: Callable[[DemoState], Awaitable[None]], capsys: pytest.CaptureFixture[str]
) -> None:
    assert prove(change).failures == []
    told = capsys.readouterr().out
    assert "all 10 acknowledged writes are present" in told
    assert "FAILED" not in told


@pytest.mark.parametrize(
    ("change", "fault"),
    [
        (lose_a_write, "1 of 10 acknowledged writes are missing"),
        (change_a_write, "1 of 10 acknowledged writes are missing"),
        (add_phantom_write, "found 1 keys that no client wrote"),
        (change_the_fleet, "1 imported keys are wrong or missing"),
        (miss_an_event, "the watch delivered 9 of 10 changes"),
        (repeat_an_event, "the watch delivered 11 of 10 changes"),
        (swap_two_events, "not in order"),
        (falsify_an_event, "with other keys or values"),
    ],
)
def test_demo_checks_report_each_injected_violation(
    change: Callable[[DemoState], Awaitable[None]], fault: str, capsys: pytest.CaptureFixture[str]
) -> None:
    failures = prove(change).failures
    assert any(fault in failure for failure in failures), failures
    assert "FAILED" in capsys.readouterr().out


@pytest.mark.parametrize(
    "rows",
    [
        (row(1), row(2), row(3, digest="bb")),
        (row(1), row(2), row(3, applied=8)),
        (row(1), row(2), silent(3)),
        (silent(1), silent(2), silent(3)),
        (row(1, digest=""), row(2, digest=""), row(3, digest="")),
    ],
    ids=["another digest", "another slot", "one silent", "all silent", "no digest yet"],
)
def test_demo_checks_fail_unless_all_replica_states_match(rows: Sequence[NodeResponse]) -> None:
    failures = prove(nothing, rows).failures
    assert any("do not have the same state" in failure for failure in failures)


def test_import_step_fails_if_keys_cannot_be_read_back(capsys: pytest.CaptureFixture[str]) -> None:
    here = FakeCluster()
    stage = make_stage(here)

    async def forget_everything(_: str, query: bytes, level: Level = "local") -> tuple[int, bytes]:
        return 0, EdgeConfig().query(query)

    here.query = forget_everything  # type: ignore[method-assign]
    trio.run(scenario.import_fleet_config, stage)
    assert stage.failures
    assert "FAILED" in capsys.readouterr().out


def test_scenario_fails_if_no_leader_is_elected() -> None:
    stage = make_stage(FakeCluster(), (row(1), row(2), silent(3)))
    with pytest.raises(ScenarioFailed, match="no leader was elected"):
        trio.run(
            scenario.wait_for_leader, stage, clock=trio.testing.MockClock(autojump_threshold=0)
        )


def test_wait_for_leader_picks_the_highest_ballot() -> None:
    stage = make_stage(FakeCluster(), (row(1, role="leader"), row(2, role="leader"), row(3)))
    assert trio.run(scenario.wait_for_leader, stage) == 2


@pytest.mark.parametrize(
    ("error", "noted"),
    [(OutcomeUnknown("lost"), 1), (RequestRefused("overloaded"), 0)],
    ids=["unknown", "refused"],
)
def test_writer_records_unknown_outcomes_but_not_rejected_writes(
    error: Exception, noted: int
) -> None:
    here = FakeCluster()
    here.refuse = error
    stage = make_stage(here)

    async def one_write() -> None:
        stage.is_writing = True
        stage.active_writers = 1
        async with trio.open_nursery() as nursery:
            nursery.start_soon(scenario.write_until_stopped, stage, 1)
            await trio.testing.wait_all_tasks_blocked()
            stage.is_writing = False

    trio.run(one_write, clock=trio.testing.MockClock(autojump_threshold=0))
    assert len(stage.indeterminate_writes) == noted
    assert stage.acked_writes == {}
    assert stage.active_writers == 0


@pytest.mark.parametrize(
    ("answers", "pause"),
    [([0.9, 1.05, 1.5, 1.6], "450 ms"), ([0.9, 1.3, 1.35], "300 ms")],
    ids=["an answer was under way", "none was"],
)
def test_reported_write_pause_is_the_longest_gap_after_the_leader_kill(
    answers: list[float], pause: str, capsys: pytest.CaptureFixture[str]
) -> None:
    stage = make_stage(FakeCluster())
    stage.killed_at = 1.0
    stage.ack_times = answers
    scenario.report_failover_time(stage, recovered=True)
    assert f"writes paused for {pause}" in capsys.readouterr().out


def test_demo_fails_if_writes_never_resume() -> None:
    stage = make_stage(FakeCluster())
    stage.killed_at = 1.0
    stage.ack_times = [0.5]
    scenario.report_failover_time(stage, recovered=False)
    assert stage.failures
