"""Run one scenario against a trio, an asyncio and a blocking embedded node."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio

import paxos
from tests.client.flavors import iterated


class Awaited:
    """Wraps a blocking node or client in awaitable methods, so that one test fits every flavor."""

    def __init__(self, blocking: Any) -> None:
        self._blocking = blocking

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._blocking, name)
        if name == "client":
            return Awaited(found)
        if not callable(found) or name in ("status", "submit_nowait"):
            return found
        if name == "leadership":
            return lambda: iterated(found())

        async def call(*arguments: Any, **named: Any) -> Any:
            return found(*arguments, **named)

        return call


@asynccontextmanager
async def open_blocking(*arguments: Any, **named: Any) -> Any:
    with paxos.blocking.open_node(*arguments, **named) as node:
        yield Awaited(node)


def run_in_thread(main: Callable[[Any], Any]) -> None:
    coroutine = main(open_blocking)
    with pytest.raises(StopIteration):
        coroutine.send(None)  # nothing in it waits for an event loop


FLAVORS: dict[str, Callable[[Callable[[Any], Any]], None]] = {
    "trio": lambda main: trio.run(main, paxos.open_node),
    "asyncio": lambda main: asyncio.run(main(paxos.open_node)),
    "blocking": run_in_thread,
}
each_flavor = pytest.mark.parametrize("run", FLAVORS.values(), ids=FLAVORS)
