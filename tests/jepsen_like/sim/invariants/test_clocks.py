"""The checker of the replicated clock, on scripted timestamps."""

from __future__ import annotations

import pytest

from jepsen_like.sim.invariants.clocks import ClockChecker
from jepsen_like.sim.invariants.violation import Violation
from jepsen_like.sim.nodes.clock import EPOCH_US, Clock
from paxos.core.config import Configuration
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.value import Value
from paxos.core.ids import Voter

S = 1_000_000
YEAR = 365 * 24 * 3600 * S


class ScriptedClocks:
    """Nodes with correct clocks and scripted timestamps."""

    def __init__(self, nodes: int = 3) -> None:
        self.clocks = {node: Clock(1.0, 0.0) for node in range(1, nodes + 1)}
        self.voting = Configuration(1, Quorums.majority([Voter(node, 1) for node in self.clocks]))
        self.checker = ClockChecker()
        for node, clock in self.clocks.items():
            self.checker.add(node, clock, 1.0)

    def stamp(
        self,
        at_s: float,
        time: int,
        calendar: int | None = None,
        node: int = 1,
        *,
        is_slot_taken: bool = False,
    ) -> None:
        self.clocks[node].read(at_s)
        shown = EPOCH_US + int(at_s * S) if calendar is None else calendar
        self.checker.on_proposal(
            Ballot(node, node),
            Value(time, b"x", None, shown),
            self.voting,
            True,
            is_slot_taken=is_slot_taken,
        )


def test_checker_accepts_timestamps_that_track_real_time() -> None:
    stage = ScriptedClocks()
    for second in range(20):
        stage.stamp(second, second * S)
    stage.stamp(21, 21 * S - 1000, node=2)


@pytest.mark.parametrize("time", [10 * S, 10 * S + YEAR])
def test_checker_detects_a_clock_stall_or_jump_under_one_leader(time: int) -> None:
    stage = ScriptedClocks()
    stage.stamp(10, 10 * S)
    with pytest.raises(Violation, match=r"I17.*the leader's clock by 1000000 us"):
        stage.stamp(11, time)


def test_replicated_clock_may_resume_from_an_earlier_leaders_timestamp() -> None:
    stage = ScriptedClocks()
    stage.stamp(1, 9 * S, node=2)
    stage.stamp(2, 2 * S)
    stage.stamp(3, 9 * S)


def test_batch_recovered_from_a_late_promise_resets_the_time_baseline() -> None:
    stage = ScriptedClocks()
    stage.stamp(1, S)
    stage.checker.on_recovered(Ballot(1, 1))
    stage.stamp(2, S + 2)


def test_replicated_clock_must_not_outrun_the_leaders_clock_after_catching_up() -> None:
    stage = ScriptedClocks()
    stage.stamp(1, 9 * S, node=2)
    stage.stamp(2, 2 * S)
    stage.stamp(3, 10 * S)

    stage = ScriptedClocks()
    stage.stamp(1, 9 * S, node=2)
    stage.stamp(2, 2 * S)
    with pytest.raises(Violation, match=r"I17.*the leader's clock by 1000000 us"):
        stage.stamp(3, 10 * S + 1000)


def test_checker_detects_a_replicated_clock_that_lags_after_failover() -> None:
    stage = ScriptedClocks()
    stage.stamp(10, 10 * S)
    with pytest.raises(Violation, match=r"I17.*drifted by -8000000 us"):
        stage.stamp(20, 12 * S, node=2)


def test_deposed_leader_may_lag_in_a_chosen_slot_but_excuses_no_other_leader() -> None:
    stage = ScriptedClocks()
    stage.stamp(10, 10 * S, node=2)
    stage.stamp(20, 12 * S, is_slot_taken=True)
    with pytest.raises(Violation, match=r"I17.*drifted by -8000000 us"):
        stage.stamp(21, 13 * S, node=3)


def test_checker_detects_a_replicated_clock_that_jumps_ahead_after_failover() -> None:
    stage = ScriptedClocks()
    stage.stamp(1, 1 * S, node=3)
    stage.stamp(10, 10 * S)
    with pytest.raises(Violation, match=r"I17.*drifted by 8000000 us"):
        stage.stamp(20, 28 * S, node=2)


def test_replicated_clock_may_jump_only_to_a_previously_proposed_timestamp() -> None:
    stage = ScriptedClocks()
    stage.stamp(1, 1 * S + YEAR, EPOCH_US + YEAR, node=3)  # nobody hears of it for a while
    stage.stamp(10, 10 * S)
    stage.stamp(11, 1 * S + YEAR)
    with pytest.raises(Violation, match=r"I17.*drifted by"):
        stage.stamp(20, 28 * S + YEAR, node=2)


def test_calendar_time_must_be_correct_only_after_a_grace_period() -> None:
    stage = ScriptedClocks()
    for clock in stage.clocks.values():
        clock.set_wall_clock_error(0, 10.0)
    stage.stamp(15, 15 * S, EPOCH_US + YEAR)
    with pytest.raises(Violation, match=r"I17.*enough clocks are correct"):
        stage.stamp(17, 17 * S, EPOCH_US + YEAR)


@pytest.mark.parametrize(("nodes", "wrong"), [(3, 1), (5, 2)])
def test_calendar_time_is_not_checked_if_too_many_clocks_are_wrong(nodes: int, wrong: int) -> None:
    stage = ScriptedClocks(nodes)
    for node in range(2, 2 + wrong):
        stage.clocks[node].set_wall_clock_error(-YEAR, 0.0)
    stage.stamp(17, 17 * S, EPOCH_US - YEAR)


def test_checker_detects_calendar_time_that_follows_one_wrong_clock_of_five() -> None:
    stage = ScriptedClocks(5)
    stage.clocks[2].set_wall_clock_error(-YEAR, 0.0)
    with pytest.raises(Violation, match=r"I17.*enough clocks are correct"):
        stage.stamp(17, 17 * S, EPOCH_US - YEAR)


def test_clock_lag_after_failover_is_bounded_by_the_delay_of_the_last_batch() -> None:
    def resume_at(time: int) -> None:
        stage = ScriptedClocks()
        stage.stamp(10, 10 * S)
        stage.checker.on_chosen(1, Value(10 * S, b"x", None, EPOCH_US + 10 * S), stage.voting)
        stage.clocks[2].read(30)
        stage.checker.on_learn(2)
        stage.stamp(40, time, node=2)

    resume_at(20 * S)
    with pytest.raises(Violation, match=r"I17.*drifted by"):
        resume_at(11 * S)


def test_checker_detects_chosen_timestamp_that_outruns_real_time() -> None:
    stage = ScriptedClocks()
    stage.stamp(1, 1 * S, 0)
    stage.stamp(2, 3 * S, 0, node=2)
    stage.checker.on_chosen(1, Value(1 * S, b"x", None, 0), stage.voting)
    with pytest.raises(Violation, match=r"I17.*at most 1000000 us have passed"):
        stage.checker.on_chosen(2, Value(3 * S, b"x", None, 0), stage.voting)
