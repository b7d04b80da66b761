"""Thrifty replication: Accepts go at once to a phase-2 quorum, and in batches to the other voters.

A voter outside the quorum then handles many slots with one wake-up and one fsync, and the leader
reads its votes together. This module only delays messages, as the network may, so it cannot affect
safety. These rules keep the delay from costing latency:

- The quorum is the set of voters that decided the latest slot.
- Nothing is deferred while a follower subscribes to votes for its own clients, which are waiting.
- If followers subscribe only in order to confirm results, the quorum does that too. The leader's
  votes are deferred with their Accepts, and omitted once the batch announces their decision. If a
  confirmation takes ``HEDGE_DELAY_S``, everything is sent, and nothing is deferred for a heartbeat
  interval.
- Such a follower is not deferred while it has readers. Its barrier requests show that, so it also
  sends them for watches and session reads, which need no barrier.
- Accepts are deferred only while slots are decided within ``HEDGE_DELAY_S``. When a slot takes
  longer, the deferred Accepts are sent. With a distant quorum or slow disks, nothing is deferred.
- Under load, a batch leaves together with a new Accept, so a faster voter can join the quorum.
- Deferred Accepts leave before any later heartbeat or response to the same voter, so that those
  never announce a slot that the voter was not sent.
"""

from __future__ import annotations

import math
from collections.abc import Sequence, Set
from typing import Protocol, cast

from paxos.core.consensus.agreement import Agreement
from paxos.core.effects import Send
from paxos.core.ids import NodeId, Slot, Voter
from paxos.core.limits import Timing
from paxos.core.messages import Accept, Accepted

HEDGE_DELAY_S = 0.003
"""How long the leader waits for the quorum's votes before it also asks the other voters."""

DEFERRED_ACCEPTS_MAX = 16
"""The most Accepts deferred for one voter. This bounds its lag even on a frozen test clock."""

CONFIRMED_BYTES_MAX = 512
"""During confirmation, a larger slot is not deferred: its commands cost more than its messages."""


class Confirmer(Protocol):
    """The leader's confirmation of results."""

    @property
    def released_through(self) -> Slot:
        """The last slot whose results wait for no other node."""

    def needs_only(self, voters: Set[Voter]) -> bool:
        """Whether these voters can confirm results, and no client waits for another one."""


class ThriftyRouter:
    """The Accepts that a leader has deferred. All times are in monotonic seconds.

    Args:
        agreement: Provides the ballot, the slots in flight and their votes.
        timing: No Accept is deferred for longer than ``notice_interval_s``, which is also how long
            a follower may have to wait for news of a decision.
        confirmer: Decides whether a follower that subscribes to votes may be deferred.

    Attributes:
        deadline: When ``expire`` must be called. Infinite if nothing is deferred.
        defers_votes: Whether ``defer_votes`` may keep a message.
        has_work: Whether ``expire`` may have a slot to time or Accepts to release.
    """

    def __init__(self, agreement: Agreement, timing: Timing, confirmer: Confirmer) -> None:
        self._agreement = agreement
        self._confirmer = confirmer
        self._pause_s = timing.heartbeat_interval_s
        self._paused_until = -math.inf  # after a late confirmation
        self._unconfirmed_slot: Slot = 0  # a decided slot whose confirmation is timed
        self._confirmation_deadline = math.inf
        self._deferred_votes: dict[NodeId, list[tuple[Slot, Send]]] = {}
        self._proposer = agreement.proposer
        self._votes = agreement.learner.votes  # of the slots in flight
        self._configurations = agreement.configurations
        self._accept_delay_max_s = timing.notice_interval_s
        self.deadline = math.inf
        self.has_work = self.defers_votes = False
        self._ballot = self._proposer.ballot  # the ballot of all the state below
        self._deferred_accepts: dict[NodeId, list[Send]] = {}
        self._send_deadline = math.inf  # when the oldest deferred Accept must be sent
        self._last_accept: Accept | None = None  # the Accept that was routed last
        # The nodes that get it at once; None for all.
        self._immediate_recipients: Set[NodeId] | None = None
        # Empty unless the last timed slot was fast.
        self._preferred_quorum: Set[Voter] = frozenset()
        # One slot in flight is timed: its number, when it is overdue, and the learner's set of its
        # votes. Once the slot is decided, that set is its quorum.
        self._sampled_slot: tuple[Slot, float, Set[Voter]] | None = None

    def route(self, send: Send, now: float) -> Sequence[Send]:
        """Return the messages to send now in place of ``send``, in order."""
        message = send.message
        if type(message) is Accept:
            self.has_work = True
            if message is not self._last_accept:
                self._last_accept = message
                self._immediate_recipients = self._choose_recipients(message, now)
            if self._immediate_recipients is not None and send.to not in self._immediate_recipients:
                self._defer(send, now)
                return ()
        if send.to not in self._deferred_accepts:
            return (send,)
        return (*self._pop_deferred_accepts(send.to), send)

    def defer_votes(self, sends: Sequence[Send]) -> list[Send]:
        """Of the messages that have become durable, return those to send now.

        A vote at another ballot is never kept, because another leader waits for it.
        """
        immediate = []
        for send in sends:
            vote = send.message
            if (
                send.to in self._deferred_accepts
                and type(vote) is Accepted
                and vote.ballot == self._ballot
            ):
                self._deferred_votes.setdefault(send.to, []).append((vote.slot, send))
            else:
                immediate.append(send)
        return immediate

    def expire(self, now: float) -> Sequence[Send]:
        """Return the deferred Accepts that are due. Call it in each iteration with work."""
        if self._sampled_slot is not None:
            self._update_preferred_quorum(self._sampled_slot, now)
        if self._deferred_accepts:
            if self._agreement.vote_subscribers:
                self._time_confirmation(self._confirmer.released_through, now)
            self._set_deadline()
        else:
            self.has_work = self._sampled_slot is not None
        if now < self.deadline:
            return ()
        return [
            send
            for node in list(self._deferred_accepts)
            for send in self._pop_deferred_accepts(node)
        ]

    def release(self, node: NodeId) -> list[Send]:
        """Remove and return a node's deferred Accepts, if any, for a message that is not routed."""
        return self._pop_deferred_accepts(node) if node in self._deferred_accepts else []

    def _choose_recipients(self, accept: Accept, now: float) -> Set[NodeId] | None:
        """Return the nodes that suffice for ``accept``, or None to send it to all voters."""
        if accept.ballot != self._ballot:
            self._ballot = accept.ballot
            self._preferred_quorum = frozenset()
            self._sampled_slot = None
            self._deferred_accepts.clear()
            self._deferred_votes.clear()
            self.deadline = self._send_deadline = self._confirmation_deadline = math.inf
        if self._sampled_slot is not None:
            self._update_preferred_quorum(self._sampled_slot, now)
        if self._sampled_slot is None and accept.slot in self._votes:
            self._sampled_slot = accept.slot, now + HEDGE_DELAY_S, self._votes[accept.slot]
        longest_backlog = max(map(len, self._deferred_accepts.values()), default=0)
        if longest_backlog >= DEFERRED_ACCEPTS_MAX or now + HEDGE_DELAY_S >= self._send_deadline:
            return None  # send the batch, and let all voters race for this slot
        quorums = self._configurations.at(accept.slot).quorums
        if not quorums.is_phase2(self._preferred_quorum):
            return None
        if self._agreement.vote_subscribers and (
            accept.value.size > CONFIRMED_BYTES_MAX
            or now < self._paused_until
            or not self._confirmer.needs_only(self._preferred_quorum)
        ):
            return None
        return {voter.node for voter in self._preferred_quorum}

    def _time_confirmation(self, released_through: Slot, now: float) -> None:
        """Time the latest decided slot, unless an earlier one still waits for its confirmation."""
        if self._confirmation_deadline == math.inf or self._unconfirmed_slot <= released_through:
            self._unconfirmed_slot = self._agreement.learner.decided_through
            is_waiting = self._unconfirmed_slot > released_through
            self._confirmation_deadline = now + HEDGE_DELAY_S if is_waiting else math.inf
        elif now >= self._confirmation_deadline:
            self._paused_until = now + self._pause_s

    def _update_preferred_quorum(
        self, sampled_slot: tuple[Slot, float, Set[Voter]], now: float
    ) -> None:
        """Update the quorum if the timed slot is decided or overdue."""
        slot, overdue_at, votes = sampled_slot
        if slot not in self._votes:
            self._sampled_slot, self._preferred_quorum = None, votes
        if now >= overdue_at:
            self._preferred_quorum = frozenset()

    def _defer(self, send: Send, now: float) -> None:
        if not self._deferred_accepts:
            self._send_deadline = now + self._accept_delay_max_s
            self.defers_votes = bool(self._agreement.vote_subscribers)
        self._deferred_accepts.setdefault(send.to, []).append(send)
        self._set_deadline()

    def _set_deadline(self) -> None:
        oldest = next(iter(self._proposer.in_flight.values()), None)
        hedge_at = math.inf if oldest is None else oldest.sent_at + HEDGE_DELAY_S
        self.deadline = min(self._send_deadline, hedge_at, self._confirmation_deadline)

    def _pop_deferred_accepts(self, node: NodeId) -> list[Send]:
        """Remove and return a node's deferred Accepts, and the votes that tell it something new."""
        sends = self._deferred_accepts.pop(node)
        if votes := self._deferred_votes.pop(node, None):
            announced_through = cast("Accept", sends[-1].message).decided_through
            sends += [vote for slot, vote in votes if slot > announced_through]
        if not self._deferred_accepts:
            self.defers_votes = False
            self.deadline = self._send_deadline = self._confirmation_deadline = math.inf
        # Nothing is sent at a ballot that has ended. The voter catches up from the next leader.
        return sends if self._proposer.leading and self._proposer.ballot == self._ballot else []
