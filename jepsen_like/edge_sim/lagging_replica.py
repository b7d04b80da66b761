"""A model of a follower with replication lag, which serves watches and bounded-staleness reads."""

from __future__ import annotations

from collections import deque

import trio

from paxos.client.freshness import Answer
from paxos.core.state_machine import Stamp
from statemachines.edge_config.machine import EdgeConfig


class LaggingReplica:
    """Applies each command ``lag_s`` seconds after the leader, unless a read needs it sooner."""

    def __init__(self, machine: EdgeConfig, lag_s: float) -> None:
        self._machine = machine
        self._lag_s = lag_s
        self._slot = 0
        self._backlog: deque[tuple[float, bytes, Stamp]] = deque()
        self._append_event = trio.Event()

    def append(self, command: bytes, at: Stamp) -> None:
        """Queue a command that the leader has just applied."""
        self._backlog.append((trio.current_time(), command, at))
        self._append_event.set()
        self._append_event = trio.Event()

    def read(self, query: bytes, max_age: float, slot_min: int) -> Answer:
        """Run a query on the oldest state that the client accepts, and report its age."""
        age = min(self._lag_s, max_age)
        self._catch_up(age, slot_min)
        response = Answer(self._slot, self._machine.query(query))
        response.age = age
        return response

    async def watch(self, query: bytes, slot_min: int) -> Answer:
        """Wait until a watch has a response."""
        while True:
            self._catch_up(self._lag_s, slot_min)
            if (data := self._machine.watch(query)) is not None:
                return Answer(self._slot, data)
            if self._backlog:
                await trio.sleep_until(self._backlog[0][0] + self._lag_s)
            else:
                await self._append_event.wait()

    def _catch_up(self, age: float, slot_min: int) -> None:
        while self._backlog:
            written_at, command, at = self._backlog[0]
            if written_at + age > trio.current_time() and at.slot > slot_min:
                return
            self._backlog.popleft()
            self._machine.apply(command, at)
            self._slot = at.slot
