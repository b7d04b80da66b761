"""Each invariant checker detects a scripted violation."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from jepsen_like.workload.registers import operation
from paxos.core.consensus.records import (
    AcceptedRecord,
    DecidedRecord,
    IssuedRecord,
    PromisedRecord,
)
from paxos.core.consensus.value import Value
from paxos.core.messages import Accepted, Prepare, Promise, Report
from tests.jepsen_like.sim.scripted_cluster import (
    HIGH,
    LOW,
    ONE,
    TWO,
    VOTERS,
    ScriptedCluster,
    violates,
)


def test_checker_detects_two_values_chosen_for_one_slot(stage: ScriptedCluster) -> None:
    stage.wins(LOW)
    stage.wins(HIGH)
    stage.proposes(LOW, 1, ONE)
    stage.proposes(HIGH, 1, TWO)
    stage.checks.ledger.on_accepted(VOTERS[0], AcceptedRecord(LOW, 1, ONE))
    stage.checks.ledger.on_accepted(VOTERS[0], AcceptedRecord(HIGH, 1, TWO))
    stage.checks.ledger.on_accepted(VOTERS[1], AcceptedRecord(HIGH, 1, TWO))
    with violates(1):
        stage.checks.ledger.on_accepted(VOTERS[2], AcceptedRecord(LOW, 1, ONE))


def test_checker_detects_deciding_a_value_other_than_the_chosen_one(stage: ScriptedCluster) -> None:
    stage.wins(LOW)
    stage.chooses(LOW, 1, ONE)
    with violates(1):
        stage.writes(3, DecidedRecord(1, TWO))


def test_checker_detects_deciding_an_unchosen_value(stage: ScriptedCluster) -> None:
    with violates(8):
        stage.writes(3, DecidedRecord(1, ONE))


def test_checker_detects_two_values_at_one_ballot(stage: ScriptedCluster) -> None:
    stage.wins(LOW)
    stage.proposes(LOW, 1, ONE)
    with violates(3):
        stage.proposes(LOW, 1, TWO)


def test_checker_detects_changing_the_timestamp_within_a_ballot(stage: ScriptedCluster) -> None:
    stage.wins(LOW)
    stage.proposes(LOW, 1, ONE)
    with violates(3):
        stage.proposes(LOW, 1, Value(2, b"one"))


def test_checker_detects_a_proposal_that_conflicts_with_the_chosen_value(
    stage: ScriptedCluster,
) -> None:
    stage.wins(LOW)
    stage.wins(HIGH)
    stage.chooses(LOW, 1, ONE)
    with violates(4):
        stage.proposes(HIGH, 1, TWO)


def test_checker_detects_accepting_below_the_promise(stage: ScriptedCluster) -> None:
    stage.wins(LOW)
    stage.proposes(LOW, 1, ONE)
    stage.writes(3, PromisedRecord(HIGH))
    with violates(2):
        stage.writes(3, AcceptedRecord(LOW, 1, ONE))


def test_checker_detects_issuing_a_ballot_twice(stage: ScriptedCluster) -> None:
    stage.writes(1, IssuedRecord(LOW))
    with violates(2):
        stage.writes(1, IssuedRecord(LOW))


def test_checker_detects_losing_a_promise_at_restart(stage: ScriptedCluster) -> None:
    stage.writes(1, PromisedRecord(HIGH))
    with violates(2):
        stage.checks.on_start(stage.facts[1], stage.replica)


@pytest.mark.parametrize(
    "message",
    [
        Prepare(LOW, 0),
        Promise(LOW, 0, None, 0, 0, 0, ()),
        Accepted(LOW, 1, 0),
    ],
    ids=str,
)
def test_checker_detects_vote_without_a_durable_record(
    stage: ScriptedCluster, message: Prepare | Promise | Accepted
) -> None:
    with violates(7):
        stage.leaves(1, message)


def test_checker_detects_vote_with_only_a_staged_record(stage: ScriptedCluster) -> None:
    records = (PromisedRecord(LOW),)
    stage.checks.on_staged(stage.facts[1], records, stage.replica)
    with violates(7):
        stage.leaves(1, Promise(LOW, 0, None, 0, 0, 0, ()))
    stage.checks.on_durable(stage.facts[1], records)
    stage.leaves(1, Promise(LOW, 0, None, 0, 0, 0, ()))


def test_checker_detects_vote_after_a_failed_sync(stage: ScriptedCluster) -> None:
    stage.writes(1, PromisedRecord(LOW))
    stage.facts[1].sync_failed = True
    with violates(14):
        stage.leaves(1, Promise(LOW, 0, None, 0, 0, 0, ()))


def test_checker_detects_promise_that_omits_an_accepted_slot(stage: ScriptedCluster) -> None:
    stage.wins(LOW)
    stage.chooses(LOW, 1, ONE)
    stage.writes(2, PromisedRecord(HIGH))
    with violates(10):
        stage.leaves(2, Promise(HIGH, 0, None, 0, 0, 0, ()))


def test_checker_detects_accept_without_a_phase_1_quorum(stage: ScriptedCluster) -> None:
    stage.writes(1, IssuedRecord(LOW))
    stage.leaves(1, Prepare(LOW, 0))
    stage.arrives(1, VOTERS[0], Promise(LOW, 0, None, 0, 0, 0, ()))
    stage.arrives(1, VOTERS[0], Promise(LOW, 0, None, 0, 0, 0, ()))
    with violates(8):
        stage.proposes(LOW, 1, ONE)


def test_checker_detects_accept_after_an_incomplete_promise(stage: ScriptedCluster) -> None:
    stage.writes(1, IssuedRecord(LOW))
    stage.leaves(1, Prepare(LOW, 0))
    stage.arrives(1, VOTERS[0], Promise(LOW, 0, None, 0, 0, 0, ()))
    stage.arrives(1, VOTERS[1], Promise(LOW, 0, 7, 0, 0, 0, ()))
    with violates(8):
        stage.proposes(LOW, 1, ONE)


def test_partial_promise_does_not_invalidate_an_earlier_complete_one(
    stage: ScriptedCluster,
) -> None:
    # The response to a retry is rebuilt, and has several parts if more was accepted meanwhile.
    stage.writes(1, IssuedRecord(LOW))
    stage.leaves(1, Prepare(LOW, 0))
    for voter in VOTERS[:2]:
        stage.arrives(1, voter, Promise(LOW, 0, None, 0, 0, 0, ()))
        stage.arrives(1, voter, Promise(LOW, 0, 1, 0, 0, 0, (Report(1, LOW, ONE),)))
    stage.proposes(LOW, 1, ONE)


def test_checker_detects_accept_beyond_the_window(stage: ScriptedCluster) -> None:
    stage.wins(LOW)
    with violates(8):
        stage.proposes(LOW, 5, ONE)


def test_checker_detects_accept_above_a_gap(stage: ScriptedCluster) -> None:
    stage.wins(LOW)
    with violates(5):
        stage.proposes(LOW, 2, ONE)


def test_checker_detects_reusing_a_ballot_after_a_restart(stage: ScriptedCluster) -> None:
    stage.writes(1, IssuedRecord(LOW))
    stage.leaves(1, Prepare(LOW, 0))
    stage.facts[1].start_count += 1
    with violates(3):
        stage.leaves(1, Prepare(LOW, 0))


def test_checker_detects_applying_a_command_above_a_gap(stage: ScriptedCluster) -> None:
    stage.wins(LOW)
    stage.proposes(LOW, 1, ONE)
    stage.chooses(LOW, 2, TWO)
    with violates(5):
        stage.runs(1, 2, b"p", b"k", b"x")


def test_checker_detects_applying_an_unchosen_slot(stage: ScriptedCluster) -> None:
    with violates(8):
        stage.runs(1, 1, b"p", b"k", b"x")


def test_checker_detects_applying_a_command_twice(stage: ScriptedCluster) -> None:
    stage.wins(LOW)
    stage.chooses(LOW, 1, ONE)
    stage.chooses(LOW, 2, TWO)
    stage.runs(1, 1, b"p", b"k", b"x")
    with violates(9):
        stage.runs(1, 2, b"p", b"k", b"x", result=b"x")


@pytest.mark.parametrize("result", [b"", b"y"])
def test_checker_detects_different_results_on_two_nodes(
    stage: ScriptedCluster, result: bytes
) -> None:
    stage.wins(LOW)
    stage.chooses(LOW, 1, ONE)
    stage.runs(1, 1, b"i", b"k", b"x", result=b"1")
    with violates(6):
        stage.runs(2, 1, b"i", b"k", b"x", result=result)


def test_checker_detects_result_that_differs_from_the_model(stage: ScriptedCluster) -> None:
    stage.wins(LOW)
    stage.chooses(LOW, 1, ONE)
    with violates(6):
        stage.runs(1, 1, b"i", b"k", b"x", result=b"2")


def put_in_slot_one(stage: ScriptedCluster) -> None:
    """Apply one command in slot 1 and acknowledge it to a client."""
    stage.wins(LOW)
    stage.chooses(LOW, 1, ONE)
    stage.runs(1, 1, b"a", b"k", b"x", result=b"1")
    stage.checks.histories.check_command(operation(b"a", b"k", b"x"), 0, 1, b"1", False)


def read(query: bytes, floor: int, slot: int, data: bytes) -> Callable[[ScriptedCluster], None]:
    """Return a function that reports a linearizable read to the checkers."""
    return lambda stage: stage.checks.histories.check_read(query, floor, slot, data, True)


@pytest.mark.parametrize(
    ("number", "told"),
    [
        (11, read(b"a\0k", 1, 0, b"")),
        (11, read(b"a\0k", 1, 1, b"")),
        (11, read(b"a\0k", 1, 1, b"x,y")),
        (11, read(b"i\0k", 1, 1, b"1")),
        (10, lambda stage: stage.checks.histories.check_command(b"a\0k\0y", 0, 1, b"2", False)),
        (10, lambda stage: stage.checks.histories.check_command(b"a\0k\0x", 0, 2, b"1", False)),
        (10, lambda stage: stage.checks.histories.check_command(b"a\0k\0x", 0, 1, b"2", False)),
        (11, lambda stage: stage.checks.histories.check_command(b"a\0k\0x", 1, 1, b"1", False)),
        (12, lambda stage: stage.checks.histories.check_watch(b"k", 0, [b"y"])),
        (12, lambda stage: stage.checks.histories.check_watch(b"k", 1, [b"x"])),
        (12, lambda stage: stage.checks.histories.check_watch(b"k", 0, [])),
    ],
)
def test_checker_detects_each_incorrect_client_response(
    stage: ScriptedCluster, number: int, told: Callable[[ScriptedCluster], None]
) -> None:
    put_in_slot_one(stage)
    with violates(number):
        told(stage)


def test_checker_accepts_correct_client_responses(stage: ScriptedCluster) -> None:
    put_in_slot_one(stage)
    read(b"a\0k", stage.checks.histories.min_slot(), 1, b"x")(stage)
    read(b"a\0k", 0, 0, b"")(stage)
    stage.checks.histories.check_watch(b"k", 0, [b"x"])
    stage.checks.histories.check_rejected_commands()
    stage.checks.check_recoverable()


def test_checker_detects_applying_a_refused_command(stage: ScriptedCluster) -> None:
    put_in_slot_one(stage)
    stage.checks.histories.record_refusal(operation(b"a", b"k", b"x"))
    with violates(11):
        stage.checks.histories.check_rejected_commands()


def test_checker_detects_losing_a_chosen_value_from_disk(stage: ScriptedCluster) -> None:
    stage.wins(LOW)
    stage.chooses(LOW, 1, ONE)
    stage.checks.check_recoverable()
    stage.facts[1].accepted.clear()
    with violates(10):
        stage.checks.check_recoverable()
    stage.facts[1].corrupt_slots[1] = (
        None  # the slot is known to be corrupt, so peers must supply it
    )
    stage.checks.check_recoverable()
    stage.facts[2].accepted.clear()
    with violates(10):
        stage.checks.check_recoverable()
