"""Invariant 16: every buffer and table on a node stays within its configured limit.

Sizes are checked after each event that can increase them, and at every deadline. Pending reads and
watches are counted independently, from observed requests and responses.
"""

from __future__ import annotations

from jepsen_like.sim.invariants.facts import ObservedNodeState
from jepsen_like.sim.invariants.ledger import ConsensusLedger
from jepsen_like.sim.invariants.requests import find_evicted_session_use
from jepsen_like.sim.invariants.violation import require
from paxos.core.limits import Limits
from paxos.core.replica import Replica


class LimitChecker:
    """Checks resource usage against the configured limits.

    Args:
        limits: The configured limits.
        alpha: Maximum number of slots in flight.
        ledger: The chosen values.
    """

    def __init__(self, limits: Limits, alpha: int, ledger: ConsensusLedger) -> None:
        self._limits = limits
        self._consensus_ledger = ledger
        self._alpha = alpha

    def check_all(self, facts: ObservedNodeState, replica: Replica) -> None:
        """Check all limits."""
        self.check_submissions(facts, replica)
        self.check_slots(facts, replica)
        self.check_pending_reads(facts, replica)

    def check_submissions(self, facts: ObservedNodeState, replica: Replica) -> None:
        """Check the size of pending submissions and the number of sessions."""
        # A single oversized submission is accepted if the queue is empty.
        pending = replica.proposer.pending_bytes
        bound = max(self._limits.pending_bytes_max, facts.largest_submission_bytes)
        check_limit(facts, "bytes of pending submissions", pending, bound)
        sessions, limit = replica.executor.sessions, self._limits.sessions_max
        if sessions > limit:
            reason = (
                find_evicted_session_use(self._consensus_ledger.chosen, limit) or "none was evicted"
            )
            text = "{} holds {} sessions, and at most {} are allowed: {}"
            require(False, 16, text, facts.voter, sessions, limit, reason)

    def check_slots(self, facts: ObservedNodeState, replica: Replica) -> None:
        """Check the number of proposed but undecided slots."""
        check_limit(facts, "slots in flight", len(replica.proposer.in_flight), self._alpha)
        check_limit(facts, "slots with vote tallies", len(replica.learner.votes), self._alpha)

    def check_pending_reads(self, facts: ObservedNodeState, replica: Replica) -> None:
        """Check the pending reads and watches of each client connection.

        A read has ended once its response waits for confirmation. Those responses have a limit of
        their own, in bytes, which only the last one may cross.
        """
        held = [each for each in replica.gate.held if each.read is not None]
        sizes = sorted(each.size for each in held)
        bytes_max = self._limits.pending_bytes_max
        check_limit(facts, "bytes of unconfirmed read responses", sum(sizes[:-1]), bytes_max)
        # They are remembered, because a snapshot discards them and sends only a redirect.
        facts.held_reads.update((each.reply.client, each.read.number) for each in held if each.read)
        ended = (facts.canceled_reads, facts.held_reads)
        for client, reads in facts.reads.items():
            count = sum(all((client, number) not in each for each in ended) for number in reads)
            check_limit(facts, "pending reads of one client", count, self._limits.reads_max)
        for watches in facts.watches.values():
            check_limit(
                facts, "pending watches of one client", len(watches), self._limits.watches_max
            )


def check_limit(facts: ObservedNodeState, what: str, count: int, bound: int) -> None:
    """Raise a violation of invariant 16 if ``count`` exceeds ``bound``."""
    if count > bound:
        text = "{} holds {} {}, and at most {} are allowed"
        require(False, 16, text, facts.voter, count, what, bound)
