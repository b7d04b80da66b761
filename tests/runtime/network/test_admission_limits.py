"""Client connection limits: admission, eviction and logging."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest
import structlog

from paxos.logging import rate_limit
from paxos.net.handshake import OPERATOR_FEATURE
from paxos.runtime.network import admission, connections
from paxos.runtime.network.connections import ClientDown
from paxos.runtime.options import NodeOptions
from tests.runtime.network.connection_harness import (
    CLIENT,
    Network,
    Node,
    RawConnection,
    elapse,
    run_on_network,
)
from tests.waiting import until

OPERATOR = replace(CLIENT, feature=OPERATOR_FEATURE)
CLIENTS_MAX = 3


@pytest.fixture
def logged() -> Iterator[list[Any]]:
    """What the nodes log meanwhile."""
    structlog.configure()
    try:
        with structlog.testing.capture_logs() as entries:
            yield entries
    finally:
        structlog.reset_defaults()


async def node_at_limit(world: Network, busy: bool = False) -> tuple[Node, list[RawConnection]]:
    """Return a node at its connection limit, and its clients."""
    one = await world.node(1, options=NodeOptions(clients_max=CLIENTS_MAX))
    clients = [await world.stranger() for _ in range(CLIENTS_MAX)]
    for client in clients:
        client.say(CLIENT)
        await client.welcome()
        await elapse(0.01)
    if busy:
        one.links._limits._is_client_waiting = lambda _: True
    await elapse(admission.IDLE_EVICTION_S)
    return one, clients


def test_new_client_evicts_the_longest_idle_connection() -> None:
    async def test(world: Network) -> None:
        one, clients = await node_at_limit(world)
        clients[0].say(b"a request")
        await until(lambda: one.frames)
        assert one.links.reply(1, [b"answer"])
        newcomer = await world.stranger()
        newcomer.say(CLIENT)
        await newcomer.welcome()
        await one.until_event(ClientDown(2))
        assert one.links.status().clients == CLIENTS_MAX

    run_on_network(test)


def test_client_with_a_pending_request_is_not_evicted_until_it_times_out() -> None:
    async def test(world: Network) -> None:
        one, clients = await node_at_limit(world)
        for client in clients:
            client.say(b"a request")
        await until(lambda: len(one.frames) == CLIENTS_MAX)
        for wait_s, is_let_in in (
            (2 * admission.IDLE_EVICTION_S, False),
            (admission.NO_RESPONSE_EVICTION_S, True),
        ):
            await elapse(wait_s)
            newcomer = await world.stranger()
            newcomer.say(CLIENT)
            if is_let_in:
                await newcomer.welcome()
            else:
                assert "none of them is idle" in await newcomer.refusal()

    run_on_network(test)


def test_operator_is_admitted_at_the_client_limit() -> None:
    async def test(world: Network) -> None:
        await node_at_limit(world, busy=True)
        newcomer, operator = await world.stranger(), await world.stranger()
        newcomer.say(CLIENT)
        assert f"node 1 has {CLIENTS_MAX} client connections, its limit" in await newcomer.refusal()
        operator.say(OPERATOR)
        await operator.welcome()

    run_on_network(test)


def test_operators_have_a_separate_connection_limit() -> None:
    async def test(world: Network) -> None:
        one = await world.node(1, options=NodeOptions(clients_max=CLIENTS_MAX))
        one.links._limits._is_client_waiting = lambda _: True
        for hello, places in (
            (OPERATOR, admission.OPERATOR_CONNECTIONS_MAX),
            (CLIENT, CLIENTS_MAX),
        ):
            for _ in range(places):
                each = await world.stranger()
                each.say(hello)
                await each.welcome()
            late = await world.stranger()
            late.say(hello)
            assert f"has {places} c" in await late.refusal()

    run_on_network(test)


def test_rejection_logging_is_rate_limited(logged: list[Any]) -> None:
    async def test(world: Network) -> None:
        await node_at_limit(world, busy=True)
        for _ in range(100):
            newcomer = await world.stranger()
            newcomer.say(CLIENT)
            await newcomer.refusal()
        await elapse(rate_limit.INTERVAL_S + 1)

    run_on_network(test)
    first, count = [each for each in logged if each["event"] == "connection refused"]
    assert first["why"] == count["why"]
    assert "client connections" in first["why"]
    assert count["more"] == 99


def test_client_from_a_new_address_evicts_one_from_the_most_connected_address() -> None:
    async def test(world: Network) -> None:
        one = await world.node(1, options=NodeOptions(clients_max=CLIENTS_MAX))
        one.links._limits._is_client_waiting = lambda _: True
        for number in range(CLIENTS_MAX):
            greedy = await world.stranger(name=f"greedy:{number}")
            greedy.say(CLIENT)
            await greedy.welcome()
        # Each new address evicts one connection, until all addresses have equal shares.
        for name in ("honest:1", "other:1"):
            newcomer = await world.stranger(name=name)
            newcomer.say(CLIENT)
            await newcomer.welcome()
        assert [event.client for event in one.events if isinstance(event, ClientDown)] == [1, 2]
        late = await world.stranger(name="honest:2")
        late.say(CLIENT)
        assert "none of them is idle" in await late.refusal()

    run_on_network(test)


def test_pending_handshakes_from_one_address_do_not_evict_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(admission, "PENDING_HANDSHAKES_MAX", 3)

    async def test(world: Network) -> None:
        await world.node(1)
        honest = await world.stranger(name="honest:1")
        crowd = [await world.stranger(name=f"crowd:{number}") for number in range(5)]
        assert [each.channel.closed for each in crowd] == [True, True, True, False, False]
        honest.say(CLIENT)
        await honest.welcome()

    run_on_network(test)


def test_send_buffers_are_limited_per_client_address() -> None:
    async def test(world: Network) -> None:
        most = 1_000_000
        one = await world.node(1, options=NodeOptions(client_unsent_bytes_max=most))
        names = [*(f"lazy:{number}" for number in range(6)), "honest:1"]
        for name in names:
            each = await world.stranger(name=name)
            each.say(CLIENT)
            await each.welcome()
        for client in range(1, len(names) + 1):
            assert one.links.reply(client, [bytes(100_000)] * 12)
        held = [one.links.client_unsent_bytes(client) for client in range(1, 7)]
        assert admission.GROUP_SEND_BUFFER_FACTOR * most < sum(held)
        await elapse(10 * connections.CHECK_INTERVAL_S)
        held = [one.links.client_unsent_bytes(client) for client in range(1, 7)]
        assert most < sum(held) <= admission.GROUP_SEND_BUFFER_FACTOR * most
        assert one.links.client_unsent_bytes(7)

    run_on_network(test)
