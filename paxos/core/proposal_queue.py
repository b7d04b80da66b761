"""What clients have submitted and has no slot yet: whose turn it is, and how much each may have.

Owns the order in which submissions go into slots. Those of one connection keep theirs; between
connections it is turn and turn about. Never knows what a submission says, nor slots and votes.

A slot is applied as a whole and after those before it, so whoever writes a little waits for all
that others have under way. While somebody does, the connections that have much under way share one
slot in flight, as large as can be without being decided much later than a small one. While nobody
does, they fill slots as fast as those can be written, which costs least.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from itertools import chain

from paxos.core.ids import ClientId

SHARE_BYTES = 8 * 1024
"""A connection with more than this under way has much: some 80 small commands. Also what all of
those have together, at the least, while others write a little."""

MEMORY_S = 1.0
"""How long it is remembered that a connection had much, or a little, under way."""

SLOWER = 2.0
"""A slot that took so many times as long as a small one was too large."""


@dataclass(slots=True, eq=False)
class Batch:
    """Submissions that go into one slot.

    Attributes:
        submissions: In order.
        sizes: Their bytes by connection.
        at: When it was made, in monotonic seconds.
        is_shared: Whether its size was chosen so that others need not wait long.
    """

    submissions: list[bytes]
    sizes: dict[ClientId, int]
    at: float
    is_shared: bool = False


class ProposalQueue:
    """Submissions that wait for a slot.

    Args:
        batch_bytes_max: What goes into one slot, unless a submission is longer by itself.
    """

    def __init__(self, batch_bytes_max: int) -> None:
        self._batch_bytes_max = batch_bytes_max
        self.clear()

    def clear(self) -> None:
        """Forget everything: this node leads no more."""
        self.waiting_bytes = 0
        self._waiting: dict[ClientId, deque[bytes]] = {}  # whose turn it is comes first
        self._under_way: dict[ClientId, int] = {}  # bytes, waiting or in slots not decided
        self._much: dict[ClientId, float] = {}  # who had much under way, and until when that counts
        self._little_until = -math.inf  # until when it counts that somebody had a little
        self._little: ClientId = 0  # who had it last
        self._large: Batch | None = None  # the last with much of one connection, until decided
        self._ended: Batch | None = None  # it was decided just now
        self._share = SHARE_BYTES  # of those that have much, while others have a little
        self._quick_s = math.inf  # how long a small slot takes

    def __bool__(self) -> bool:
        return bool(self._waiting)

    def add(self, client: ClientId, submission: bytes) -> None:
        """Let a submission wait for its connection's turn."""
        waiting = self._waiting.get(client)
        if waiting is None:
            waiting = self._waiting[client] = deque()
        waiting.append(submission)
        size = len(submission)
        self.waiting_bytes += size
        self._under_way[client] = self._under_way.get(client, 0) + size

    def __iter__(self) -> Iterator[bytes]:
        """Yield all that waits."""
        return chain.from_iterable(self._waiting.values())

    def forget(self, client: ClientId) -> None:
        """Drop what waits of a connection that is gone."""
        size = sum(map(len, self._waiting.pop(client, ())))
        self.waiting_bytes -= size
        self._leave(client, size)
        self._much.pop(client, None)

    def is_due(self, now: float) -> bool:
        """Whether another batch may be made of what waits."""
        if self._ended is not None:
            self._judge(self._ended, now)
            self._ended = None
        if self._large is None or now >= self._little_until:
            return True
        return any(not self._has_much(client, now) for client in self._waiting)

    def take(self, now: float) -> Batch:
        """Make a batch of what waits; something does."""
        much: list[ClientId] = []
        little: list[ClientId] = []
        for client in self._waiting:
            (much if self._has_much(client, now) else little).append(client)
        if little:
            self._little_until, self._little = now + MEMORY_S, little[-1]
        batch = Batch([], {}, now, is_shared=now < self._little_until)
        if much and (self._large is None or not batch.is_shared or not little):
            # Before the others: one that fills a slot by itself must have its turn as well.
            self._large = batch
            most = self._share if batch.is_shared else self._batch_bytes_max
            self._fill(batch, much, min(most, self._batch_bytes_max))
        if little:
            self._fill(batch, little, self._batch_bytes_max)
        return batch

    def decided(self, batch: Batch) -> None:
        """Note that the slot with a batch was decided."""
        for client, size in batch.sizes.items():
            self._leave(client, size)
        if batch is self._large:
            self._large = None
            self._ended = batch if batch.is_shared else None

    def _has_much(self, client: ClientId, now: float) -> bool:
        if self._under_way.get(client, 0) > SHARE_BYTES:
            self._much[client] = now + MEMORY_S
            if client == self._little:
                self._little_until = -math.inf  # it had only begun: nobody waits for it but itself
            return True
        until = self._much.get(client)
        if until is None:
            return False
        if now < until:
            return True
        del self._much[client]
        return False

    def _fill(self, batch: Batch, clients: Collection[ClientId], bytes_max: int) -> None:
        """Fill a batch up to a size with submissions of these, one of each in turn."""
        all_waiting, taken, sizes, turns = (
            self._waiting,
            batch.submissions,
            batch.sizes,
            deque(clients),
        )
        filled = sum(sizes.values())
        room = bytes_max - filled
        while turns:
            client = turns[0]
            waiting = all_waiting[client]
            size = len(waiting[0])
            room -= size
            if taken and room < 0:
                break
            taken.append(waiting.popleft())
            sizes[client] = sizes.get(client, 0) + size
            if waiting:
                turns.rotate(-1)
            else:
                turns.popleft()
                del all_waiting[client]
        self.waiting_bytes -= sum(sizes.values()) - filled
        for client in turns:
            if client in sizes:  # it had a turn: behind all others
                all_waiting[client] = all_waiting.pop(client)

    def _leave(self, client: ClientId, size: int) -> None:
        left = self._under_way.get(client, 0) - size
        if left > 0:
            self._under_way[client] = left
        else:
            self._under_way.pop(client, None)

    def _judge(self, batch: Batch, now: float) -> None:
        """Learn from how long a slot took how much may go into the next."""
        took_s = now - batch.at
        if self._share == SHARE_BYTES:
            # One that was held up by chance must not count for long, nor a slow network for quick.
            self._quick_s = min(took_s, 2 * self._quick_s) if self._quick_s else took_s
        if took_s > SLOWER * self._quick_s:
            self._share = max(self._share // 2, SHARE_BYTES)
        elif 2 * sum(batch.sizes.values()) > self._share:
            self._share = self._share * 2
