"""Plain threads that wait for how a request ends, and wake one another when many are told at once.

Woken all together, each would find the interpreter taken, and sleep and be woken once more: that
costs more than its request. It guards that nobody who was told stays asleep, whatever becomes of
the thread that was to wake him.
"""

from __future__ import annotations

import math
import threading
from collections import deque
from typing import Any

from paxos.client.bridge.requests import Commands, Queries, Single

LATE_S = 0.005
"""Who stands in the line for so long is woken with all others: somebody is slow, or interrupted."""


class WaitQueue:
    """The threads that were told and are not woken yet. Each that wakes, wakes the next.

    Attributes:
        asleep: What they wait on, in order.
        coming: The same, and that of those who were woken and do not run yet. Each takes its own
            out. What is asked meanwhile waits for the last, so that all of it leaves together.
        is_open: A client is amid a pass, and will call ``close``. Else nobody has to stand in line.
        told: How many were told in this pass. The first is woken at once.
        length: How many were told in the pass that began the line, until all of them are awake.
        late_at: When to call ``wake_all``; infinite if nobody has stood here since.
    """

    def __init__(self) -> None:
        self.asleep: deque[threading.Lock] = deque()
        self.coming: set[threading.Lock] = set()
        self.is_open = False
        self.late_at = math.inf
        self.told = 0
        self.length = 0

    def close(self, now: float) -> None:
        """End a pass. Two go through the line abreast: one wakes up while the other runs."""
        if self.told > 1:
            self.late_at, self.length = now + LATE_S, self.told
            self.wake_next()
        self.is_open, self.told = False, 0

    def wake_next(self) -> bool:
        """Wake the first in line; return whether there was one. Safe in any thread."""
        try:
            self.asleep.popleft().release()
        except IndexError:
            return False
        return True

    def wake_all(self) -> None:
        """Wake all that are left."""
        while self.wake_next():
            pass
        self.coming.clear()
        self.late_at, self.length = math.inf, 0


class Waiter(Single):
    """What one thread waits on, once. A bare lock costs a fraction of a ``threading.Event``.

    Attributes:
        lock: Can be acquired when it is this thread's turn; it must wake the next then.
        told: Whether ``value`` or ``error`` say how the request ended.
    """

    __slots__ = ("_line", "error", "lock", "told", "value")

    def __init__(self, to: Commands | Queries, item: bytes, line: WaitQueue) -> None:
        self.to, self.item, self.token = to, item, 0
        self._line = line
        self.told = False
        self.lock = threading.Lock()
        self.lock.acquire()

    def tell(self, value: Any, error: BaseException | None) -> None:
        """Take what the client gave, or its error."""
        self.value, self.error, self.told = value, error, True
        line = self._line
        if line.is_open:
            line.told += 1
            if line.told > 1:
                line.coming.add(self.lock)
                line.asleep.append(self.lock)
                return
        self.lock.release()
