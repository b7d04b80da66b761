"""An in-process configuration store, and connections to it that can fail at any point.

As with a real cluster, a lost request may have been applied, and the caller cannot know.
"""

# ruff: noqa: ASYNC109 - the timeout is the client's

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import trio

from paxos.core.client.events import Done, Failed, Outcome
from paxos.core.state_machine import CommandFailed, Stamp
from paxos.errors import OutcomeUnknown, RequestRefused
from statemachines.common.client import Level
from statemachines.edge_config.machine import EdgeConfig

EPOCH = 1_700_000_000_000_000
"""Replicated time when trio's clock is at 0, in microseconds."""


class FakeStore:
    """The state machine; every command is a slot."""

    def __init__(self) -> None:
        self.machine = EdgeConfig()
        self.slot = 0
        self.changed = trio.Event()

    def apply(self, command: bytes) -> tuple[int, bytes]:
        self.slot += 1
        time = EPOCH + round(trio.current_time() * 1e6)
        answer = self.machine.apply(command, Stamp(self.slot, 0, time, time))
        self.changed.set()
        self.changed = trio.Event()
        return self.slot, answer


@dataclass(frozen=True)
class Clock:
    """The clock that times a client's leases."""

    now: Callable[[], float] = trio.current_time


class FakeConnection:
    """A connection to the store, with the client methods that recipes and the fleet use.

    Attributes:
        before: Called before each command is applied, with its number from 1. If it raises,
            the command is not applied.
        after: Called after the command is applied. If it raises, the response is lost.
    """

    def __init__(self, store: FakeStore) -> None:
        self.store = store
        self.commands = 0
        self.before: Callable[[int], None] = lambda _: None
        self.after: Callable[[int], None] = lambda _: None
        self.leases = Clock()

    async def execute(self, machine: str, command: bytes) -> tuple[int, bytes]:
        assert machine == "config"
        await trio.lowlevel.checkpoint()
        self.commands += 1
        number = self.commands
        self.before(number)
        answer = self.store.apply(command)
        self.after(number)
        return answer

    async def query(
        self,
        machine: str,
        query: bytes,
        level: Level = "linearizable",
        max_age: float | None = None,
    ) -> tuple[int, bytes]:
        assert machine == "config"
        await trio.lowlevel.checkpoint()
        return self.store.slot, self.store.machine.query(query)

    async def read_many(
        self, machine: str, queries: Sequence[bytes], *, level: Level = "linearizable"
    ) -> list[Outcome]:
        found: list[Outcome] = []
        for query in queries:
            try:
                slot, data = await self.query(machine, query, level)
                found.append(Done(slot, data))
            except CommandFailed as failure:
                found.append(Failed(self.store.slot, str(failure)))
        return found

    async def watch_once(
        self, machine: str, query: bytes, *, timeout: float | None = None
    ) -> tuple[int, bytes]:
        assert machine == "config"
        with trio.move_on_after(float("inf") if timeout is None else timeout):
            while True:
                changed = self.store.changed
                answer = self.store.machine.watch(query)
                if answer is not None:
                    await trio.lowlevel.checkpoint()
                    return self.store.slot, answer
                await changed.wait()
        raise RequestRefused("no answer in time")


def lose_connection(_: int) -> None:
    """A ``before`` or ``after`` hook that leaves the command's outcome unknown."""
    raise OutcomeUnknown("the connection was lost")
