"""Rebuilding a node's state by replaying its log records."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos.core.consensus.ballot import BALLOT_ZERO, Ballot
from paxos.core.consensus.records import (
    AcceptedRecord,
    DecidedRecord,
    Held,
    IssuedRecord,
    PeerLogRecord,
    PromisedRecord,
    Record,
    WatermarkRecord,
    replay,
)
from paxos.core.consensus.value import NOOP, Value
from paxos.core.ids import Voter
from paxos.core.messages import LogEnd

V, W = Value(1, b"v"), Value(2, b"w")
B1, B2 = Ballot(1, 1), Ballot(2, 2)


def test_replay_of_an_empty_log_gives_the_initial_state() -> None:
    state = replay([])
    assert (state.promised, state.issued, state.held) == (BALLOT_ZERO, BALLOT_ZERO, {})


def test_replay_never_lowers_the_promised_or_issued_ballot() -> None:
    state = replay([PromisedRecord(B2), IssuedRecord(B2), PromisedRecord(B1), IssuedRecord(B1)])
    assert (state.promised, state.issued) == (B2, B2)


def test_replayed_acceptance_implies_a_promise() -> None:
    assert replay([AcceptedRecord(B2, 1, V)]).promised == B2


def test_replay_keeps_the_latest_acceptance_of_a_slot() -> None:
    state = replay([AcceptedRecord(B1, 1, V), AcceptedRecord(B2, 1, W)])
    assert state.held == {1: Held(B2, W, False)}


def test_watermark_decides_only_values_accepted_at_its_ballot() -> None:
    state = replay([AcceptedRecord(B1, 1, V), AcceptedRecord(B2, 2, W), WatermarkRecord(B2, 2)])
    assert [state.held[slot].decided for slot in (1, 2)] == [False, True]


def test_watermark_does_not_decide_higher_slots() -> None:
    state = replay([AcceptedRecord(B1, 1, V), AcceptedRecord(B1, 2, W), WatermarkRecord(B1, 1)])
    assert [state.held[slot].decided for slot in (1, 2)] == [True, False]


def test_watermark_does_not_decide_values_logged_after_it() -> None:
    state = replay([WatermarkRecord(B1, 1), AcceptedRecord(B1, 1, V)])
    assert not state.held[1].decided


def test_decided_slot_stays_decided_after_a_later_acceptance() -> None:
    state = replay([AcceptedRecord(B1, 1, V), WatermarkRecord(B1, 1), AcceptedRecord(B2, 1, V)])
    assert state.held[1] == Held(B2, V, True)


def test_replayed_decision_needs_no_acceptance_and_keeps_the_accepted_ballot() -> None:
    state = replay([DecidedRecord(1, V), AcceptedRecord(B1, 2, W), DecidedRecord(2, V)])
    assert state.held == {1: Held(BALLOT_ZERO, V, True), 2: Held(B1, V, True)}


records = st.lists(
    st.one_of(
        st.builds(PromisedRecord, st.sampled_from([B1, B2])),
        st.builds(AcceptedRecord, st.sampled_from([B1, B2]), st.integers(1, 4), st.just(V)),
        st.builds(DecidedRecord, st.integers(1, 4), st.just(V)),
        st.builds(WatermarkRecord, st.sampled_from([B1, B2]), st.integers(1, 4)),
    ),
    max_size=30,
)


@given(records)
def test_replaying_more_records_never_loses_a_promise_or_decision(log: list[Record]) -> None:
    """For every prefix, invariant 2 holds and decided slots stay decided."""
    before = replay([])
    for end in range(1, len(log) + 1):
        after = replay(log[:end])
        assert after.promised >= before.promised
        for slot, held in before.held.items():
            assert after.held[slot].decided >= held.decided
        assert all(held.ballot <= after.promised for held in after.held.values())
        before = after


@pytest.mark.parametrize(
    ("record", "text"),
    [
        (PromisedRecord(B1), "promised 1.1"),
        (IssuedRecord(B1), "issued 1.1"),
        (AcceptedRecord(B1, 3, NOOP), "accepted 1.1 3=noop"),
        (DecidedRecord(3, NOOP), "decided 3=noop"),
        (WatermarkRecord(B1, 3), "watermark 1.1 3"),
        (PeerLogRecord(Voter(2, 7), LogEnd(5, b"\xab" * 16)), "log of n2 through batch 5"),
    ],
)
def test_record_text_is_short_and_stable(record: Record, text: str) -> None:
    assert str(record) == text
