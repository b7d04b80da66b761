"""Callbacks at virtual times, and a signal that both trio and asyncio tasks can wait for."""

from __future__ import annotations

import asyncio
import heapq
import itertools
import math
from collections.abc import Callable
from typing import NoReturn

import trio

from paxos.support.event_loops import in_trio


class Timers:
    """One task for all delays of the world, because a task for each frame would be slow."""

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, Callable[[], object]]] = []
        self._numbers = itertools.count()
        self._sleep_scope = trio.CancelScope()

    def call_later(self, delay_s: float, callback: Callable[[], object]) -> None:
        """Call ``callback`` outside any process. Callbacks for one time keep their order."""
        due_at = trio.current_time() + delay_s
        heapq.heappush(self._heap, (due_at, next(self._numbers), callback))
        if due_at < self._sleep_scope.deadline:
            self._sleep_scope.deadline = due_at

    async def sleep(self, seconds: float) -> None:
        """Sleep in a trio or asyncio task."""
        signal = Signal()
        self.call_later(seconds, signal.set)
        await signal.wait()

    async def run(self) -> NoReturn:
        """Call the callbacks until this task is cancelled."""
        heap = self._heap
        while True:
            self._sleep_scope = trio.CancelScope(deadline=heap[0][0] if heap else math.inf)
            with self._sleep_scope:
                await trio.sleep_forever()
            now = trio.current_time()
            while heap and heap[0][0] <= now:
                heapq.heappop(heap)[2]()


class Signal:
    """An event that any process may set, and the tasks of any process may wait for."""

    def __init__(self) -> None:
        self.is_set = False
        self._waiters: list[trio.Event | asyncio.Event] = []

    def set(self) -> None:
        """Wake all current and future waiters."""
        self.is_set = True
        while self._waiters:
            self._waiters.pop(0).set()

    async def wait(self) -> None:
        """Return once the signal is set."""
        if not self.is_set:
            self._waiters.append(event := trio.Event() if in_trio() else asyncio.Event())
            await event.wait()
