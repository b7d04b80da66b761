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

from paxos.client.bridge.requests import SingleRequest, Target

WAKE_TIMEOUT_S = 0.005
"""After this long, all queued threads are woken, in case one of them is slow or interrupted."""


class WaitQueue:
    """The threads that have a result but have not been woken yet. Each one wakes the next.

    Attributes:
        waiter_locks: The locks that those threads are blocked on, in order.
        pending: The locks in ``waiter_locks``, plus those of woken threads that have not resumed
            yet. Each thread removes its lock. New requests are held back until this set is empty,
            so that they form one batch.
        is_open: True while the client is in an event loop iteration and will call ``close``. While
            it is False, threads are woken directly instead of being queued.
        result_count: The number of results delivered in this iteration. The thread that gets the
            first result is woken directly.
        batch_size: The number of results in the iteration that queued the threads. It is reset to 0
            by ``wake_all``.
        deadline: When to call ``wake_all``. Infinite if no thread was queued since the last call.
    """

    def __init__(self) -> None:
        self.waiter_locks: deque[threading.Lock] = deque()
        self.pending: set[threading.Lock] = set()
        self.is_open = False
        self.deadline = math.inf
        self.result_count = 0
        self.batch_size = 0

    def close(self, now: float) -> None:
        """End an event loop iteration, and wake the first queued thread.

        The thread that got the first result was woken directly. This call starts a second chain of
        wake-ups, so that one thread can wake while another runs.
        """
        if self.result_count > 1:
            self.deadline, self.batch_size = now + WAKE_TIMEOUT_S, self.result_count
            self.wake_next()
        self.is_open, self.result_count = False, 0

    def wake_next(self) -> bool:
        """Wake the first queued thread, and return whether there was one. This is thread-safe."""
        try:
            self.waiter_locks.popleft().release()
        except IndexError:
            return False
        return True

    def wake_all(self) -> None:
        """Wake all remaining threads."""
        while self.wake_next():
            pass
        self.pending.clear()
        self.deadline, self.batch_size = math.inf, 0


class Waiter(SingleRequest):
    """A request that one thread blocks on. It uses a lock, which is cheaper than an ``Event``.

    Attributes:
        lock: Released to wake the thread, which must then wake the next one.
        is_done: Whether ``value`` and ``error`` have been set.
    """

    __slots__ = ("_wait_queue", "error", "is_done", "lock", "value")

    def __init__(self, target: Target, item: bytes, wait_queue: WaitQueue) -> None:
        self.target, self.item, self.token = target, item, 0
        self._wait_queue = wait_queue
        self.is_done = False
        self.lock = threading.Lock()
        self.lock.acquire()

    def complete(self, value: Any, error: BaseException | None) -> None:
        """Store the result or error, and wake the thread or add it to the wait queue."""
        self.value, self.error, self.is_done = value, error, True
        wait_queue = self._wait_queue
        if wait_queue.is_open:
            wait_queue.result_count += 1
            if wait_queue.result_count > 1:
                wait_queue.pending.add(self.lock)
                wait_queue.waiter_locks.append(self.lock)
                return
        self.lock.release()
