"""Replicated time: elapsed time that never jumps, and the lower median of a majority's clocks."""

from __future__ import annotations

from collections.abc import Set

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.replicated_clock import CORRECTION_THRESHOLD_US, Moment, ReplicatedClock
from paxos.core.consensus.value import Value
from paxos.core.ids import Instant, Voter

VOTERS = tuple(Voter(node, 1) for node in range(1, 6))


def at(seconds: float) -> Instant:
    return Instant(seconds, 0)


def voters(count: int) -> frozenset[Voter]:
    return frozenset(VOTERS[:count])


def first_timestamp(clock: ReplicatedClock, voters: Set[Voter], now: Instant) -> int:
    return clock.next_timestamp(voters, 0, now).time


def test_timestamp_is_the_lower_median_of_the_voter_clocks() -> None:
    clock = ReplicatedClock()
    for voter, wall in zip(VOTERS, (9, 5, 7, 6), strict=False):
        clock.record_reading(voter, wall * 1_000_000, at(0.0))
    assert first_timestamp(clock, voters(5), at(0.0)) == 6_000_000


def test_timestamp_ignores_the_clocks_of_nonvoters() -> None:
    clock = ReplicatedClock()
    for voter, wall in zip(VOTERS, (9, 5, 7, 6), strict=False):
        clock.record_reading(voter, wall * 1_000_000, at(0.0))
    assert first_timestamp(clock, {VOTERS[0], VOTERS[2]}, at(0.0)) == 7_000_000


def test_timestamp_advances_with_the_monotonic_clock_between_readings() -> None:
    clock = ReplicatedClock()
    for voter in VOTERS[:3]:
        clock.record_reading(voter, 5_000_000, at(1.0))
    assert first_timestamp(clock, voters(3), at(3.5)) == 7_500_000


def test_timestamp_is_never_negative() -> None:
    clock = ReplicatedClock()
    clock.record_reading(VOTERS[0], 0, at(9.0))
    assert first_timestamp(clock, voters(1), at(1.0)) == 0


@given(st.lists(st.integers(0, 10**15), min_size=3, max_size=5), st.integers(0, 10**15))
def test_timestamp_stays_between_the_correct_clocks_if_one_of_three_is_wrong(
    walls: list[int], wrong: int
) -> None:
    clock = ReplicatedClock()
    for voter, wall in zip(VOTERS, [*walls[:2], wrong], strict=False):
        clock.record_reading(voter, wall, at(0.0))
    assert min(walls[:2]) <= first_timestamp(clock, voters(3), at(0.0)) <= max(walls[:2])


# --- elapsed time and calendar time ---------------------------------------------------------------

S = 1_000_000
HOUR = 3600 * S
YEAR = 365 * 24 * HOUR
NOON = 1_700_000_000 * S


def start_leading(clock: ReplicatedClock, walls: list[int], now: Instant) -> ReplicatedClock:
    """Let a clock read the voters' times of day and begin to lead."""
    read_clocks(clock, walls, now)
    clock.start_leading(voters(3), Ballot(1, 1))
    return clock


def read_clocks(clock: ReplicatedClock, walls: list[int], now: Instant) -> None:
    for voter, wall in zip(VOTERS, walls, strict=False):
        clock.record_reading(voter, wall, now)


def test_elapsed_and_calendar_time_start_at_wall_clock_time() -> None:
    clock = start_leading(ReplicatedClock(), [NOON] * 3, at(9.0))
    assert clock.next_timestamp(voters(3), 0, at(10.0)) == Moment(NOON + S, NOON + S)


@pytest.mark.parametrize("ahead", [-YEAR, -HOUR, HOUR, YEAR])
def test_clock_correction_changes_calendar_time_but_not_durations(ahead: int) -> None:
    clock = start_leading(ReplicatedClock(), [NOON + ahead] * 3, at(0.0))
    before = clock.next_timestamp(voters(3), 0, at(1.0))
    read_clocks(clock, [NOON + 2 * S] * 3, at(2.0))
    after = clock.next_timestamp(voters(3), before.time, at(3.0))
    assert after.time - before.time == 2 * S
    assert after.calendar == NOON + 3 * S


def test_one_wrong_clock_has_no_effect() -> None:
    clock = start_leading(ReplicatedClock(), [NOON] * 3, at(0.0))
    read_clocks(clock, [NOON, NOON + YEAR, NOON], at(0.0))
    assert clock.next_timestamp(voters(3), 0, at(1.0)) == Moment(NOON + S, NOON + S)


def test_calendar_time_ignores_small_corrections() -> None:
    clock = start_leading(ReplicatedClock(), [NOON] * 3, at(0.0))
    clock.next_timestamp(voters(3), 0, at(0.0))
    read_clocks(clock, [NOON - CORRECTION_THRESHOLD_US] * 3, at(0.0))
    assert clock.next_timestamp(voters(3), 0, at(1.0)) == Moment(NOON + S, NOON + S)
    read_clocks(clock, [NOON - CORRECTION_THRESHOLD_US - 1] * 3, at(0.0))
    assert (
        clock.next_timestamp(voters(3), 0, at(1.0)).calendar
        == NOON + S - CORRECTION_THRESHOLD_US - 1
    )


def test_new_leader_keeps_time_monotonic_after_wall_clocks_step_backward() -> None:
    clock = ReplicatedClock()
    clock.on_applied(Moment(NOON + YEAR, NOON + YEAR), at(5.0))
    start_leading(clock, [NOON] * 3, at(65.0))
    assert clock.next_timestamp(voters(3), NOON + YEAR, at(66.0)) == Moment(
        NOON + YEAR + 61 * S, NOON + S
    )


def test_cluster_downtime_advances_only_calendar_time() -> None:
    clock = ReplicatedClock()
    clock.on_applied(Moment(NOON + YEAR, NOON), at(0.0))  # read from its log
    start_leading(clock, [NOON + HOUR] * 3, at(1.0))
    assert clock.next_timestamp(voters(3), 0, at(1.0)) == Moment(NOON + YEAR + S, NOON + HOUR)


def test_later_clock_readings_do_not_shift_the_elapsed_time_of_a_new_leader() -> None:
    clock = ReplicatedClock()
    clock.on_applied(Moment(NOON, NOON), at(0.0))
    clock.record_reading(VOTERS[0], NOON + 10 * S, at(10.0))  # a phase-1 quorum may be small
    clock.start_leading(voters(3), Ballot(1, 1))
    first = clock.next_timestamp(voters(3), NOON, at(10.0))
    assert first == Moment(NOON + 10 * S, NOON + 10 * S)
    read_clocks(clock, [NOON + HOUR] * 3, at(10.0))
    assert clock.next_timestamp(voters(3), NOON, at(11.0)) == Moment(
        first.time + S, NOON + HOUR + S
    )


def test_leader_without_clock_readings_uses_its_monotonic_clock() -> None:
    clock = ReplicatedClock()
    clock.on_applied(Moment(NOON, NOON + HOUR), at(0.0))
    clock.start_leading(voters(3), Ballot(1, 1))
    assert clock.next_timestamp(voters(3), NOON, at(11.0)) == Moment(
        NOON + 11 * S, NOON + HOUR + 11 * S
    )


def test_time_includes_a_system_suspend() -> None:
    clock = start_leading(ReplicatedClock(), [NOON], Instant(1.0, NOON))
    clock.next_timestamp(voters(1), 0, Instant(1.0, NOON))
    awake = Instant(2.0, NOON + HOUR, HOUR - S)
    clock.record_reading(VOTERS[0], awake.wall, awake)
    assert clock.next_timestamp(voters(1), NOON, awake) == Moment(NOON + HOUR, NOON + HOUR)


def test_time_continues_from_the_last_timestamp_of_the_previous_leader() -> None:
    clock = start_leading(ReplicatedClock(), [NOON] * 3, at(0.0))
    clock.next_timestamp(voters(3), 0, at(0.5))
    assert clock.next_timestamp(voters(3), NOON + YEAR, at(1.0)).time == NOON + YEAR
    assert clock.next_timestamp(voters(3), NOON + YEAR, at(2.0)) == Moment(
        NOON + YEAR + S, NOON + 2 * S
    )


def test_enabling_calendar_time_continues_from_the_latest_timestamp() -> None:
    clock = start_leading(ReplicatedClock(), [NOON] * 3, at(0.0))
    stuck = NOON + YEAR  # without calendar time, stamps stall until the clocks catch up
    assert clock.time(stuck, at(3600.0)) == stuck
    after = clock.next_timestamp(voters(3), stuck, at(3601.0))
    assert after == Moment(stuck + S, NOON + HOUR + S)


def test_leaders_that_recover_the_same_batch_choose_different_timestamps() -> None:
    times = {NOON}
    for ballot in (Ballot(2, 1), Ballot(2, 2), Ballot(3, 1)):
        clock = ReplicatedClock()
        clock.start_leading(voters(3), ballot)
        clock.on_recovered_value(Value(NOON, b"", None, NOON), 0, at(5.0))
        times.add(clock.next_timestamp(voters(3), 0, at(5.0)).time)
    assert len(times) == 4


def test_first_batch_initializes_the_clock_even_if_its_predecessor_was_lost() -> None:
    assert Moment(0, 0).after(Value(NOON, b"", None, NOON, NOON - S)) == Moment(NOON, NOON)


def test_calendar_time_includes_downtime_even_without_a_majority_of_clocks() -> None:
    clock = ReplicatedClock()
    clock.on_applied(Moment(NOON, NOON), at(0.0))
    clock.record_reading(VOTERS[0], NOON + HOUR, at(0.0))
    clock.start_leading(voters(2), Ballot(2, 1))
    assert clock.next_timestamp(voters(2), NOON, at(1.0)) == (NOON + S, NOON + HOUR + S)
