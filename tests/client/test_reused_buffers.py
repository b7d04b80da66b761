"""A request has the contents that its buffer had at the call, in every client."""

from __future__ import annotations

import asyncio
from concurrent.futures import Future
from typing import Any

import pytest
import trio

import paxos
from paxos.support.event_loops import in_trio
from tests.client.flavors import FLAVORS, Counter
from tests.waiting import until


class Echo(Counter):
    def apply(self, command: bytes, at: paxos.Stamp) -> bytes:
        return command

    def query(self, query: bytes) -> bytes:
        return query

    watch = query


def open_echo(module: Any) -> Any:
    return module.open_local({"echo": Echo}, replicas=1)


@pytest.mark.parametrize("way", FLAVORS)
@pytest.mark.parametrize("method", ["submit_nowait", "read_nowait"])
@pytest.mark.parametrize("wrap", [lambda buffer: buffer, memoryview], ids=["bytearray", "view"])
def test_buffer_can_be_reused_when_a_nowait_call_returns(way: str, method: str, wrap: Any) -> None:
    async def scenario(client: Any) -> None:
        buffer, results = bytearray(1), [Future() for _ in "abc"]
        call = getattr(getattr(client, "_blocking", client), method)
        for buffer[0], result in zip(b"abc", results, strict=True):
            call("echo", [wrap(buffer)], lambda _, outcome, r=result: r.set_result(outcome.data))
        await until(lambda: all(result.done() for result in results), "all results")
        assert [result.result() for result in results] == [b"a", b"b", b"c"]

    FLAVORS[way](scenario, open_echo)


@pytest.mark.parametrize("way", ["trio", "asyncio"])
@pytest.mark.parametrize("method", ["submit", "read", "watch_once", "submit_many", "read_many"])
def test_buffer_can_be_reused_while_a_call_waits(way: str, method: str) -> None:
    async def scenario(client: Any) -> None:
        buffer, is_many = bytearray(b"before"), method.endswith("many")
        items = [buffer]

        def overwrite() -> None:
            buffer[:] = items[0] = b"after"

        if in_trio():
            trio.lowlevel.current_trio_token().run_sync_soon(overwrite)
        else:
            asyncio.get_running_loop().call_soon(overwrite)
        result = await getattr(client, method)("echo", items if is_many else buffer)
        assert (buffer, (result[0] if is_many else result).data) == (b"after", b"before")

    FLAVORS[way](scenario, open_echo)
