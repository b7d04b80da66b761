"""Bounded-staleness reads and linearizable follower reads.

The replica reads its clock and then sends the leader a numbered barrier request. That clock reading
is called a *note*. The response *to that number* names a slot. Once the replica has applied that
slot, its state reflects every write acknowledged before the note. The *age* (staleness) of the
state is thus at most the time since the latest such note (invariant 18).

A read that needs a fresher state waits for the next request to be sent. It cannot use a request in
flight, because the leader may have responded to that one before the read arrived. No requests are
sent while there are no such reads. Ages are measured with a clock that includes suspended time.
Linearizable reads (``max_age`` 0) do not depend on a clock.
"""

from __future__ import annotations

import math
from collections import deque
from dataclasses import dataclass

from paxos.core.ballot import Ballot
from paxos.core.effects import Send
from paxos.core.ids import ClientId, Instant, NodeId, Slot
from paxos.core.limits import DEFAULT_TIMING, Timing
from paxos.core.messages import BarrierRequest, FreshRead

BARRIER_REQUESTS_MAX = 16
"""The maximum number of unanswered barrier requests to track.

A request is retried with a new number after ``Timing.resend_interval_s``. If a round trip takes
longer than that, the response to an earlier request is still used.
"""

NOTES_MAX = 16
"""The maximum number of barrier responses kept while a lagging replica applies their slots."""

NEVER = -(2**62)
"""The note before any barrier response has arrived. It is earlier than any clock reading."""


@dataclass(slots=True)
class TakenRead(FreshRead):
    """A read with its arrival time, ``at``, in microseconds on this node's clock."""

    at: int


def arrived(read: FreshRead, now: Instant) -> TakenRead:
    """Return the read with ``now`` as its arrival time."""
    asked = (read.number, read.level, read.machine, read.query, read.at_least, read.max_age)
    return TakenRead(*asked, now.elapsed)


class Staleness:
    """The known age of one replica's state, and the reads that wait for a fresher state.

    Args:
        number: Request numbers start after this one. They must not collide with numbers used before
            a restart.
        timing: The retry interval for barrier requests, and the timeout for waiting reads.
    """

    def __init__(self, number: int, timing: Timing = DEFAULT_TIMING) -> None:
        self._number = number  # of the last request sent
        self._resend_s = timing.resend_interval_s
        self._timeout_us = int(timing.election_timeout_s * 1e6)
        self._leader: NodeId = 0  # its recipient
        self._asked_at = -math.inf  # its send time, in monotonic seconds
        self._notes: dict[int, int] = {}  # the note of each unanswered request, by number
        # (slot, note) pairs in ascending order. A note takes effect once its slot is applied.
        self._answered: deque[tuple[Slot, int]] = deque()
        self._note = NEVER  # the latest note that the state reflects
        # Each waiting read, with the number of the first request sent after it arrived.
        self._waiting: list[tuple[int, ClientId, TakenRead]] = []
        self._refreshing = False  # the state will soon be too stale for reads like the last one

    @property
    def wants_barrier(self) -> bool:
        """Whether a barrier is needed. A request for it may already be in flight."""
        return self._refreshing or bool(self._waiting)

    def is_overdue(self, now: Instant) -> bool:
        """Whether a read has waited for a barrier for more than an election timeout."""
        return bool(self._waiting) and now.elapsed - self._waiting[0][2].at > self._timeout_us

    def age(self, at: int, applied_through: Slot) -> int:
        """Return an upper bound on the state's staleness at time ``at``, in microseconds.

        ``at`` is in microseconds on this node's clock.
        """
        while self._answered and self._answered[0][0] <= applied_through:
            self._note = max(self._note, self._answered.popleft()[1])
        return max(0, at - self._note)

    def trouble(self, leader: NodeId, now: Instant, applied_through: Slot) -> str:
        """Describe why the state cannot be refreshed. ``leader`` is 0 if none is known."""
        age = self.age(now.elapsed, applied_through)
        known = "of unknown age" if age >= -NEVER else f"up to {age / 1e6:.1f} s old"
        silent = f"has no answer from leader n{leader}" if leader else "hears no leader"
        return f"{silent}, and its state is {known}"

    def suffices(self, read: TakenRead, applied_through: Slot) -> bool:
        """Whether the state is known to be fresh enough for a read."""
        if not read.max_age:
            return False
        age = self.age(read.at, applied_through)
        if age > read.max_age:
            return False
        if 2 * age > read.max_age:
            self._refreshing = True  # refresh early, so that a steady stream of reads never waits
        return True

    def wait(self, client: ClientId, read: TakenRead) -> None:
        """Queue a read for the response to the next barrier request."""
        self._waiting.append((self._number + 1, client, read))

    def ask(self, leader: NodeId, promised: Ballot, now: Instant) -> list[Send]:
        """Request a barrier, unless a recent request to the same leader is still in flight.

        Args:
            leader: The node to send the request to.
            promised: This node's promised ballot as of ``now``.
            now: This node's clocks.
        """
        is_recent = now.monotonic - self._asked_at < self._resend_s
        if self._notes and is_recent and leader == self._leader:
            return []
        if len(self._notes) == BARRIER_REQUESTS_MAX:
            del self._notes[next(iter(self._notes))]
        self._number += 1
        self._notes[self._number] = now.elapsed
        self._leader, self._asked_at = leader, now.monotonic
        self._refreshing = False
        return [Send(leader, BarrierRequest(self._number, promised))]

    def answered(self, number: int, through: Slot) -> list[tuple[ClientId, TakenRead]]:
        """Handle a barrier response. ``through`` covers all writes acknowledged before the request.

        Returns:
            The reads that may be served once that slot is applied.
        """
        note = self._notes.get(number)
        if note is None:
            return []
        self._notes = {later: at for later, at in self._notes.items() if later > number}
        self._refreshing = False
        while self._answered and self._answered[-1][0] >= through:
            self._answered.pop()  # superseded by this response
        if len(self._answered) == NOTES_MAX:
            self._answered.pop()
        self._answered.append((through, note))
        served = [(client, read) for first, client, read in self._waiting if first <= number]
        self._waiting = [each for each in self._waiting if each[0] > number]
        return served

    def forget(self, client: ClientId) -> None:
        """Drop the reads of a disconnected client."""
        self._waiting = [each for each in self._waiting if each[1] != client]

    def abandon(self) -> list[tuple[ClientId, TakenRead]]:
        """Remove and return all waiting reads, when no leader responds."""
        waiting, self._waiting = self._waiting, []
        self._refreshing = False
        return [(client, read) for _, client, read in waiting]
