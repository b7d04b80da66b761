"""A failure report identifies the violating step and the facts that explain it."""

from __future__ import annotations

import pytest

from jepsen_like.sim.invariants.differences import describe_difference
from jepsen_like.sim.invariants.requests import find_evicted_session_use
from jepsen_like.sim.invariants.violation import Violation
from jepsen_like.sim.runs.failure_text import explain_violation
from jepsen_like.workload.registers import REGISTERS_MACHINE, operation
from paxos.codec import encode_submission, wrap_submission
from paxos.core.consensus.value import Value
from paxos.core.messages import OpenSession, Submit
from paxos.core.snapshot import SESSIONS_SECTION, Snapshot, SnapshotHead, SnapshotPart
from paxos.core.state_machine import Stamp
from tests.jepsen_like.sim.scripted_cluster import LOW, ScriptedCluster


def report_lines(*trace: str) -> list[str]:
    return [f"{step.who} {step.text}" for step in explain_violation(trace)]


def test_report_of_a_log_gap_shows_the_message_with_the_watermark() -> None:
    story = report_lines(
        "0.5 n2 . -> n3 Accept(1.2 4=noop decided=2)",
        "0.8735 n3 | n2 -> Heartbeat(#7 leads=1.2 decided=4)",
        "0.8735 n3 . -> n2 HeartbeatAnswer(#7 decided=4)",
        "0.8735 VIOLATION I5 (the log has no gap): n3 has no value in decided slot 3",
    )
    assert story[-2] == (
        "n3 handles a message from n2: Heartbeat(#7 leads=1.2 decided=4)"
        " (slots through 4 are decided)"
    )


def test_liveness_violation_report_omits_trace_steps() -> None:
    (end,) = report_lines(
        "0.5 n3 | deadline",
        "9.0 VIOLATION I13 (the cluster makes progress once faults end): no progress for 8.0 s",
    )
    assert "no progress" in end


def test_report_distinguishes_a_retry_from_the_first_submission() -> None:
    story = report_lines(
        "0.1 c1 . connect n1",
        "0.2 c1 . -> Submit(s1 1+1 registers)",
        "0.3 c1 . connect n2",
        "0.4 c1 . -> Submit(s1 1+1 registers)",
        "0.5 VIOLATION I9 (each request is applied at most once): n2 applies in slot 3 a command"
        " already applied in slot 2: b'a'",
    )
    asked = [line.partition(" (")[0] for line in story if "Submit(" in line]
    assert asked == [
        "c1 submits to n1: Submit(s1 1+1 registers)",
        "c1 retries at n2: Submit(s1 1+1 registers)",
    ]


def batch(*submissions: Submit | OpenSession) -> Value:
    return Value(1, b"".join(wrap_submission(encode_submission(each)) for each in submissions))


def test_report_of_a_command_applied_twice_identifies_the_request(stage: ScriptedCluster) -> None:
    command = operation(b"a", b"k", b"x")
    value = batch(Submit(5, 7, 0, REGISTERS_MACHINE, (b"other", command)))
    stage.wins(LOW)
    for slot in (1, 2):
        stage.chooses(LOW, slot, value)
    stage.runs(1, 1, b"a", b"k", b"x", result=b"1")
    with pytest.raises(Violation) as found:
        stage.checks.machines.on_apply(
            stage.facts[1], REGISTERS_MACHINE, Stamp(2, 0, 1), command, b"2", False
        )
    assert "applies in slot 2 a command already applied in slot 1" in found.value.text
    assert "request 8 of session 5, retried" in found.value.text


def test_report_of_a_reused_session_shows_when_it_was_evicted() -> None:
    use = Submit(1, 1, 0, REGISTERS_MACHINE, ())
    chosen = {
        1: batch(OpenSession(1), OpenSession(2)),
        2: batch(use),
        3: batch(OpenSession(3)),  # session 2 was silent for longest
        4: batch(use),
    }
    assert find_evicted_session_use(chosen, 2) == ""
    chosen[5] = batch(Submit(2, 1, 0, REGISTERS_MACHINE, ()))
    assert find_evicted_session_use(chosen, 2) == (
        "session 2 was evicted in slot 3, when session 3 was opened, but submits again in slot 5"
    )


HEAD = SnapshotHead(5, 1, 10, b"", ())
PARTS = (SnapshotPart(SESSIONS_SECTION, b"one"), SnapshotPart("m", b"a" * 90 + b"b"))


@pytest.mark.parametrize(
    ("head", "parts", "text"),
    [
        (HEAD._replace(time=2), PARTS, "its time is 1, and not 2"),
        (HEAD, PARTS[:1], "it has a piece of the state of 'm' where the other has nothing more"),
        (
            HEAD,
            (SnapshotPart(SESSIONS_SECTION, b"two"), PARTS[1]),
            "in the table of sessions it has b'one'",
        ),
        (HEAD, (PARTS[0], SnapshotPart("m", b"a" * 91)), "aab', and not b'aaaa"),
        (HEAD._replace(results_digest=b"x"), PARTS, "the states are equal"),
    ],
)
def test_report_describes_how_two_snapshots_differ(
    head: SnapshotHead, parts: tuple[SnapshotPart, ...], text: str
) -> None:
    assert text in describe_difference(Snapshot(HEAD, lambda: PARTS), Snapshot(head, lambda: parts))
