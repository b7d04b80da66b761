"""Invariant 13, in part: leadership is stable once the cluster is healed.

A returning node must not depose a working leader, however high its ballot. The time limits for
elections and progress are checked in ``simulation``.
"""

from __future__ import annotations

from jepsen_like.sim.coverage import Marks
from jepsen_like.sim.invariants.ledger import Ledger
from jepsen_like.sim.invariants.quorums import PhaseOne
from jepsen_like.sim.invariants.violation import require
from paxos.core.ballot import Ballot

HEALED_LEADERS_MAX = 6
"""Maximum number of new leaders after healing, allowing for campaigns already in progress."""


class Leadership:
    """Tracks the ballots that have proposed a value, in order.

    Args:
        ledger: The chosen values.
        phase_one: The issued ballots.
        marks: The coverage counters.
    """

    def __init__(self, ledger: Ledger, phase_one: PhaseOne, marks: Marks) -> None:
        self.ballots: dict[Ballot, None] = {}
        self._ledger = ledger
        self._phase_one = phase_one
        self._marks = marks
        self._last: Ballot | None = None
        self._before: int | None = None  # number of leaders before healing

    def healed(self) -> None:
        """Start counting leaders, because all faults have ended."""
        self._before = len(self.ballots)

    def leads(self, ballot: Ballot) -> None:
        """Record the first Accept of a ballot."""
        self.ballots[ballot] = None
        last, self._last = self._last, ballot
        if last is not None:
            self._mark(last, ballot)
        if self._before is not None:
            led = len(self.ballots) - self._before
            text = "too many leader changes: ballot {} is leader number {} since all faults ended"
            require(led <= HEALED_LEADERS_MAX, 13, text, ballot, led)

    def _mark(self, last: Ballot, ballot: Ballot) -> None:
        if self._ledger.in_flight(last):
            self._marks.hit("leader replaced with accepts in flight")
        issuers = self._phase_one.issuers
        same_life = issuers.get(last) == issuers.get(ballot)
        if same_life and any(last < b < ballot and b.node != ballot.node for b in issuers):
            self._marks.hit("refused leader took its lead back")
