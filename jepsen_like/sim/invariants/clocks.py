"""Invariant 17: the replicated clock tracks elapsed time, and calendar time converges.

Calendar time is the cluster's estimate of wall clock time. Each timestamp is checked when a leader
creates it. It is compared with the nodes' clocks and with simulation time, which nodes cannot read.
"""

from __future__ import annotations

from jepsen_like.sim.invariants.violation import require
from jepsen_like.sim.nodes.clock import EPOCH_US, Clock
from paxos.core.config import Configuration
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.replicated_clock import CORRECTION_THRESHOLD_US, FIRST_STEP_MAX_US, Moment
from paxos.core.consensus.value import Value
from paxos.core.ids import NodeId, Slot

ROUNDING_TOLERANCE_US = 100
"""Tolerance for rounding in conversions between node clocks and simulation time."""

SETTLE_TIMEOUT_FACTOR = 6
"""Election timeouts allowed for a leader to reread a majority of the clocks or step down."""

CLOCK_SAMPLE_AGE_FACTOR = 2
"""Maximum age of a peer's clock reading on arrival, in election timeouts."""


class ClockChecker:
    """Checks proposed timestamps against the nodes' clocks.

    Attributes:
        times: The replicated time of each chosen batch.
    """

    def __init__(self) -> None:
        self.times: dict[Slot, int] = {}
        self._last_batch_time = Moment(0, 0)  # of the last chosen batch
        # When each timestamp was created, and the latest such time in the chosen log, both in
        # microseconds on the fastest clock.
        self._stamp_created_at_us: dict[tuple[int | None, int | None], int] = {}
        self._latest_created_at_us = 0
        self._last_batch_seen_at: dict[NodeId, float] = {}  # in simulation time
        self._clock_rate_max = 1.0
        self._clocks: dict[NodeId, Clock] = {}
        self._timeout_s = 0.0
        self._highest_timestamp = 0  # highest timestamp so far
        # last timestamp, and the leader's elapsed time
        self._last_stamp_by_ballot: dict[Ballot, tuple[int, int]] = {}
        # These describe the current period in which the clocks are correct: when it started, how
        # far the replicated clock was ahead of real time at its start, and the ballots that have
        # led during it.
        self._accurate_since = 0.0
        self._baseline_offset_us: int | None = None
        self._leader_ballots: set[Ballot] = set()
        # The furthest that any timestamp was ahead of real time: so far, and before this period.
        self._clock_offset_max_us: int | None = None
        self._prior_offset_max_us = 0

    def add(self, node: NodeId, clock: Clock, timeout_s: float) -> None:
        """Register a node's clock."""
        self._clocks[node] = clock
        self._clock_rate_max = max(self._clock_rate_max, clock.rate)
        self._timeout_s = timeout_s

    def get_clock(self, node: NodeId) -> Clock:
        """Return a node's clock."""
        return self._clocks[node]

    def fastest_clock_s(self, now: float) -> float:
        """Read an imaginary clock that no node's monotonic clock ever outruns."""
        clocks = self._clocks.values()
        return now * self._clock_rate_max + sum(clock.total_jump_s for clock in clocks)

    def on_learn(self, node: NodeId) -> None:
        """Record that a node started or saw a batch. As leader, it counts time only from here."""
        if (clock := self._clocks.get(node)) is not None:
            self._last_batch_seen_at[node] = clock.last_read_at

    def on_chosen(self, slot: Slot, value: Value, configuration: Configuration) -> None:
        """Check that the next batch in the log adds no more time than has really passed."""
        before = self._last_batch_time.time
        self._last_batch_time = self._last_batch_time.after(value)
        self.times[slot] = self._last_batch_time.time
        created = self._stamp_created_at_us.get((value.stamp, value.calendar))
        if created is None:
            return
        advance = self._last_batch_time.time - before
        real_elapsed_us = max(0, created - self._latest_created_at_us)
        self._latest_created_at_us = max(self._latest_created_at_us, created)
        if before:
            text = "slot {}: replicated time advanced by {} us, but at most {} us have passed"
            require(
                advance <= real_elapsed_us + FIRST_STEP_MAX_US,
                17,
                text,
                slot,
                advance,
                real_elapsed_us,
            )

    def on_proposal(
        self,
        ballot: Ballot,
        value: Value,
        configuration: Configuration,
        is_new_value: bool,
        *,
        is_slot_taken: bool,
    ) -> None:
        """Check a proposed value. ``is_new_value`` is whether its proposer has just created it.

        ``is_slot_taken`` is whether its slot is already chosen. A new value then comes from a
        deposed leader and never enters the log. It may lag, because that leader has missed batches.
        """
        if not is_new_value or value.is_noop:
            self.on_learn(ballot.node)
        if value.stamp is None or value.calendar is None:
            return
        clock = self._clocks.get(ballot.node)
        if is_new_value and clock is not None:
            self._stamp_created_at_us[value.stamp, value.calendar] = int(
                self.fastest_clock_s(clock.last_read_at) * 1e6
            )
            offset = value.stamp - int(clock.last_read_at * 1e6)
            self._clock_offset_max_us = (
                offset
                if self._clock_offset_max_us is None
                else max(self._clock_offset_max_us, offset)
            )
            self._check_rate(ballot, value.stamp, clock.last_reading.elapsed)
            is_accurate = self._check_calendar(
                ballot, value.calendar, clock.last_read_at, configuration
            )
            if is_accurate and not is_slot_taken:
                self._check_drift(ballot, offset)
        else:
            self.on_recovered(ballot)
        self._highest_timestamp = max(self._highest_timestamp, value.stamp)

    def on_recovered(self, ballot: Ballot) -> None:
        """Record that a promise reported a batch, from which the leader then measures again."""
        self._last_stamp_by_ballot.pop(ballot, None)
        self._leader_ballots.discard(ballot)

    def _check_rate(self, ballot: Ballot, stamp: int, elapsed: int) -> None:
        """Check that timestamps within a ballot follow elapsed time despite wall clock changes."""
        before = self._last_stamp_by_ballot.get(ballot)
        self._last_stamp_by_ballot[ballot] = (stamp, elapsed)
        if before is None:
            return
        advance, local = stamp - before[0], elapsed - before[1]
        text = "ballot {}: replicated time advanced by {} us, the leader's clock by {} us"
        require(advance >= local - ROUNDING_TOLERANCE_US, 17, text, ballot, advance, local)
        # A leader may have to catch up with an earlier leader's timestamp. It can do so when it
        # checks its timers between two proposals, and its clock then advances from there.
        is_valid = stamp <= max(before[0], self._highest_timestamp) + local + ROUNDING_TOLERANCE_US
        require(is_valid, 17, text, ballot, advance, local)

    @property
    def _tolerance_us(self) -> int:
        return int(CLOCK_SAMPLE_AGE_FACTOR * self._timeout_s * 1e6)

    def _check_calendar(
        self, ballot: Ballot, calendar: int, now: float, configuration: Configuration
    ) -> bool:
        """Check calendar time if enough clocks are correct and stable. Return whether they are.

        A leader uses the lower median of the clocks that it sampled, and may have sampled only a
        majority. The check therefore applies only if the lower median of every majority is a
        correct clock. This tolerates one wrong clock among five voters, but none among three.
        """
        adjusted_at = max(clock.adjusted_at for clock in self._clocks.values())
        accurate_since = adjusted_at + SETTLE_TIMEOUT_FACTOR * self._timeout_s
        if accurate_since != self._accurate_since:
            self._accurate_since, self._baseline_offset_us = accurate_since, None
            self._leader_ballots.clear()
        voters = configuration.voters
        accurate_voters = [
            v for v in voters if v.node in self._clocks and self._clocks[v.node].is_accurate
        ]
        is_drift_free = all(clock.is_drift_free for clock in self._clocks.values())
        is_minority_quorum = configuration.quorums.is_phase2(frozenset(voters[: len(voters) // 2]))
        skewed_clocks_max = len(voters) // 4  # too few to be the lower median of any majority
        if (
            now < accurate_since
            or not is_drift_free
            or is_minority_quorum
            or len(voters) - len(accurate_voters) > skewed_clocks_max
        ):
            return False
        error_us = calendar - EPOCH_US - int(now * 1e6)
        text = "ballot {}: the calendar is wrong by {} us although enough clocks are correct"
        is_valid = abs(error_us) <= CORRECTION_THRESHOLD_US + self._tolerance_us
        require(is_valid, 17, text, ballot, error_us)
        return True

    def _check_drift(self, ballot: Ballot, offset: int) -> None:
        """Check that a timestamp's offset from real time stays the same across leaders."""
        if self._baseline_offset_us is None:
            assert self._clock_offset_max_us is not None
            self._baseline_offset_us, self._prior_offset_max_us = offset, self._clock_offset_max_us
        if ballot not in self._leader_ballots and ballot.node in self._last_batch_seen_at:
            # A new leader cannot count the time before it saw the last batch.
            self._baseline_offset_us = min(
                self._baseline_offset_us,
                self._last_batch_time.time - int(self._last_batch_seen_at[ballot.node] * 1e6),
            )
        self._leader_ballots.add(ballot)
        text = "ballot {}: replicated time has drifted by {} us since {} s, across {} leaders"
        drift = offset - self._baseline_offset_us
        # A leader misled by wrong clocks may have created timestamps ahead of real time. Its values
        # can be decided at any later time, and the replicated clock never goes back, so the clock
        # may jump ahead by the same amount.
        drift_tolerance_us = self._tolerance_us * len(self._leader_ballots)
        is_valid = (
            self._baseline_offset_us - drift_tolerance_us
            <= offset
            <= self._prior_offset_max_us + drift_tolerance_us
        )
        require(is_valid, 17, text, ballot, drift, self._accurate_since, len(self._leader_ballots))
