"""Invariant 17: the replicated clock tracks elapsed time, and calendar time converges.

Calendar time is the cluster's estimate of wall clock time. Each timestamp is checked when a leader
creates it. It is compared with the nodes' clocks and with simulation time, which nodes cannot read.
"""

from __future__ import annotations

from jepsen_like.sim.clock import EPOCH_US, Clock
from jepsen_like.sim.invariants.violation import require
from paxos.core.ballot import Ballot
from paxos.core.config import FEATURE_CHAINED_TIME, Configuration
from paxos.core.ids import NodeId, Slot
from paxos.core.replicated_clock import CORRECTION_MIN, FIRST_STEP_MAX, Moment
from paxos.core.value import Value

ROUNDING_US = 100
"""Tolerance for rounding in conversions between node clocks and simulation time."""

SETTLED_TIMEOUTS = 6
"""Election timeouts allowed for a leader to reread a majority of the clocks or step down."""

READING_TIMEOUTS = 2
"""Maximum age of a peer's clock reading on arrival, in election timeouts."""


class Clocks:
    """Checks proposed timestamps against the nodes' clocks.

    Attributes:
        times: The replicated time of each chosen batch.
    """

    def __init__(self) -> None:
        self.times: dict[Slot, int] = {}
        self._moment = Moment(0, 0)  # of the last chosen batch
        # When each timestamp was created, and the latest such time in the chosen log, both in
        # microseconds on the fastest clock.
        self._created: dict[tuple[int | None, int | None], int] = {}
        self._log_created = 0
        self._learned: dict[NodeId, float] = {}  # in simulation time
        self._rate_max = 1.0
        self._clocks: dict[NodeId, Clock] = {}
        self._timeout_s = 0.0
        self._highest = 0  # highest timestamp so far
        # last timestamp, and the leader's elapsed time
        self._last: dict[Ballot, tuple[int, int]] = {}
        # These describe the current period in which the clocks are correct: when it started, how
        # far the replicated clock was ahead of real time at its start, and the ballots that have
        # led during it.
        self._right_from = 0.0
        self._lead: int | None = None
        self._led: set[Ballot] = set()
        # The furthest that any timestamp was ahead of real time: so far, and before this period.
        self._lead_max: int | None = None
        self._misled = 0

    def add(self, node: NodeId, clock: Clock, timeout_s: float) -> None:
        """Register a node's clock."""
        self._clocks[node] = clock
        self._rate_max = max(self._rate_max, clock.rate)
        self._timeout_s = timeout_s

    def of(self, node: NodeId) -> Clock:
        """Return a node's clock."""
        return self._clocks[node]

    def fastest_s(self, now: float) -> float:
        """Read an imaginary clock that no node's monotonic clock ever outruns."""
        clocks = self._clocks.values()
        return now * self._rate_max + sum(clock.leaped_s for clock in clocks)

    def learned(self, node: NodeId) -> None:
        """Record that a node started or saw a batch. As leader, it counts time only from here."""
        if (clock := self._clocks.get(node)) is not None:
            self._learned[node] = clock.shown_at

    def chosen(self, slot: Slot, value: Value, voting: Configuration) -> None:
        """Check that the next batch in the log adds no more time than has really passed."""
        before, self._moment = self._moment.time, self._moment.after(value)
        self.times[slot] = self._moment.time
        created = self._created.get((value.stamp, value.calendar))
        if created is None:
            return
        gained, passed = self._moment.time - before, max(0, created - self._log_created)
        self._log_created = max(self._log_created, created)
        if before and voting.feature >= FEATURE_CHAINED_TIME:
            text = "slot {}: replicated time advanced by {} us, but at most {} us have passed"
            require(gained <= passed + FIRST_STEP_MAX, 17, text, slot, gained, passed)

    def proposed(self, ballot: Ballot, value: Value, voting: Configuration, is_new: bool) -> None:
        """Check a proposed value. ``is_new`` is whether its proposer has just created it."""
        if not is_new or value.is_noop:
            self.learned(ballot.node)
        if value.stamp is None or value.calendar is None:
            return
        clock = self._clocks.get(ballot.node)
        if is_new and clock is not None:
            self._created[value.stamp, value.calendar] = int(self.fastest_s(clock.shown_at) * 1e6)
            lead = value.stamp - int(clock.shown_at * 1e6)
            self._lead_max = lead if self._lead_max is None else max(self._lead_max, lead)
            self._rises_by_one_clock(ballot, value.stamp, clock.shown.elapsed)
            self._shows_the_truth(ballot, value.stamp, value.calendar, clock.shown_at, voting)
        else:
            self.recovered(ballot)
        self._highest = max(self._highest, value.stamp)

    def recovered(self, ballot: Ballot) -> None:
        """Record that a promise reported a batch, from which the leader then measures again."""
        self._last.pop(ballot, None)
        self._led.discard(ballot)

    def _rises_by_one_clock(self, ballot: Ballot, stamp: int, elapsed: int) -> None:
        """Check that timestamps within a ballot follow elapsed time despite wall clock changes."""
        before, self._last[ballot] = self._last.get(ballot), (stamp, elapsed)
        if before is None:
            return
        gained, own = stamp - before[0], elapsed - before[1]
        text = "ballot {}: replicated time advanced by {} us, the leader's clock by {} us"
        require(gained >= own - ROUNDING_US, 17, text, ballot, gained, own)
        # A leader may have to catch up with an earlier leader's timestamp. It can do so when it
        # checks its timers between two proposals, and its clock then advances from there.
        fair = stamp <= max(before[0], self._highest) + own + ROUNDING_US
        require(fair, 17, text, ballot, gained, own)

    def _shows_the_truth(
        self, ballot: Ballot, stamp: int, calendar: int, now: float, voting: Configuration
    ) -> None:
        """Check the timestamp and calendar time once enough clocks are correct and stable.

        A leader uses the lower median of the clocks that it sampled, and may have sampled only a
        majority. The check therefore applies only if the lower median of every majority is a
        correct clock. This tolerates one wrong clock among five voters, but none among three.
        """
        touched = max(clock.touched_at for clock in self._clocks.values())
        right_from = touched + SETTLED_TIMEOUTS * self._timeout_s
        if right_from != self._right_from:
            self._right_from, self._lead = right_from, None
            self._led.clear()
        voters = voting.voters
        right = [v for v in voters if v.node in self._clocks and self._clocks[v.node].is_right]
        steady = all(clock.is_steady for clock in self._clocks.values())
        heard = voting.quorums.is_phase2(frozenset(voters[: len(voters) // 2]))
        wrong_max = len(voters) // 4  # too few to be the lower median of any majority
        if now < right_from or not steady or heard or len(voters) - len(right) > wrong_max:
            return
        late = int(READING_TIMEOUTS * self._timeout_s * 1e6)
        wrong = calendar - EPOCH_US - int(now * 1e6)
        text = "ballot {}: the calendar is wrong by {} us although enough clocks are correct"
        require(abs(wrong) <= CORRECTION_MIN + late, 17, text, ballot, wrong)
        lead = stamp - int(now * 1e6)
        if self._lead is None:
            assert self._lead_max is not None
            self._lead, self._misled = lead, self._lead_max
        if ballot not in self._led and ballot.node in self._learned:
            # A new leader cannot count the time before it saw the last batch.
            self._lead = min(self._lead, self._moment.time - int(self._learned[ballot.node] * 1e6))
        self._led.add(ballot)
        text = "ballot {}: replicated time has drifted by {} us since {} s, across {} leaders"
        drift = lead - self._lead
        # A leader misled by wrong clocks may have created timestamps ahead of real time. Its values
        # can be decided at any later time, and the replicated clock never goes back, so the clock
        # may jump ahead by the same amount.
        slack = late * len(self._led)
        fair = self._lead - slack <= lead <= self._misled + slack
        require(fair, 17, text, ballot, drift, self._right_from, len(self._led))
