"""Log catch-up: choosing the peer from which to request missing decided slots.

One peer is asked at a time. A poor choice causes delay but no data loss, because any peer sends
only decided values. Retries use no timer. They are triggered by messages that show that a peer is
alive and ahead of this node.
"""

from __future__ import annotations

from paxos.core.consensus.agreement import Agreement
from paxos.core.consensus.elector import Elector
from paxos.core.effects import Effect, Send
from paxos.core.ids import Instant, Slot, Voter
from paxos.core.messages import CatchUp

PEER_SWITCH_THRESHOLD = 3
"""Another peer may be asked after the current one sends this many messages but no values."""

PEER_RETRY_THRESHOLD = 2
"""The number of further messages after which the same peer is asked again.

They are counted after ``PEER_SWITCH_THRESHOLD``, so any other peer that is ahead is asked first.
That matters because the current peer may be a witness, which can know that slots are decided yet
have neither their values nor a snapshot.
"""


class CatchUpTracker:
    """One node's catch-up requests.

    Args:
        me: This node.
        agreement: Provides the decisions that this node knows.
        elector: Provides the leader and the reachable peers.
    """

    def __init__(self, me: Voter, agreement: Agreement, elector: Elector) -> None:
        self._me = me
        self._learner = agreement.learner
        self._acceptor = agreement.acceptor
        self._elector = elector
        self._source_peer: Voter | None = None
        self._messages_since_request = 0  # messages from that peer since the request

    def on_peer_progress(
        self,
        sender: Voter,
        through: Slot,
        now: Instant,
        out: list[Effect],
        *,
        precedes_watermark: bool = False,
    ) -> None:
        """Request missing slots from a peer that knows the decisions up to ``through``.

        Another follower is not asked if this node has accepted the next slot from the current
        leader, because the leader's watermark will decide it. Neither is the leader, if its message
        ``precedes_watermark``. A second copy of a large value would block a slow link for seconds.
        """
        if through <= self._learner.decided_through or sender == self._me:
            if sender == self._source_peer:
                # This peer has nothing more, so allow another.
                self._messages_since_request = PEER_SWITCH_THRESHOLD
            return
        leader = self._elector.leader(now)
        entry = self._acceptor.entry_at(self._learner.decided_through + 1)
        expects_watermark = precedes_watermark or leader.node != sender.node
        if entry is not None and entry.ballot == leader and expects_watermark:
            return
        if leader.node != sender.node and self._elector.is_receiving_from_leader(now):
            return  # the slot is probably among that data
        threshold = PEER_SWITCH_THRESHOLD
        if sender == self._source_peer:
            self._messages_since_request += 1
            threshold += PEER_RETRY_THRESHOLD
        elif self._source_peer not in self._elector.detector.alive(now.monotonic):
            self._messages_since_request = PEER_SWITCH_THRESHOLD
        if self._messages_since_request >= threshold:
            self.request_values(sender, out)

    def on_accept(self, sender: Voter, through: Slot, out: list[Effect]) -> None:
        """Request missing slots after an Accept shows that its sender is ahead.

        Unlike ``on_peer_progress``, this never retries a request, because Accept messages are too
        frequent.
        """
        if self._source_peer is None and through > self._learner.decided_through:
            self.request_values(sender, out)

    def request_values(self, peer: Voter, out: list[Effect]) -> None:
        """Request the decided values above this node's decided prefix."""
        self._source_peer, self._messages_since_request = peer, 0
        out.append(Send(peer.node, CatchUp(self._learner.decided_through)))

    def on_response(self) -> None:
        """Record that values arrived, so that any peer may be asked for more."""
        self._source_peer = None

    def on_disconnected(self, peer: Voter) -> None:
        """Abandon the outstanding request if it was sent to the disconnected peer."""
        if peer == self._source_peer:
            self._source_peer = None
