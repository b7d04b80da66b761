"""Bounded-staleness reads and linearizable follower reads.

The replica reads its clock and then sends the leader a numbered barrier request. That clock reading
is called a *note*. The response *to that number* names a slot. Once the replica has applied that
slot, its state reflects every write acknowledged before the note. The *age* (staleness) of the
state is thus at most the time since the latest such note (invariant 18).

A read that needs a fresher state waits for the next request to be sent. It cannot use a request in
flight, because the leader may have responded to that one before the read arrived. No requests are
sent while there are no such reads. Linearizable reads (``max_age`` 0) do not depend on a clock.

An age is the larger of the times that two clocks have counted. One is monotonic, and includes
suspended time. The other is the wall clock, which alone shows that a virtual machine was paused. If
the wall clock is merely set ahead, that costs one barrier. Leases must not use this rule, because
such a step would end them early.

The leader could instead send its time in every heartbeat. That would add overhead to every cluster,
and would depend on two clocks.
"""

from __future__ import annotations

import math
from collections import deque
from dataclasses import dataclass

from paxos.core.consensus.ballot import Ballot
from paxos.core.effects import Send
from paxos.core.ids import ClientId, Instant, NodeId, Slot
from paxos.core.limits import DEFAULT_TIMING, Timing
from paxos.core.messages import BarrierRequest, FreshRead

BARRIER_REQUESTS_MAX = 64
"""The maximum number of unanswered barrier requests to track.

A request is retried with a new number after ``Timing.resend_interval_s``. If a round trip takes
longer than that, the response to an earlier request is still used.
"""

BARRIER_RESPONSES_MAX = 16
"""The maximum number of barrier responses kept while a lagging replica applies their slots."""

NEVER_SYNCED_US = -(2**62)
"""The note before any barrier response has arrived. It is earlier than any clock reading."""


@dataclass(slots=True)
class TimedRead(FreshRead):
    """A read that this node has received.

    Attributes:
        arrived_at: Its arrival time, from ``StalenessTracker.time``.
        has_own_barrier: Whether it waits for a barrier that was requested after its arrival. Its
            age is then 0, even if the tracker has dropped that note at ``BARRIER_RESPONSES_MAX``.
    """

    arrived_at: int
    has_own_barrier: bool = False


def with_arrival_time(read: FreshRead, at: int) -> TimedRead:
    """Return the read with ``at`` as its arrival time."""
    fields = (read.number, read.level, read.machine, read.query, read.at_least, read.max_age)
    return TimedRead(*fields, at)


class StalenessTracker:
    """The known age of one replica's state, and the reads that wait for a fresher state.

    Args:
        number: Request numbers start after this one. They must not collide with numbers used before
            a restart.
        timing: The retry interval for barrier requests, and the timeout for waiting reads.
    """

    def __init__(self, number: int, timing: Timing = DEFAULT_TIMING) -> None:
        self._request_number = number  # of the last request sent
        self._resend_interval_s = timing.resend_interval_s
        self._timeout_us = int(timing.election_timeout_s * 1e6)
        self._leader: NodeId = 0  # its recipient
        self._requested_at = -math.inf  # its send time, in monotonic seconds
        self._request_times: dict[int, int] = {}  # the note of each unanswered request, by number
        # (slot, note) pairs in ascending order. A note takes effect once its slot is applied.
        self._barrier_responses: deque[tuple[Slot, int]] = deque()
        self._fresh_as_of = NEVER_SYNCED_US  # the latest note that the state reflects
        # Each waiting read, with the number of the first request sent after it arrived.
        self._pending_reads: list[tuple[int, ClientId, TimedRead]] = []
        self._needs_refresh = False  # the state will soon be too stale for reads like the last one
        # What ``time`` adds to each clock, so that both agreed at the latest note.
        self._elapsed_offset, self._wall_offset = 0, NEVER_SYNCED_US

    def time(self, now: Instant) -> int:
        """Return microseconds on whichever clock has advanced further since the latest note."""
        return max(now.elapsed + self._elapsed_offset, now.wall + self._wall_offset)

    def take_note(self, now: Instant) -> int:
        """Return ``time``, and let both clocks count from it."""
        note = now.elapsed + self._elapsed_offset
        lead = now.wall + self._wall_offset - note
        if lead > 0:
            self._elapsed_offset += lead
            return note + lead
        self._wall_offset -= lead
        return note

    @property
    def needs_barrier(self) -> bool:
        """Whether a barrier is needed. A request for it may already be in flight."""
        return self._needs_refresh or bool(self._pending_reads)

    def has_overdue_read(self, now: Instant) -> bool:
        """Whether a read has waited for a barrier for more than an election timeout."""
        reads = self._pending_reads
        return bool(reads) and (
            now.elapsed + self._elapsed_offset - reads[0][2].arrived_at > self._timeout_us
        )

    def age(self, at: int, applied_through: Slot) -> int:
        """Return an upper bound on the state's staleness at time ``at``, in microseconds.

        ``at`` is a result of ``time``.
        """
        while self._barrier_responses and self._barrier_responses[0][0] <= applied_through:
            self._fresh_as_of = max(self._fresh_as_of, self._barrier_responses.popleft()[1])
        return max(0, at - self._fresh_as_of)

    def describe_failure(self, leader: NodeId, now: Instant, applied_through: Slot) -> str:
        """Describe why the state cannot be refreshed. ``leader`` is 0 if none is known."""
        age = self.age(self.time(now), applied_through)
        age_text = "of unknown age" if age >= -NEVER_SYNCED_US else f"up to {age / 1e6:.1f} s old"
        leader_text = f"has no answer from leader n{leader}" if leader else "hears no leader"
        return f"{leader_text}, and its state is {age_text}"

    def is_fresh_enough(self, read: TimedRead, applied_through: Slot) -> bool:
        """Whether the state is known to be fresh enough for a read."""
        if not read.max_age:
            return False
        age = self.age(read.arrived_at, applied_through)
        if age > read.max_age:
            return False
        if 2 * age > read.max_age:
            # Refresh early, so that a steady stream of reads never waits.
            self._needs_refresh = True
        return True

    def refresh(self) -> None:
        """Make ``needs_barrier`` true although no read is queued here."""
        self._needs_refresh = True

    def is_unanswered(self, number: int) -> bool:
        """Whether request ``number`` was sent, and neither it nor a later one was answered."""
        return number in self._request_times

    def wait(self, client: ClientId, read: TimedRead) -> None:
        """Queue a read for the response to the next barrier request."""
        self._pending_reads.append((self._request_number + 1, client, read))

    def request_barrier(
        self, leader: NodeId, promised: Ballot, now: Instant, allows_overlap: bool = False
    ) -> list[Send]:
        """Request a barrier, unless a recent request to the same leader is still in flight.

        Args:
            leader: The node to send the request to.
            promised: This node's promised ballot as of ``now``.
            now: This node's clocks.
            allows_overlap: Whether a new read gets its request although others are in flight.
        """
        overlaps = (
            allows_overlap
            and len(self._request_times) < BARRIER_REQUESTS_MAX
            and any(first > self._request_number for first, _, _ in self._pending_reads[-1:])
        )
        was_requested_recently = now.monotonic - self._requested_at < self._resend_interval_s
        if (
            self._request_times
            and was_requested_recently
            and leader == self._leader
            and not overlaps
        ):
            return []
        if len(self._request_times) == BARRIER_REQUESTS_MAX:
            del self._request_times[next(iter(self._request_times))]
        self._request_number += 1
        self._request_times[self._request_number] = self.take_note(now)
        self._leader, self._requested_at = leader, now.monotonic
        self._needs_refresh = False
        return [Send(leader, BarrierRequest(self._request_number, promised))]

    def on_response(self, number: int, through: Slot) -> list[tuple[ClientId, TimedRead]]:
        """Handle a barrier response. ``through`` covers all writes acknowledged before the request.

        Returns:
            The reads that may be served once that slot is applied.
        """
        requested_at = self._request_times.get(number)
        if requested_at is None:
            return []
        self._request_times = {
            pending: at for pending, at in self._request_times.items() if pending > number
        }
        self._needs_refresh = False
        while self._barrier_responses and self._barrier_responses[-1][0] >= through:
            self._barrier_responses.pop()  # superseded by this response
        if len(self._barrier_responses) == BARRIER_RESPONSES_MAX:
            self._barrier_responses.pop()
        self._barrier_responses.append((through, requested_at))
        ready_reads = [
            (client, read) for first, client, read in self._pending_reads if first <= number
        ]
        self._pending_reads = [each for each in self._pending_reads if each[0] > number]
        for _, read in ready_reads:
            read.has_own_barrier = True
        return ready_reads

    def forget(self, client: ClientId) -> None:
        """Drop the reads of a disconnected client."""
        self._pending_reads = [each for each in self._pending_reads if each[1] != client]

    def abandon(self) -> list[tuple[ClientId, TimedRead]]:
        """Remove and return all waiting reads, when no leader responds."""
        waiting, self._pending_reads = self._pending_reads, []
        self._needs_refresh = False
        return [(client, read) for _, client, read in waiting]
