"""Each check of the harness detects its violation, which a correct cluster never produces."""

from __future__ import annotations

from collections import Counter

import pytest

from jepsen_like.harness import properties
from jepsen_like.harness.failure_text import coverage_gaps, format_steps
from jepsen_like.harness.faults import partition_links
from jepsen_like.harness.history_check import check_history, ignores_stamps
from jepsen_like.harness.instrumented_machine import (
    InstrumentedMachine,
    LogPosition,
    prepend_command_id,
    split_command_id,
)
from jepsen_like.harness.log_check import LogChecker
from jepsen_like.harness.log_entries import Command
from jepsen_like.harness.machine_calls import Answer, Factory
from jepsen_like.harness.oracle import Oracle
from jepsen_like.harness.properties import PropertyViolation
from jepsen_like.harness.reference import ReferenceMachine
from jepsen_like.harness.run import Tally
from jepsen_like.harness.runner import run_scenario
from jepsen_like.harness.scenario import (
    Ask,
    ClockJump,
    Cut,
    Kill,
    Mend,
    Pause,
    PowerCut,
    Read,
    Restart,
    Resume,
    Scenario,
    Shape,
    Snapshot,
    Wait,
    Watch,
)
from jepsen_like.harness.subject import MachineUnderTest
from jepsen_like.history import Entry
from jepsen_like.sim.clients.client_driver import ClientDriver
from paxos.core.messages import Status
from paxos.core.serving.executor import Executor
from paxos.core.state_machine import CommandFailed, Stamp
from tests.jepsen_like.harness import planted

ONE, TWO = Answer(b"1", False), Answer(b"2", False)


def two_adds() -> Oracle:
    oracle = Oracle(MachineUnderTest(planted.Watched))
    oracle.new.run(Command(1, b"add", Stamp(2, 0, 0)))
    oracle.new.run(Command(2, b"add", Stamp(4, 0, 0)))
    return oracle


def hosted(machine: Factory) -> InstrumentedMachine:
    oracle = Oracle(MachineUnderTest(machine))
    return InstrumentedMachine("n1", oracle, oracle.new, lambda: LogPosition(0, False))


def test_reference_model_serves_queries_at_past_log_positions() -> None:
    reference = two_adds().new
    through = [reference.entry_count_at_slot(slot) for slot in (1, 2, 3, 4, 9)]
    assert through == [0, 1, 1, 2, 2]
    assert [reference.query(b"", count) for count in through[1:4]] == [ONE, ONE, TWO]
    assert [reference.watch(b"2", count) for count in through] == [None, None, None, TWO, TWO]


def test_log_check_accepts_correct_responses() -> None:
    witness = LogChecker(two_adds())
    witness.check_command("c1", 1, b"add", witness.min_slot(), 2, ONE)
    witness.check_read("c1", b"", witness.min_slot(), 3, ONE, linearizable=True)
    witness.check_command("c1", 2, b"add", witness.min_slot(), 4, TWO)
    witness.check_watch("c1", b"2", 4, TWO)
    witness.check_pending_watch("c1", b"3")
    witness.record_rejection(3, b"add")
    witness.check_final()


@pytest.mark.parametrize(
    ("number", "floor", "slot", "answer", "promise"),
    [
        (3, 0, 5, ONE, properties.RESPONSES_MATCH_LOG),
        (1, 0, 3, ONE, properties.RESPONSES_MATCH_LOG),
        (1, 0, 2, TWO, properties.RESPONSES_MATCH_LOG),
        (1, 2, 2, ONE, properties.LINEARIZABLE),
    ],
    ids=["never ran", "another slot", "another answer", "before what had ended"],
)
def test_log_check_detects_an_incorrect_command_response(
    number: int, floor: int, slot: int, answer: Answer, promise: str
) -> None:
    with pytest.raises(PropertyViolation) as broken:
        LogChecker(two_adds()).check_command("c1", number, b"add", floor, slot, answer)
    assert broken.value.property_name == promise


def test_log_check_detects_a_stale_read() -> None:
    witness = LogChecker(two_adds())
    witness.check_command("c1", 2, b"add", 0, 4, TWO)
    with pytest.raises(PropertyViolation, match="reflects slot 3, but it must see slot 4"):
        witness.check_read("c2", b"", witness.min_slot(), 3, ONE, linearizable=True)


def test_log_check_detects_a_wrong_read_result() -> None:
    with pytest.raises(
        PropertyViolation, match="gets b'1'; a standalone machine with the same log returns"
    ):
        LogChecker(two_adds()).check_read("c2", b"", 0, 4, ONE, linearizable=False)


def test_log_check_detects_a_refused_command_that_was_applied() -> None:
    witness = LogChecker(two_adds())
    witness.record_rejection(2, b"add")
    with pytest.raises(PropertyViolation, match="definitively refused, but was applied"):
        witness.check_final()


def test_log_check_detects_a_premature_watch_event() -> None:
    with pytest.raises(PropertyViolation, match="gets nothing yet"):
        LogChecker(two_adds()).check_watch("c1", b"2", 3, ONE)


def test_log_check_detects_a_missing_watch_event() -> None:
    with pytest.raises(PropertyViolation, match="never receives the event b'2'"):
        LogChecker(two_adds()).check_pending_watch("c1", b"2")


def entry(process: int, type_: str, f: str, value: str, time: int) -> Entry:
    return Entry(process, type_, f, None, value, time)  # type: ignore[arg-type]


@pytest.mark.parametrize(("read", "verdict"), [("1", "yes"), ("0", "no")])
def test_history_check_requires_a_read_to_see_an_earlier_write(read: str, verdict: str) -> None:
    history = [
        entry(0, "invoke", "apply", "add", 1),
        entry(0, "ok", "apply", "1", 2),
        entry(1, "invoke", "local query", "total", 3),
        entry(1, "ok", "local query", "0", 4),
        entry(1, "invoke", "query", "total", 5),
        entry(1, "ok", "query", read, 6),
    ]
    assert check_history(history, planted.Counter).verdict == verdict


class ReturnsSlot(planted.Counter):
    def apply(self, command: bytes, at: Stamp) -> bytes:
        return b"%d" % at.slot


def test_history_check_is_skipped_if_results_depend_on_timestamps() -> None:
    for machine, ignores in ((planted.Counter, True), (ReturnsSlot, False)):
        reference = ReferenceMachine(machine)
        reference.run(Command(1, b"add", Stamp(2, 0, 0)))
        assert ignores_stamps(reference.log, machine) is ignores
    asked = Scenario(3, 1, (Ask(1, b"add"), Ask(1, b"add"), Read(1, b"total")))
    assert run_scenario(asked, MachineUnderTest(ReturnsSlot)).promise == ""


# --- hosted machines ------------------------------------------------------------------------------


def test_command_id_prefix_round_trips() -> None:
    assert split_command_id(prepend_command_id(70_000, b"add")) == (70_000, b"add")


def test_instrumented_state_machine_supports_watches_only_if_the_wrapped_one_does() -> None:
    assert hosted(planted.Watched).watch(b"1") is None
    with pytest.raises(CommandFailed, match="has no watches"):
        hosted(planted.Counter).watch(b"1")


def test_instrumented_state_machine_propagates_command_rejections() -> None:
    with pytest.raises(CommandFailed, match="only add"):
        hosted(planted.Counter).apply(prepend_command_id(1, b"sub"), Stamp(1, 0, 0))


class DeepRecursion(planted.Counter):
    def apply(self, command: bytes, at: Stamp) -> bytes:
        self._descend(int(command))
        return b"done"

    def _descend(self, depth: int) -> None:
        if depth:
            self._descend(depth - 1)


@pytest.mark.parametrize("depth", range(885, 905, 2))
@pytest.mark.usefixtures("gc_disabled")
def test_command_near_the_recursion_limit_has_the_same_result_everywhere(depth: int) -> None:
    """Callers have different stack depths, but each gives a command the same stack budget."""
    run = run_scenario(
        Scenario(3, 1, (Ask(1, b"%d" % depth), Restart(1))), MachineUnderTest(DeepRecursion)
    )
    assert run.promise == ""


# --- runs -----------------------------------------------------------------------------------------

EVERYTHING = Scenario(
    3,
    2,
    (
        *(Watch(2, b"3"), Ask(1, b"add"), Ask(2, b"add", "goes on"), Kill(0), Ask(1, b"add")),
        *(Read(2, b"total", "session"), Snapshot(1), Restart(2), Pause(3), Wait(50), Resume(3)),
        *(Cut(1, "isolate", "hold"), Ask(1, b"fail", "gives up"), Mend(), ClockJump(2, -5)),
        Wait(250),  # longer than the timeout of the command that gives up
        *(PowerCut(), Kill(1), Kill(1), Resume(2), Snapshot(1), Pause(2), Pause(2), Pause(1)),
    ),
    ("loss", "duplication", "delay", "reordering"),
    3,
)


def test_scenario_with_every_step_type_is_deterministic() -> None:
    first, second = (run_scenario(EVERYTHING, MachineUnderTest(planted.Watched)) for _ in range(2))
    assert first.promise == ""
    assert first == second


def test_report_marks_steps_that_had_no_effect() -> None:
    told = format_steps(run_scenario(EVERYTHING, MachineUnderTest(planted.Watched)))
    assert "n1 is killed, but it was already down" in told
    assert "n2 is resumed, but it was not paused" in told
    assert "n1 is down, so it is not restored from a snapshot" in told
    assert "n2 is paused, but it was already paused" in told
    assert "n1 is paused, but it was already down" in told


def test_run_counts_effective_faults_and_faults_under_load() -> None:
    tally = run_scenario(EVERYTHING, MachineUnderTest(planted.Watched)).tally
    assert tally.told == 1
    assert tally.effects["kill"] == 2
    assert tally.effects["partition"] == 1
    assert tally.in_flight["kill"] == 1  # nothing was in flight at the second kill
    assert "clock jump" in tally.effects


def test_partition_has_no_effect_on_a_single_node() -> None:
    run = run_scenario(
        Scenario(1, 1, (Cut(1), Mend(), Ask(1, b"add"))), MachineUnderTest(planted.Counter)
    )
    assert run.promise == ""
    assert run.tally.effects == {}


def test_run_of_a_state_machine_that_raises_system_exit_is_reported_as_a_crash() -> None:
    run = run_scenario(Scenario(1, 1, (Ask(1, b"add"),)), MachineUnderTest(planted.Exits))
    assert "SystemExit" in run.text


def test_run_detects_replicas_that_serve_stale_reads(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Executor, "query", lambda *_, **__: (Status.DONE, b"0"))
    run = run_scenario(
        Scenario(3, 1, (Ask(1, b"add"), Read(1, b"total"))), MachineUnderTest(planted.Counter)
    )
    assert run.promise == properties.SAME_RESULTS
    assert run.text == (
        "c1 reads b'total' at slot 2 and gets b'0'; a standalone machine with the same log returns"
        " b'1'"
    )


def test_run_detects_replicas_that_never_deliver_watch_events(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Executor, "watch", lambda *_, **__: None)
    run = run_scenario(
        Scenario(1, 1, (Watch(1, b"1"), Ask(1, b"add"))), MachineUnderTest(planted.Watched)
    )
    assert run.promise == properties.WATCH_DELIVERS_EVENTS


def test_runner_reports_a_replica_exception_as_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Executor, "watch", lambda *_, **__: 1 // 0)
    run = run_scenario(Scenario(1, 1, (Watch(1, b"1"),)), MachineUnderTest(planted.Watched))
    assert run.promise == "invariant 0: a replica never raises"
    assert "ZeroDivisionError" in run.text


def test_run_detects_a_request_that_is_never_answered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ClientDriver, "flush", lambda self: None)
    run = run_scenario(Scenario(1, 1, (Ask(1, b"add"),)), MachineUnderTest(planted.Counter))
    assert run.promise == properties.LIVENESS
    assert run.text == "no progress for 10 s: c1 waits for b'add'"
    assert run.lines[-1].wrong


@pytest.mark.parametrize(
    ("shape", "node", "nodes", "links"),
    [
        ("isolate", 2, 3, {(1, 2), (2, 1), (2, 3), (3, 2)}),
        ("mute", 1, 3, {(1, 2), (1, 3)}),
        ("deaf", 1, 3, {(2, 1), (3, 1)}),
        ("halves", 1, 3, {(1, 2), (1, 3), (2, 1), (3, 1)}),
        ("halves", 3, 3, set()),
        ("bridge", 2, 3, {(1, 3), (3, 1)}),
        ("ring", 1, 4, {(1, 3), (3, 1), (2, 4), (4, 2)}),
        ("isolate", 1, 1, set()),
    ],
)
def test_each_partition_shape_cuts_the_expected_connections(
    shape: Shape, node: int, nodes: int, links: set[tuple[int, int]]
) -> None:
    assert set(partition_links(shape, node, nodes)) == links


# --- coverage requirements ------------------------------------------------------------------------


def test_empty_run_misses_every_coverage_requirement() -> None:
    assert coverage_gaps(Tally(), has_queries=True, faults=True) == [
        "no command completed",
        "no read completed after a command",
        "no fault had an effect",
    ]
    assert coverage_gaps(Tally(), has_queries=False, faults=False) == ["no command completed"]


def test_run_with_only_rejected_commands_has_insufficient_coverage() -> None:
    tally = Tally(commands=3, refusals=3, effects=Counter(kill=1))
    assert coverage_gaps(tally, has_queries=False, faults=True) == [
        "the state machine rejected all 3 commands",
        "no fault occurred while a request was in flight",
    ]


def test_clock_that_jumps_and_is_corrected_gets_time_to_settle() -> None:
    add = Ask(1, b"add")
    for seed in range(78, 82):
        steps = (add, Wait(5000), ClockJump(2, -3600), Wait(300), ClockJump(2, 3600), add)
        run = run_scenario(Scenario(2, 1, steps, seed=seed), MachineUnderTest(planted.Counter))
        assert run.text == ""
