"""Late learning: a follower that nobody waits for learns and applies several slots in one pass.

One pass over many small slots costs far less than a pass for each. So the follower votes on each
Accept at once, but postpones its watermark (commit index). Every other event, such as a heartbeat
or a read, first makes it catch up. To the protocol, the watermark only arrived later, so this
cannot affect safety; see ``learn_from_watermark`` in ``spec/multipaxos.ivy``.

A voter outside the thrifty quorum gets its Accepts in batches, in which the last one announces
that the others are decided. It makes all its votes durable, but sends only those that the leader
can still use. To the protocol, the others are lost.

A read would have to wait for that pass. So an embedded node, a node with a connected client, and
one with users' state machines learn at once.
"""

from __future__ import annotations

from collections.abc import Sequence

from paxos.core.consensus.agreement import Agreement
from paxos.core.consensus.ballot import BALLOT_ZERO
from paxos.core.consensus.proposer import Phase
from paxos.core.effects import Send
from paxos.core.ids import NodeId, Voter
from paxos.core.messages import Accept, Accepted

POSTPONED_SLOTS_MAX = 16
"""The most slots that are learned in one pass."""

POSTPONED_BYTES_MAX = 16 * 1024
"""The same for their commands. A longer pass would delay the vote for the next slot."""


class LateLearning:
    """The latest watermark that one node has received in an Accept.

    Args:
        me: This node.
        agreement: Knows what is decided, and who waits for votes.
        confirms_results: Whether the leader may wait for this node's results. Then nothing is
            postponed.

    Attributes:
        is_enabled: Set by the host while no client or program can read this node's state, because
            a read would have to wait for the pass.
        postponed: The Accept whose watermark is not yet learned, and its sender.
    """

    def __init__(self, me: NodeId, agreement: Agreement, confirms_results: bool) -> None:
        self._me = me
        self._agreement = agreement
        self._learner = agreement.learner
        self._proposer = agreement.proposer
        self._confirms_results = confirms_results
        self.is_enabled = False
        self.postponed: tuple[Voter, Accept] | None = None
        self._postponed_bytes = 0
        self._ballot, self._watermark = BALLOT_ZERO, 0  # of the latest Accept

    def postpone(self, sender: Voter, m: Accept) -> bool:
        """Record an Accept, and return whether its watermark is postponed."""
        is_same_ballot = m.ballot == self._ballot
        self._ballot, self._watermark = m.ballot, m.decided_through
        size = self._postponed_bytes + len(m.value.commands)
        if (
            self.is_enabled
            and is_same_ballot  # a watermark replaces only one of its own ballot
            and size <= POSTPONED_BYTES_MAX
            and m.decided_through - self._learner.decided_through < POSTPONED_SLOTS_MAX
            and not (self._confirms_results or self._agreement.vote_subscribers)
            and self._proposer.phase is Phase.IDLE
        ):
            self.postponed, self._postponed_bytes = (sender, m), size
            return True
        return False

    def clear(self) -> None:
        """Forget the postponed Accept, whose watermark the caller learns now or drops."""
        self.postponed, self._postponed_bytes = None, 0

    def drop_late_votes(self, sends: Sequence[Send]) -> Sequence[Send]:
        """Return ``sends`` without the votes for slots that their recipient has announced."""
        ballot, watermark = self._ballot, self._watermark
        if ballot.node == self._me:
            return sends  # a leader's own vote also says that its write has ended
        if self._agreement.vote_subscribers:
            return sends  # no Accept is deferred then, so few votes are late
        return [
            send
            for send in sends
            if type(vote := send.message) is not Accepted
            or vote.slot > watermark
            or vote.ballot != ballot
            or send.to != ballot.node
        ]
