"""Replicated time: elapsed time that never jumps, and the lower median of a majority's clocks."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos.core.ballot import Ballot
from paxos.core.ids import Instant, Voter
from paxos.core.replicated_clock import CORRECTION_MIN, Moment, ReplicatedClock
from paxos.core.value import Value

VOTERS = tuple(Voter(node, 1) for node in range(1, 6))


def at(seconds: float) -> Instant:
    return Instant(seconds, 0)


def voters(count: int) -> frozenset[Voter]:
    return frozenset(VOTERS[:count])


def test_stamp_without_a_majority_repeats_the_latest() -> None:
    clock = ReplicatedClock()
    clock.read(VOTERS[0], 5_000_000, at(1.0))
    assert clock.stamp(voters(3), 42, at(1.0)) == 42


def test_stamp_is_the_lower_median() -> None:
    clock = ReplicatedClock()
    for voter, wall in zip(VOTERS, (9, 5, 7, 6), strict=False):
        clock.read(voter, wall * 1_000_000, at(0.0))
    assert clock.stamp(voters(5), 0, at(0.0)) == 6_000_000


def test_stamp_counts_no_clock_of_a_learner_or_of_a_voter_that_was_removed() -> None:
    clock = ReplicatedClock()
    for voter, wall in zip(VOTERS, (9, 5, 7, 6), strict=False):
        clock.read(voter, wall * 1_000_000, at(0.0))
    assert clock.stamp({VOTERS[0], VOTERS[2]}, 0, at(0.0)) == 7_000_000
    assert clock.stamp({VOTERS[0], VOTERS[4]}, 3, at(0.0)) == 3


def test_stamp_is_carried_forward_on_the_monotonic_clock() -> None:
    clock = ReplicatedClock()
    for voter in VOTERS[:3]:
        clock.read(voter, 5_000_000, at(1.0))
    assert clock.stamp(voters(3), 0, at(3.5)) == 7_500_000


def test_stamp_is_never_negative() -> None:
    clock = ReplicatedClock()
    clock.read(VOTERS[0], 0, at(9.0))
    assert clock.stamp(voters(1), 0, at(1.0)) == 0


@given(st.lists(st.integers(0, 10**15), min_size=3, max_size=5), st.integers(0, 10**15))
def test_stamp_one_wrong_clock_of_three_stays_within_the_others(
    walls: list[int], wrong: int
) -> None:
    clock = ReplicatedClock()
    for voter, wall in zip(VOTERS, [*walls[:2], wrong], strict=False):
        clock.read(voter, wall, at(0.0))
    assert clock.stamp(voters(3), 0, at(0.0)) <= max(walls[:2])
    assert clock.stamp(voters(3), 0, at(0.0)) >= min(walls[:2])


# --- elapsed time and calendar time ---------------------------------------------------------------

S = 1_000_000
HOUR = 3600 * S
YEAR = 365 * 24 * HOUR
NOON = 1_700_000_000 * S


def led(clock: ReplicatedClock, walls: list[int], now: Instant) -> ReplicatedClock:
    """Let a clock read the voters' times of day and begin to lead."""
    show(clock, walls, now)
    clock.lead(voters(3), Ballot(1, 1))
    return clock


def show(clock: ReplicatedClock, walls: list[int], now: Instant) -> None:
    for voter, wall in zip(VOTERS, walls, strict=False):
        clock.read(voter, wall, now)


def test_first_stamp_of_a_cluster_is_the_time_of_day_in_both_parts() -> None:
    clock = led(ReplicatedClock(), [NOON] * 3, at(9.0))
    assert clock.moment(voters(3), 0, at(10.0)) == Moment(NOON + S, NOON + S)


@pytest.mark.parametrize("ahead", [-YEAR, -HOUR, HOUR, YEAR])
def test_clocks_put_right_move_the_calendar_and_no_duration(ahead: int) -> None:
    clock = led(ReplicatedClock(), [NOON + ahead] * 3, at(0.0))
    before = clock.moment(voters(3), 0, at(1.0))
    show(clock, [NOON + 2 * S] * 3, at(2.0))
    after = clock.moment(voters(3), before.time, at(3.0))
    assert after.time - before.time == 2 * S
    assert after.calendar == NOON + 3 * S


def test_one_clock_put_wrong_moves_nothing() -> None:
    clock = led(ReplicatedClock(), [NOON] * 3, at(0.0))
    show(clock, [NOON, NOON + YEAR, NOON], at(0.0))
    assert clock.moment(voters(3), 0, at(1.0)) == Moment(NOON + S, NOON + S)


def test_calendar_does_not_flicker_with_every_reading() -> None:
    clock = led(ReplicatedClock(), [NOON] * 3, at(0.0))
    clock.moment(voters(3), 0, at(0.0))
    show(clock, [NOON - CORRECTION_MIN] * 3, at(0.0))
    assert clock.moment(voters(3), 0, at(1.0)) == Moment(NOON + S, NOON + S)
    show(clock, [NOON - CORRECTION_MIN - 1] * 3, at(0.0))
    assert clock.moment(voters(3), 0, at(1.0)).calendar == NOON + S - CORRECTION_MIN - 1


def test_new_leader_goes_on_by_its_own_clock_where_the_calendar_went_back() -> None:
    clock = ReplicatedClock()
    clock.applied(Moment(NOON + YEAR, NOON + YEAR), at(5.0))
    led(clock, [NOON] * 3, at(65.0))
    assert clock.moment(voters(3), NOON + YEAR, at(66.0)) == Moment(NOON + YEAR + 61 * S, NOON + S)


def test_new_leader_counts_the_time_that_all_were_down_only_in_the_calendar() -> None:
    clock = ReplicatedClock()
    clock.applied(Moment(NOON + YEAR, NOON), at(0.0))  # read from its log
    led(clock, [NOON + HOUR] * 3, at(1.0))
    assert clock.moment(voters(3), 0, at(1.0)) == Moment(NOON + YEAR + S, NOON + HOUR)


def test_time_of_a_new_leader_is_fixed_once_whatever_is_read_later() -> None:
    clock = ReplicatedClock()
    clock.applied(Moment(NOON, NOON), at(0.0))
    clock.read(VOTERS[0], NOON + 10 * S, at(10.0))  # a phase-1 quorum may be small
    clock.lead(voters(3), Ballot(1, 1))
    first = clock.moment(voters(3), NOON, at(10.0))
    assert first == Moment(NOON + 10 * S, NOON + 10 * S)
    show(clock, [NOON + HOUR] * 3, at(10.0))
    assert clock.moment(voters(3), NOON, at(11.0)) == Moment(first.time + S, NOON + HOUR + S)


def test_time_of_a_leader_that_has_read_no_clock_goes_on_by_its_own() -> None:
    clock = ReplicatedClock()
    clock.applied(Moment(NOON, NOON + HOUR), at(0.0))
    clock.lead(voters(3), Ballot(1, 1))
    assert clock.moment(voters(3), NOON, at(11.0)) == Moment(NOON + 11 * S, NOON + HOUR + 11 * S)


def test_time_goes_on_over_a_sleep_of_the_machine() -> None:
    clock = led(ReplicatedClock(), [NOON], Instant(1.0, NOON))
    clock.moment(voters(1), 0, Instant(1.0, NOON))
    awake = Instant(2.0, NOON + HOUR, HOUR - S)
    clock.read(VOTERS[0], awake.wall, awake)
    assert clock.moment(voters(1), NOON, awake) == Moment(NOON + HOUR, NOON + HOUR)


def test_time_goes_on_from_what_an_earlier_leader_proposed_last() -> None:
    clock = led(ReplicatedClock(), [NOON] * 3, at(0.0))
    clock.moment(voters(3), 0, at(0.5))
    assert clock.moment(voters(3), NOON + YEAR, at(1.0)).time == NOON + YEAR
    assert clock.moment(voters(3), NOON + YEAR, at(2.0)) == Moment(NOON + YEAR + S, NOON + 2 * S)


def test_log_that_gets_a_calendar_goes_on_from_its_latest_stamp() -> None:
    clock = led(ReplicatedClock(), [NOON] * 3, at(0.0))
    stuck = NOON + YEAR  # without calendar time, stamps stall until the clocks catch up
    assert clock.stamp(voters(3), stuck, at(3600.0)) == NOON + HOUR
    after = clock.moment(voters(3), stuck, at(3601.0))
    assert after == Moment(stuck + S, NOON + HOUR + S)


def test_leaders_that_recover_the_same_batch_choose_different_timestamps() -> None:
    times = {NOON}
    for ballot in (Ballot(2, 1), Ballot(2, 2), Ballot(3, 1)):
        clock = ReplicatedClock()
        clock.lead(voters(3), ballot)
        clock.recovered(Value(NOON, b"", None, NOON), 0, at(5.0))
        times.add(clock.moment(voters(3), 0, at(5.0)).time)
    assert len(times) == 4


def test_first_batch_of_a_cluster_sets_the_time_even_if_its_predecessor_was_lost() -> None:
    assert Moment(0, 0).after(Value(NOON, b"", None, NOON, NOON - S)) == Moment(NOON, NOON)


def test_calendar_includes_an_outage_before_a_majority_of_the_clocks_is_read() -> None:
    clock = ReplicatedClock()
    clock.applied(Moment(NOON, NOON), at(0.0))
    clock.read(VOTERS[0], NOON + HOUR, at(0.0))
    clock.lead(voters(2), Ballot(2, 1))
    assert clock.moment(voters(2), NOON, at(1.0)) == (NOON + S, NOON + HOUR + S)
