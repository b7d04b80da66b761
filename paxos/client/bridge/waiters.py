"""Chained wake-up of the threads that wait for results from the client thread.

When many requests complete together, each woken thread wakes the next. Waking them all at once
would make them contend for the GIL, which costs more than the requests do. A timeout ensures that
every thread is woken, even if its predecessor is interrupted.
"""

from __future__ import annotations

import math
import threading
from collections import deque
from typing import Any

from paxos.client.bridge.requests import Commands, Queries, Single

LATE_S = 0.005
"""After this long, all queued threads are woken, in case one of them is slow or interrupted."""


class WaitQueue:
    """The threads that have a result but have not been woken yet. Each one wakes the next.

    Attributes:
        asleep: The locks that those threads are blocked on, in order.
        coming: The locks in ``asleep``, plus those of woken threads that have not resumed yet. Each
            thread removes its lock. New requests are held back until this set is empty, so that
            they form one batch.
        is_open: True while the client is in an event loop iteration and will call ``close``. While
            it is False, threads are woken directly instead of being queued.
        told: The number of results delivered in this iteration. The thread that gets the first
            result is woken directly.
        length: The number of results in the iteration that queued the threads. It is reset to 0 by
            ``wake_all``.
        late_at: When to call ``wake_all``. Infinite if no thread was queued since the last call.
    """

    def __init__(self) -> None:
        self.asleep: deque[threading.Lock] = deque()
        self.coming: set[threading.Lock] = set()
        self.is_open = False
        self.late_at = math.inf
        self.told = 0
        self.length = 0

    def close(self, now: float) -> None:
        """End an event loop iteration, and wake the first queued thread.

        The thread that got the first result was woken directly. This call starts a second chain of
        wake-ups, so that one thread can wake while another runs.
        """
        if self.told > 1:
            self.late_at, self.length = now + LATE_S, self.told
            self.wake_next()
        self.is_open, self.told = False, 0

    def wake_next(self) -> bool:
        """Wake the first queued thread, and return whether there was one. This is thread-safe."""
        try:
            self.asleep.popleft().release()
        except IndexError:
            return False
        return True

    def wake_all(self) -> None:
        """Wake all remaining threads."""
        while self.wake_next():
            pass
        self.coming.clear()
        self.late_at, self.length = math.inf, 0


class Waiter(Single):
    """A request that one thread blocks on. It uses a lock, which is cheaper than an ``Event``.

    Attributes:
        lock: Released to wake the thread, which must then wake the next one.
        told: Whether ``value`` and ``error`` have been set.
    """

    __slots__ = ("_wait_queue", "error", "lock", "told", "value")

    def __init__(self, to: Commands | Queries, item: bytes, wait_queue: WaitQueue) -> None:
        self.to, self.item, self.token = to, item, 0
        self._wait_queue = wait_queue
        self.told = False
        self.lock = threading.Lock()
        self.lock.acquire()

    def tell(self, value: Any, error: BaseException | None) -> None:
        """Store the result or error, and wake the thread or add it to the wait queue."""
        self.value, self.error, self.told = value, error, True
        wait_queue = self._wait_queue
        if wait_queue.is_open:
            wait_queue.told += 1
            if wait_queue.told > 1:
                wait_queue.coming.add(self.lock)
                wait_queue.asleep.append(self.lock)
                return
        self.lock.release()
