"""The fault proxy: the effect of cuts, delay, loss and bandwidth limits on connections."""

from __future__ import annotations

import random
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import pytest
import trio

from jepsen_like.live.network import NORMAL_CONDITIONS, Link, LinkConditions
from jepsen_like.live.proxy import RETRANSMIT_TIMEOUT_MIN_S, FaultProxy, open_proxy
from paxos.support.exception_groups import unwrap_groups
from tests.waiting import HANG_GUARD_S

THERE, BACK = Link("c0", "n1"), Link("n1", "c0")
BOTH = [THERE, BACK]
"""Fails a test that hangs."""

QUIET_S = 0.05
"""How long to wait to confirm that nothing arrives. Loopback is a thousand times faster."""


class EchoClient:
    """A client of an echo server behind the proxy."""

    def __init__(self, proxy: FaultProxy) -> None:
        self.proxy = proxy
        self.address = proxy.address("c0", 1)
        self.dialled: list[trio.SocketStream] = []

    async def dial(self) -> trio.SocketStream:
        stream = await trio.open_tcp_stream(*self.address)
        self.dialled.append(stream)
        return stream


@asynccontextmanager
async def _echo_client() -> AsyncIterator[EchoClient]:
    async def echo(stream: trio.SocketStream) -> None:
        try:
            async for data in stream:
                await stream.send_all(data)
        except trio.BrokenResourceError:
            pass  # a cut

    async with trio.open_nursery() as nursery:
        listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, echo, listeners)
        node = listeners[0].socket.getsockname()
        async with open_proxy({1: node}, ["c0"], random.Random(1)) as proxy:
            wire = EchoClient(proxy)
            try:
                yield wire
            finally:
                for stream in wire.dialled:
                    await trio.aclose_forcefully(stream)
        nursery.cancel_scope.cancel()


def _run(act: Callable[[EchoClient], Awaitable[None]]) -> None:
    async def guarded() -> None:
        with trio.fail_after(HANG_GUARD_S):
            async with _echo_client() as wire:
                await act(wire)

    with unwrap_groups():
        trio.run(guarded)


async def _echoed(stream: trio.SocketStream, data: bytes) -> None:
    await stream.send_all(data)
    await _receive(stream, data)


async def _receive(stream: trio.SocketStream, data: bytes) -> None:
    got = b""
    while len(got) < len(data):
        more = await stream.receive_some()
        assert more, f"it ended after {got!r}"
        got += more
    assert got == data


async def _is_silent(stream: trio.SocketStream) -> bool:
    with trio.move_on_after(QUIET_S) as waiting:
        await stream.receive_some()
    return waiting.cancelled_caught


def test_healthy_link_forwards_all_data_and_counts_no_faults() -> None:
    async def act(wire: EchoClient) -> None:
        stream = await wire.dial()
        data = random.Random(2).randbytes(3_000_000)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(stream.send_all, data)
            await _receive(stream, data)
        assert wire.proxy.counters(BOTH) == (0, 0, 0)

    _run(act)


@pytest.mark.parametrize("cut", [THERE, BACK], ids=str)
def test_link_blocked_one_way_buffers_data_until_repaired(cut: Link) -> None:
    async def act(wire: EchoClient) -> None:
        stream = await wire.dial()
        await _echoed(stream, b"before")
        wire.proxy.cut([cut], "hold")
        await stream.send_all(b"during")
        assert await _is_silent(stream)
        assert wire.proxy.counters([cut]) == (6, 0, 0)
        other = BACK if cut == THERE else THERE
        assert wire.proxy.counters([other]) == (0, 0, 0)
        wire.proxy.repair([cut], "hold")
        await _receive(stream, b"during")
        await _echoed(stream, b"after")

    _run(act)


def test_connection_opened_on_a_blocked_link_works_after_repair() -> None:
    async def act(wire: EchoClient) -> None:
        wire.proxy.cut([BACK], "hold")
        stream = await wire.dial()
        await stream.send_all(b"hello")
        assert await _is_silent(stream)
        assert wire.proxy.counters([THERE]).blocked_traffic == 1
        wire.proxy.repair([BACK], "hold")
        await _receive(stream, b"hello")

    _run(act)


def test_link_that_is_reset_breaks_its_connections_and_refuses_new_ones() -> None:
    async def act(wire: EchoClient) -> None:
        stream = await wire.dial()
        await _echoed(stream, b"before")
        wire.proxy.cut(BOTH, "reset")
        assert wire.proxy.counters(BOTH).broken_connections == 1
        with pytest.raises(trio.BrokenResourceError):
            await stream.receive_some()
        refused = await wire.dial()
        with pytest.raises(trio.BrokenResourceError):
            await refused.receive_some()
        assert wire.proxy.counters(BOTH).blocked_traffic == 1
        wire.proxy.repair(BOTH, "reset")
        await _echoed(await wire.dial(), b"after")

    _run(act)


def test_link_cut_twice_works_only_after_both_repairs() -> None:
    async def act(wire: EchoClient) -> None:
        stream = await wire.dial()
        wire.proxy.cut(BOTH, "hold")
        wire.proxy.cut([THERE], "hold")
        wire.proxy.repair(BOTH, "hold")
        await stream.send_all(b"x")
        assert await _is_silent(stream)
        wire.proxy.repair([THERE], "hold")
        await _receive(stream, b"x")

    _run(act)


def test_heal_clears_all_link_faults() -> None:
    async def act(wire: EchoClient) -> None:
        stream = await wire.dial()
        wire.proxy.cut(BOTH, "hold")
        wire.proxy.cut(BOTH, "hold")
        wire.proxy.set_conditions(BOTH, LinkConditions(delay_s=3600))
        wire.proxy.heal()
        await _echoed(stream, b"after")

    _run(act)


@pytest.mark.parametrize(
    ("weather", "least_s"),
    [
        (LinkConditions(delay_s=0.05), 0.05),
        (LinkConditions(bytes_per_s=20_000), 0.05),
    ],
    ids=["delay", "bandwidth"],
)
def test_delay_and_bandwidth_limit_slow_the_data_and_are_counted(
    weather: LinkConditions, least_s: float
) -> None:
    async def act(wire: EchoClient) -> None:
        stream = await wire.dial()
        await _echoed(stream, b"before")
        wire.proxy.set_conditions([THERE], weather)
        began = trio.current_time()
        await stream.send_all(b"x" * 1000)
        await _receive(stream, b"x" * 1000)
        assert trio.current_time() - began >= least_s
        assert wire.proxy.counters([THERE]).degraded_traffic == 1000
        wire.proxy.set_conditions([THERE], NORMAL_CONDITIONS)
        await _echoed(stream, b"after")
        assert wire.proxy.counters([THERE]).degraded_traffic == 1000

    _run(act)


def test_rate_limited_data_trickles_and_its_backlog_ends_with_the_limit() -> None:
    async def act(wire: EchoClient) -> None:
        stream = await wire.dial()
        wire.proxy.set_conditions([THERE], LinkConditions(bytes_per_s=10_000))
        await stream.send_all(b"x" * 1_000_000)  # 100 s at that rate
        first = await stream.receive_some()
        wire.proxy.set_conditions([THERE], NORMAL_CONDITIONS)
        await _receive(stream, b"x" * (1_000_000 - len(first)))

    _run(act)


def test_packet_loss_adds_a_retransmission_delay_and_is_counted() -> None:
    async def act(wire: EchoClient) -> None:
        stream = await wire.dial()
        wire.proxy.set_conditions([THERE], LinkConditions(loss=0.3))
        began = trio.current_time()
        echoes = 0
        while not wire.proxy.counters([THERE]).degraded_traffic:
            await _echoed(stream, b"x")
            echoes += 1
        assert trio.current_time() - began >= RETRANSMIT_TIMEOUT_MIN_S
        assert wire.proxy.counters([THERE]).degraded_traffic == 1
        assert echoes < 100

    _run(act)


def test_proxy_stops_listening_when_its_context_exits() -> None:
    address: list[tuple[str, int]] = []

    async def act(wire: EchoClient) -> None:
        await wire.dial()
        address.append(wire.address)
        raise KeyError("in the middle")

    with pytest.raises(KeyError):
        _run(act)
    with socket.socket() as probe:
        assert probe.connect_ex(address[0]) != 0
