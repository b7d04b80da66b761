"""Run one scenario against each client flavor: trio, asyncio and blocking."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import Any

import trio

import paxos
import paxos.blocking
from statemachines.edge_config.machine import EdgeConfig

Scenario = Callable[[Any], Awaitable[object]]
"""Awaits every method of the client that it is given."""


class Counter:
    """Counts commands."""

    def __init__(self) -> None:
        self.count = 0

    def apply(self, command: bytes, at: paxos.Stamp) -> bytes:
        if command == b"refuse":
            raise paxos.CommandFailed("not this one")
        self.count += 1
        return b"%d" % self.count

    def query(self, query: bytes) -> bytes:
        return b"%d" % self.count

    def watch(self, query: bytes) -> bytes | None:
        return None

    def snapshot(self) -> Iterable[bytes]:
        return [b"%d" % self.count]

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.count = int(b"".join(chunks))


MACHINES = {"counter": Counter, "config": EdgeConfig}


RECIPES = {"counter", "elected", "lease", "lock", "queue", "registry", "semaphore"}
"""Client methods that return a recipe object without blocking."""


PARTS = {"checked_config", "config", "fleet", "rollouts", "schemas"}
"""Properties of a client whose methods wait."""


class Awaited:
    """Wraps a blocking object in awaitable methods, so that one scenario fits every flavor."""

    def __init__(self, blocking: Any) -> None:
        self._blocking = blocking

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._blocking, name)
        if name in PARTS:
            return Awaited(found)
        if not callable(found) or name == "check":
            return found
        if name in RECIPES | {"entry", "take"}:
            return lambda *arguments, **named: Awaited(found(*arguments, **named))
        if name in {"leaders", "watch"}:
            return lambda *arguments, **named: iterated(found(*arguments, **named))

        async def call(*arguments: Any, **named: Any) -> Any:
            return found(*arguments, **named)

        return call

    async def __aenter__(self) -> Awaited:
        self._blocking.__enter__()
        return self

    async def __aexit__(self, *error: Any) -> Any:
        return self._blocking.__exit__(*error)


async def iterated(changes: Iterable[Any]) -> AsyncIterator[Any]:
    for change in changes:
        yield change


Opening = Callable[[Any], Any]
"""Opens a client, given ``paxos`` or ``paxos.blocking``."""


def open_local(module: Any) -> Any:
    return module.open_local(MACHINES, replicas=1)


async def _in_loop(scenario: Scenario, opening: Opening) -> None:
    async with opening(paxos) as client:
        await scenario(client)


def _in_thread(scenario: Scenario, opening: Opening = open_local) -> None:
    with opening(paxos.blocking) as client:
        coroutine = scenario(Awaited(client))
        try:
            coroutine.send(None)  # nothing in it waits for an event loop
        except StopIteration:
            return
        raise AssertionError("a blocking call did not block")


FLAVORS: dict[str, Callable[..., None]] = {
    "trio": lambda scenario, opening=open_local: trio.run(_in_loop, scenario, opening),
    "asyncio": lambda scenario, opening=open_local: asyncio.run(_in_loop(scenario, opening)),
    "blocking": _in_thread,
}
"""Runners of a scenario. Each opens a one-replica cluster, unless ``opening`` is given."""
