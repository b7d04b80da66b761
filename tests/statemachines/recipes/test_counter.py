"""The counter recipe: each addition is applied exactly once."""

from __future__ import annotations

from typing import Any

import pytest
import trio

import paxos
from statemachines.edge_config.client import RequestInvalid
from statemachines.recipes.counter import add_command
from tests.client.flavors import FLAVORS, MACHINES


@pytest.mark.parametrize("run", FLAVORS.values(), ids=FLAVORS)
def test_counter_add_returns_the_new_total(run: Any) -> None:
    async def scenario(client: Any) -> None:
        visitors = client.counter("site-7/visitors")
        assert await visitors.get() == 0
        assert await visitors.add() == 1
        assert await visitors.add(2**70) == 2**70 + 1
        assert await client.counter("site-7/visitors").add(-(2**70)) == 1
        assert await client.counter("site-7").get() == 0
        assert (await client.config.get("counter/site-7/visitors")).value == 1

    run(scenario)


@pytest.mark.parametrize("run", FLAVORS.values(), ids=FLAVORS)
def test_counter_rejects_non_integers_overflow_and_invalid_names(run: Any) -> None:
    async def scenario(client: Any) -> None:
        with pytest.raises(TypeError, match="must be an int"):
            await client.counter("visitors").add(0.5)
        await client.config.put("counter/visitors", "many")
        with pytest.raises(RequestInvalid, match="no whole number"):
            await client.counter("visitors").add()
        await client.config.put("counter/visitors", "41")  # as the command line writes it
        assert await client.counter("visitors").add() == 42
        with pytest.raises(RequestInvalid, match="the sum holds no whole number of up to 600"):
            await client.counter("visitors").add(10**600 - 1)
        assert await client.counter("visitors").get() == 42
        for name in ("", "/site-7", "site-7/@/it"):
            with pytest.raises(RequestInvalid, match="the name of a counter"):
                client.counter(name)

    run(scenario)


def test_concurrent_additions_are_each_applied_once() -> None:
    async def main() -> None:
        made: list[int] = []

        async def add_some(client: Any) -> None:
            for _ in range(10):
                made.append(await client.counter("visitors").add())

        async with paxos.open_local(MACHINES, replicas=1) as client:
            async with trio.open_nursery() as nursery:
                for _ in range(8):
                    nursery.start_soon(add_some, client)
            assert sorted(made) == list(range(1, 81))
            assert await client.counter("visitors").get() == 80

    trio.run(main)


def test_slow_client_is_not_starved_by_concurrent_additions() -> None:
    async def scenario(client: Any) -> None:
        class Slow:
            query = client.query

            async def execute(self, machine, command):
                assert await client.counter("visitors").add() < 10, "it never gets through"
                return await client.execute(machine, command)

        assert await type(client.counter("visitors"))(Slow(), "visitors").add(100) == 101

    FLAVORS["trio"](scenario)


def test_add_command_encoding_is_stable() -> None:
    assert add_command("n", -12) == b"\x94\x01\x13\xa1n\xc4\x03-12"
