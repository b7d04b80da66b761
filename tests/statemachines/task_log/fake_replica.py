"""One in-process task log replica, behind a connection that fails on demand.

It uses trio's clock, so that tests run on virtual time. As with a real cluster, a lost request may
have been applied, and the caller cannot know.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from random import Random

import trio

from paxos.core.config import FEATURE
from paxos.core.errors import PaxosError
from paxos.core.state_machine import Stamp
from statemachines.common.client import Level
from statemachines.task_log.format import DEFAULT_LIMITS, MICRO, TaskLogLimits
from statemachines.task_log.machine import TaskLog

EPOCH = 1_700_000_000 * MICRO
"""Replicated time when trio's clock is at 0."""

ROUND_TRIP_S = 0.001
TIMEOUT_S = 0.3


async def pass_time(seconds: float) -> None:
    """Advance virtual time."""
    with trio.move_on_after(seconds):
        await trio.sleep_forever()


def _now() -> int:
    return EPOCH + round(trio.current_time() * MICRO)


class Unreachable(PaxosError):
    """The request timed out, and may or may not have been applied."""


class FakeReplica:
    """The task log and the slot of its last command."""

    feature = FEATURE

    def __init__(self, limits: TaskLogLimits = DEFAULT_LIMITS) -> None:
        self.machine = TaskLog(limits)
        self.slot = 0
        self.changed = trio.Event()

    def apply(self, command: bytes) -> bytes:
        """Apply a command at once."""
        self.fire_timers()
        return self._run(partial(self.machine.apply, command))

    def fire_timers(self) -> float:
        """Run the timers that are due, as a leader would. Return the seconds until the next."""
        if (due := self.machine.due()) is not None and due <= _now():
            self._run(self.machine.pass_time)
            due = self.machine.due()
        return math.inf if due is None else max((due - _now()) / MICRO, ROUND_TRIP_S)

    def _run[T](self, step: Callable[[Stamp], T]) -> T:
        self.slot += 1
        at = Stamp(self.slot, 0, _now(), _now())
        at.feature = self.feature
        try:
            return step(at)
        finally:
            self.changed.set()
            self.changed = trio.Event()


class FakeConnection:
    """A ``MachineClient`` connected to the replica.

    Args:
        replica: The replica to connect to.
        rng: Decides which requests are lost; None loses none.
        lost: The percentage of requests that are lost, before or after they are applied.

    Attributes:
        cut: Whether the connection is down. May be changed at any time.
        before: Called with every command before it is applied.
    """

    def __init__(self, replica: FakeReplica, rng: Random | None = None, lost: int = 0) -> None:
        self._replica = replica
        self._rng = rng
        self._lost = lost
        self.cut = False
        self.before: Callable[[bytes], None] = lambda _command: None

    def mend(self) -> None:
        """Lose nothing from now on."""
        self.cut = False
        self._rng = None

    async def execute(self, machine: str, command: bytes) -> tuple[int, bytes]:
        """Apply a command. The request or its response may be lost."""
        assert machine == "tasks"
        await self._travel()
        self.before(command)
        answer = self._replica.apply(command)
        await self._travel()
        return self._replica.slot, answer

    async def query(
        self, machine: str, query: bytes, level: Level = "linearizable"
    ) -> tuple[int, bytes]:
        """Run a query, which may be lost."""
        assert machine == "tasks"
        await self._travel()
        self._replica.fire_timers()
        return self._replica.slot, self._replica.machine.query(query)

    async def watch_once(self, machine: str, query: bytes) -> tuple[int, bytes]:
        """Wait, across disconnections, until the watch has an event."""
        assert machine == "tasks"
        while True:
            timer_s = self._replica.fire_timers()
            changed = self._replica.changed
            if not self.cut:
                answer = self._replica.machine.watch(query)
                if answer is not None:
                    await pass_time(ROUND_TRIP_S)
                    return self._replica.slot, answer
            with trio.move_on_after(min(TIMEOUT_S, timer_s)):
                await changed.wait()

    async def _travel(self) -> None:
        await pass_time(ROUND_TRIP_S / 2)
        if self.cut or (self._rng is not None and self._rng.randrange(100) < self._lost):
            await pass_time(TIMEOUT_S)
            raise Unreachable("no answer in time")
