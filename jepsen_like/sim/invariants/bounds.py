"""Invariant 16: every buffer and table on a node stays within its configured limit.

Sizes are checked after each event that can increase them, and at every deadline. Pending reads and
watches are counted independently, from observed requests and responses.
"""

from __future__ import annotations

from jepsen_like.sim.invariants.facts import NodeFacts
from jepsen_like.sim.invariants.ledger import Ledger
from jepsen_like.sim.invariants.requests import session_that_came_back
from jepsen_like.sim.invariants.violation import require
from paxos.core.limits import Limits
from paxos.core.replica import Replica


class Bounds:
    """Checks resource usage against the configured limits.

    Args:
        limits: The configured limits.
        alpha: Maximum number of slots in flight.
        ledger: The chosen values.
    """

    def __init__(self, limits: Limits, alpha: int, ledger: Ledger) -> None:
        self._limits = limits
        self._ledger = ledger
        self._alpha = alpha

    def everything(self, facts: NodeFacts, replica: Replica) -> None:
        """Check all limits."""
        self.submissions(facts, replica)
        self.slots(facts, replica)
        self.waiting(facts, replica)

    def submissions(self, facts: NodeFacts, replica: Replica) -> None:
        """Check the size of pending submissions and the number of sessions."""
        # A single oversized submission is accepted if the queue is empty.
        held = replica.proposer.pending_bytes
        bound = max(self._limits.pending_bytes_max, facts.submission_bytes)
        within(facts, "bytes of pending submissions", held, bound)
        sessions, most = replica.executor.sessions, self._limits.sessions_max
        if sessions > most:
            why = session_that_came_back(self._ledger.chosen, most) or "none was evicted"
            text = "{} holds {} sessions, and at most {} are allowed: {}"
            require(False, 16, text, facts.voter, sessions, most, why)

    def slots(self, facts: NodeFacts, replica: Replica) -> None:
        """Check the number of proposed but undecided slots."""
        within(facts, "slots in flight", len(replica.proposer.in_flight), self._alpha)
        within(facts, "slots with vote tallies", len(replica.learner.votes), self._alpha)

    def waiting(self, facts: NodeFacts, _: Replica) -> None:
        """Check the pending reads and watches of each client connection."""
        for reads in facts.reads.values():
            within(facts, "pending reads of one client", len(reads), self._limits.reads_max)
        for watches in facts.watches.values():
            within(facts, "pending watches of one client", len(watches), self._limits.watches_max)


def within(facts: NodeFacts, what: str, count: int, bound: int) -> None:
    """Raise a violation of invariant 16 if ``count`` exceeds ``bound``."""
    if count > bound:
        text = "{} holds {} {}, and at most {} are allowed"
        require(False, 16, text, facts.voter, count, what, bound)
