"""Invariant 17: replicated time measures real time, and the calendar comes back to the truth.

It looks at each stamp when a leader makes it, and compares it with the clocks themselves: those
that are shown to the nodes, and the simulation's own time, which no node sees.
"""

from __future__ import annotations

from jepsen_like.sim.clock import EPOCH_US, Clock
from jepsen_like.sim.invariants.violation import require
from paxos.core.ballot import Ballot
from paxos.core.config import Configuration
from paxos.core.ids import NodeId
from paxos.core.replicated_clock import CORRECTION_MIN
from paxos.core.value import Value

ROUNDING_US = 100
"""What conversions between a node's clocks and the simulation's time may lose."""

SETTLED_TIMEOUTS = 6
"""After so many election timeouts a leader has read a majority's clocks anew, or leads no more."""

READING_TIMEOUTS = 2
"""A reading of another's clock may be so many election timeouts old when it comes."""


class Clocks:
    """The clocks of a run, and the stamps that are made by them."""

    def __init__(self) -> None:
        self._clocks: dict[NodeId, Clock] = {}
        self._timeout_s = 0.0
        self._highest = 0  # of all stamps
        self._last: dict[Ballot, tuple[int, int]] = {}  # stamp, and its maker's elapsed time
        # Since all clocks are right: from when on, by how much replicated time led real time then,
        # and who has led.
        self._right_from = 0.0
        self._lead: int | None = None
        self._led: set[Ballot] = set()
        # The most by which any stamp led real time: so far, and before all clocks were right.
        self._lead_max: int | None = None
        self._misled = 0

    def add(self, node: NodeId, clock: Clock, timeout_s: float) -> None:
        """Watch a node's clock from now on."""
        self._clocks[node] = clock
        self._timeout_s = timeout_s

    def of(self, node: NodeId) -> Clock:
        """Return a node's clock."""
        return self._clocks[node]

    def proposed(self, ballot: Ballot, value: Value, voting: Configuration, is_new: bool) -> None:
        """A value is proposed in a slot, for the first time in the whole run or not."""
        if value.stamp is None or value.calendar is None:
            return
        clock = self._clocks.get(ballot.node)
        if is_new and clock is not None:
            lead = value.stamp - int(clock.shown_at * 1e6)
            self._lead_max = lead if self._lead_max is None else max(self._lead_max, lead)
            self._rises_by_one_clock(ballot, value.stamp, clock.shown.elapsed)
            self._shows_the_truth(ballot, value.stamp, value.calendar, clock.shown_at, voting)
        self._highest = max(self._highest, value.stamp)

    def _rises_by_one_clock(self, ballot: Ballot, stamp: int, elapsed: int) -> None:
        """While one node leads, nothing that is done to anybody's time of day moves its stamps."""
        before, self._last[ballot] = self._last.get(ballot), (stamp, elapsed)
        if before is None:
            return
        gained, own = stamp - before[0], elapsed - before[1]
        text = "{}: replicated time rose by {} us while its leader's clock measured {} us"
        require(gained >= own - ROUNDING_US, 17, text, ballot, gained, own)
        # It may have to go on from what an earlier leader proposed.
        fair = gained <= own + ROUNDING_US or stamp <= self._highest
        require(fair, 17, text, ballot, gained, own)

    def _shows_the_truth(
        self, ballot: Ballot, stamp: int, calendar: int, now: float, voting: Configuration
    ) -> None:
        """Once enough clocks are right, and none is touched, both parts are.

        A leader may have read no more clocks than those of a majority, whichever it is. The lower
        median of so few must be right: one wrong clock of three is too many, one of five is not.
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
        wrong_max = len(voters) // 4  # below the lower median of a majority
        if now < right_from or not steady or heard or len(voters) - len(right) > wrong_max:
            return
        late = int(READING_TIMEOUTS * self._timeout_s * 1e6)
        wrong = calendar - EPOCH_US - int(now * 1e6)
        text = "{}: the calendar is wrong by {} us though enough clocks are right"
        require(abs(wrong) <= CORRECTION_MIN + late, 17, text, ballot, wrong)
        lead = stamp - int(now * 1e6)
        if self._lead is None:
            assert self._lead_max is not None
            self._lead, self._misled = lead, self._lead_max
        self._led.add(ballot)
        text = "{}: replicated time is off by {} us since {} s, after {} leaders"
        drift = lead - self._lead
        # A leader whom wrong clocks misled may have run ahead. What it stamped can be decided any
        # time later, and time never goes back: so it may leap that far, and no further.
        slack = late * len(self._led)
        fair = self._lead - slack <= lead <= self._misled + slack
        require(fair, 17, text, ballot, drift, self._right_from, len(self._led))
