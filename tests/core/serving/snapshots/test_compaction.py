"""Compaction: when snapshots are taken, which are retained, and what delays log truncation."""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos.core.config import Configuration, Member, Part
from paxos.core.consensus.quorum import Quorums
from paxos.core.errors import ConfigurationInvalid
from paxos.core.ids import Instant, Voter
from paxos.core.limits import Limits
from paxos.core.messages import SnapshotName
from paxos.core.serving.snapshots.compaction import (
    PIN_TIMEOUT_S,
    PINNED_INTERVALS_MAX,
    CompactionScheduler,
    quorum_snapshot_slot,
)

LIMITS = Limits(snapshot_log_bytes=1000, snapshot_entries=10)
VOTERS = [Voter(n, 100 + n) for n in (1, 2, 3)]


def name(through: int, size: int = 10) -> SnapshotName:
    return SnapshotName(through, size, through.to_bytes(16, "big"))


def at(seconds: float) -> Instant:
    return Instant(seconds, 0)


def due(
    compaction: CompactionScheduler, last: int, slot_bytes: int = 1, first: int = 1
) -> list[int]:
    slots = range(first, last + 1)
    return [slot for slot in slots if compaction.is_due(slot, slot * slot_bytes)]


@pytest.mark.parametrize("name_of_limit", ["snapshot_log_bytes", "snapshot_entries"])
def test_zero_snapshot_interval_is_rejected(name_of_limit: str) -> None:
    with pytest.raises(ConfigurationInvalid, match=name_of_limit):
        replace(LIMITS, **{name_of_limit: 0})


def test_snapshot_is_due_at_every_multiple_of_entries_or_bytes() -> None:
    assert due(CompactionScheduler(LIMITS, None, 0), 35) == [10, 20, 30]
    assert due(CompactionScheduler(LIMITS, None, 0), 20, slot_bytes=300) == [4, 7, 10, 14, 17, 20]


def test_large_snapshots_are_taken_less_often() -> None:
    compaction = CompactionScheduler(LIMITS, None, 0)
    compaction.on_saved(name(10, size=12_000), 10, 10)
    assert due(compaction, 50, first=11) == [20, 40]
    compaction.on_saved(name(40, size=12_000), 40, 40)
    assert due(compaction, 90, first=41, slot_bytes=45) == [45, 60, 80, 89]


def test_snapshot_is_skipped_while_another_is_being_saved() -> None:
    compaction = CompactionScheduler(LIMITS, None, 0)
    compaction.on_save_started(1)
    assert due(compaction, 19) == []
    compaction.on_save_ended()
    assert due(compaction, 25, first=20) == [20]
    compaction.on_save_started(20)
    compaction.on_save_ended()
    compaction.on_saved(name(20), 25, 25)
    assert due(compaction, 31, first=26) == [30]


def test_fetched_snapshot_does_not_cancel_a_save_in_progress() -> None:
    compaction = CompactionScheduler(LIMITS, None, 0)
    compaction.on_save_started(10)
    compaction.on_saved(name(20), 20, 20)
    assert compaction.in_flight_snapshot_slot == 10
    compaction.on_saved(name(10), 20, 20)  # same slot, but the write continues
    assert (compaction.in_flight_snapshot_slot, compaction.latest) == (10, name(20))
    compaction.on_save_ended()
    assert compaction.in_flight_snapshot_slot == 0


@given(st.integers(0, 72_000), st.integers(1, 200))
def test_snapshot_interval_grows_deterministically_with_snapshot_size(
    size: int, start: int
) -> None:
    """A node that joins late snapshots at the same slots, given the same snapshot size."""
    early = CompactionScheduler(LIMITS, name(1, size), 100)
    late = CompactionScheduler(LIMITS, name(start, size), 100 * start)
    slots = due(early, 1000, slot_bytes=100, first=2)
    assert [slot for slot in slots if slot > start] == due(
        late, 1000, slot_bytes=100, first=start + 1
    )
    gaps = [b - a for a, b in pairwise(slots)]
    assert all(size <= 8 * gap * 100 <= max(2 * size, 8000) for gap in gaps)


def test_latest_two_snapshots_are_retained() -> None:
    compaction = CompactionScheduler(LIMITS, name(10), 10)
    compaction.on_saved(name(20), 20, 20)
    compaction.on_saved(name(30), 30, 30)
    assert [compaction.has_snapshot(name(slot)) for slot in (10, 20, 30)] == [False, True, True]
    assert (compaction.latest, compaction.covered_slot) == (name(30), 30)
    assert compaction.discard_corrupt(name(30))
    assert not compaction.discard_corrupt(name(30))
    assert compaction.latest == name(20)


def test_peer_fetching_the_previous_snapshot_delays_new_snapshots() -> None:
    compaction = CompactionScheduler(LIMITS, name(10), 10)
    compaction.pin(VOTERS[0], 10, at(0.0))
    compaction.pin(VOTERS[1], 10, at(5.0))
    assert compaction.lowest_pinned_slot(at(1.0)) == 10
    assert due(compaction, 20, first=11) == [20]
    compaction.on_saved(name(20), 20, 20)
    assert due(compaction, 30, first=21) == []
    compaction.unpin(VOTERS[1])
    assert compaction.lowest_pinned_slot(at(PIN_TIMEOUT_S + 0.1)) is None
    assert due(compaction, 40, first=31) == [40]


def test_witness_tracks_snapshot_coverage_without_a_snapshot_of_its_own() -> None:
    compaction = CompactionScheduler(LIMITS, None, 0)
    compaction.on_save_started(10)
    compaction.on_save_ended()
    compaction.mark_covered(10)
    compaction.mark_covered(5)
    assert (compaction.latest, compaction.covered_slot, compaction.in_flight_snapshot_slot) == (
        None,
        10,
        0,
    )


def configuration(phase2: int, witnesses: tuple[int, ...] = ()) -> Configuration:
    members = tuple(
        Member(v.node, v.incarnation, Part.WITNESS if v.node in witnesses else Part.VOTER)
        for v in VOTERS
    )
    return Configuration(1, Quorums(frozenset(VOTERS), 4 - phase2, phase2), members)


def test_snapshot_coverage_needs_a_quorum_of_full_voters_in_every_configuration() -> None:
    a, b, c = VOTERS
    saved = {a: 30, b: 20, c: 10}
    assert quorum_snapshot_slot(saved, [configuration(2)]) == 20
    assert quorum_snapshot_slot(saved, [configuration(2), configuration(3)]) == 10
    assert quorum_snapshot_slot({a: 30, c: 10}, [configuration(2, witnesses=(3,))]) == 0
    assert quorum_snapshot_slot({a: 30, b: 5, c: 10}, [configuration(2, witnesses=(3,))]) == 5


@given(st.dictionaries(st.sampled_from(VOTERS), st.integers(0, 50)), st.integers(1, 3))
def test_snapshot_coverage_is_the_highest_slot_saved_by_a_quorum(
    saved: dict[Voter, int], phase2: int
) -> None:
    covered = quorum_snapshot_slot(saved, [configuration(phase2)])
    holders = [voter for voter in VOTERS if saved.get(voter, 0) >= covered]
    assert covered == 0 or len(holders) >= phase2
    more = [voter for voter in VOTERS if saved.get(voter, 0) > covered]
    assert len(more) < phase2


def test_log_pin_advances_with_the_peer_until_it_reaches_the_latest_snapshot() -> None:
    compaction = CompactionScheduler(Limits(), SnapshotName(30, 1, b""), 0)
    compaction.pin(VOTERS[0], 10, at(0.0))
    for decided_through, pinned in ((3, 10), (20, 20), (30, None)):
        assert compaction.advance_pin(VOTERS[0], decided_through, at(1.0)) is (pinned is None)
        assert compaction.lowest_pinned_slot(at(1.0)) == pinned


def test_next_snapshot_is_overdue_if_a_save_takes_two_intervals() -> None:
    for last, is_overdue in ((29, False), (30, True)):
        compaction = CompactionScheduler(LIMITS, None, 0)
        assert compaction.is_due(10, 0)
        compaction.on_save_started(10)
        assert not any(compaction.is_due(slot, 0) for slot in range(11, last + 1))
        compaction.on_save_ended()
        assert compaction.is_overdue is is_overdue


def test_download_that_the_log_outgrows_stops_delaying_snapshots() -> None:
    compaction = CompactionScheduler(LIMITS, name(10), 10_000)
    compaction.pin(VOTERS[0], 10, at(0.0))
    compaction.on_saved(name(20), 20, 20_000)
    last = 21 + PINNED_INTERVALS_MAX
    assert due(compaction, last, slot_bytes=1000, first=21) == [last]
    assert compaction.lowest_pinned_slot(at(1.0)) is None


def test_tail_for_a_lagging_peer_may_be_as_large_as_the_snapshot() -> None:
    assert CompactionScheduler(LIMITS, name(10), 0).lagging_tail_limits == (80_000, 2**26)
    assert CompactionScheduler(LIMITS, name(10, 2**30), 0).lagging_tail_limits == (80_000, 2**30)
