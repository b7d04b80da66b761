"""The rule that a message is sent again on a live connection only if it was lost.

A timeout cannot tell a lost message from one that is still queued on a slow link, where a second
copy would only add to the delay. But a connection keeps its order. If the peer has responded to a
later heartbeat, and not to the message, then the message was dropped, for example by a full send
buffer or a full disk. This module only withholds duplicates, so it cannot affect safety.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace

from paxos.core.consensus.agreement import Agreement
from paxos.core.consensus.elector import Elector
from paxos.core.effects import Effect, Persist, Send
from paxos.core.ids import Instant, NodeId, Slot
from paxos.core.limits import Timing
from paxos.core.messages import Accept, Decided

LARGE_VALUE_BYTES = 16 * 1024
"""A second copy of anything larger is expensive on a slow link."""

LARGE_VALUE_PROOFS = 3
"""How many resend intervals a large value waits for its vote after it has provably arrived.

A vote waits for an fsync, so the response to a later heartbeat can overtake it.
"""

CATCH_UP_TIMEOUT_FACTOR = 60
"""A peer that gets no heartbeats may fetch the same values again after this many timeouts."""

_PREPARE: Slot = 0


@dataclass(slots=True)
class _Suspicion:
    """An overdue request. A response to a heartbeat sent after ``since`` is one more proof."""

    since: float
    proofs: int = 0


class RetransmissionFilter:
    """Withholds the duplicates of one node's requests and catch-up responses.

    Args:
        me: This node, whose messages to itself cross no link.
        agreement: Knows which requests are overdue.
        elector: Knows which heartbeats each peer has responded to.
        timing: Timeouts and intervals.
    """

    def __init__(self, me: NodeId, agreement: Agreement, elector: Elector, timing: Timing) -> None:
        self._me = me
        self._agreement = agreement
        self._elector = elector
        self._timing = timing
        self._ballot = agreement.proposer.ballot  # of the suspicions
        self._suspicions: dict[tuple[NodeId, Slot], _Suspicion] = {}
        self._catch_ups: dict[NodeId, tuple[Slot, float]] = {}  # the first slot, and the send time

    def resend(self, now: Instant) -> Iterator[Effect]:
        """Yield the overdue requests that were lost."""
        proposer = self._agreement.proposer
        if self._suspicions:
            self._suspicions = {
                (node, slot): each
                for (node, slot), each in self._suspicions.items()
                if proposer.ballot == self._ballot
                and (slot == _PREPARE or slot in proposer.in_flight)
            }
        self._ballot = proposer.ballot
        for effect in self._agreement.resend(now):
            if isinstance(effect, Persist):
                sends = tuple(send for send in effect.then if self._is_lost(send, now))
                if sends:
                    yield replace(effect, then=sends)
            elif isinstance(effect, Send) and self._is_lost(effect, now):
                yield effect

    def _is_lost(self, send: Send, now: Instant) -> bool:
        if send.to == self._me:
            return True
        slot, proofs_needed = _PREPARE, 1
        if isinstance(send.message, Accept):
            slot = send.message.slot
            if send.message.value.size > LARGE_VALUE_BYTES:
                proofs_needed = LARGE_VALUE_PROOFS
        # The request is a whole interval old. The first half of that is left for the fsync.
        first = _Suspicion(now.monotonic - self._timing.resend_interval_s / 2)
        suspicion = self._suspicions.setdefault((send.to, slot), first)
        if self._elector.has_responded_since(send.to, suspicion.since):
            suspicion.since, suspicion.proofs = now.monotonic, suspicion.proofs + 1
            return suspicion.proofs % proofs_needed == 0
        return False

    def may_send_values(self, peer: NodeId, m: Decided, now: Instant) -> bool:
        """Whether to send a catch-up response, or the same one is still on its way."""
        first, sent_at = self._catch_ups.get(peer, (0, 0.0))
        if (
            first == m.first
            and not self._elector.has_responded_since(peer, sent_at)
            and now.monotonic < sent_at + CATCH_UP_TIMEOUT_FACTOR * self._timing.election_timeout_s
        ):
            return False
        if sum(value.size for value in m.values) > LARGE_VALUE_BYTES:
            self._catch_ups[peer] = (m.first, now.monotonic)
        return True

    def on_connected(self, peer: NodeId) -> None:
        """Forget what was sent on the previous connection."""
        self._catch_ups.pop(peer, None)
        self._suspicions = {key: each for key, each in self._suspicions.items() if key[0] != peer}
