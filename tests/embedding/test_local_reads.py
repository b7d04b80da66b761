"""Bounded-staleness reads from an embedded replica, which need no connection."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import combinations
from random import Random
from typing import Any

import pytest
import trio
import trio.testing

import paxos
from tests.runtime.conftest import NAME, Ledger
from transports.memory import MemoryNetwork

pytestmark = pytest.mark.usefixtures("autojump_clock")


@asynccontextmanager
async def three_embedded_nodes(
    seed: int = 0,
) -> AsyncIterator[tuple[list[Any], Callable[..., None]]]:
    """Yield the nodes, leader first, and a function that isolates one of them, or none."""
    file, network = paxos.memory_cluster(3, "n"), MemoryNetwork()

    def cut_off(node: Any = None) -> None:
        for pair in combinations(file.urls, 2):
            change = network.cut if node is not None and node.id in pair else network.heal
            change(*(f"n-{number}" for number in pair))

    async with AsyncExitStack() as stack:
        nodes = []
        for number in file.urls:
            transport = network.transport(f"n-{number}")
            opening = paxos.open_node(
                file,
                number,
                machines={NAME: Ledger()},
                transport_for=lambda _, transport=transport: transport,
                rng=Random(3 * seed + number),
            )
            nodes.append(await stack.enter_async_context(opening))
        await nodes[0].client.submit(NAME, b"first")
        leader = await nodes[0].wait_leader()
        yield sorted(nodes, key=lambda node: node.id != leader), cut_off


async def test_local_read_needs_no_other_task_but_is_a_trio_checkpoint() -> None:
    async with three_embedded_nodes() as ((_, node, _), _):
        await node.client.read(NAME, b"", max_age=10)  # now the node knows its age
        node.client._read_client.close()
        await trio.sleep(2)
        with trio.testing.assert_checkpoints():
            answer = await node.client.read(NAME, b"", max_age=10)
        assert (answer.data, answer.age) == (b"1", pytest.approx(2, abs=0.01))


async def test_local_read_is_refused_after_a_pause_that_only_the_wall_clock_shows(monkeypatch):
    async with three_embedded_nodes() as ((_, node, _), cut_off):
        await node.client.read(NAME, b"", max_age=600)
        cut_off(node)
        assert node.read_nowait(NAME, b"", 600, 0) is not None
        time_ns = time.time_ns
        monkeypatch.setattr(time, "time_ns", lambda: time_ns() + 3600 * 10**9)
        assert node.read_nowait(NAME, b"", 600, 0) is None


async def test_local_read_sees_the_clients_own_writes() -> None:
    async with three_embedded_nodes() as ((_, node, _), _):
        for count in range(2, 12):
            await node.client.submit(NAME, b"x")
            assert (await node.client.read(NAME, b"", max_age=60)).data == b"%d" % count


@pytest.mark.slow
async def test_steady_local_reads_refresh_before_max_age_is_reached() -> None:
    async with three_embedded_nodes() as ((_, node, _), _):
        for _ in range(100):
            assert (await node.client.read(NAME, b"", max_age=1)).age <= 0.6
            await trio.sleep(0.05)


@pytest.mark.slow
async def test_isolated_node_serves_reads_until_max_age_is_exceeded() -> None:
    async with three_embedded_nodes() as ((_, node, _), cut_off):
        await node.client.read(NAME, b"", max_age=5)
        cut_off(node)
        for age in (2, 4):
            await trio.sleep(2)
            answer = await node.client.read(NAME, b"", max_age=5)
            assert answer.age == pytest.approx(age, abs=0.01)
        await trio.sleep(2)
        with pytest.raises(paxos.RequestRefused, match="hears no leader"):
            await node.client.read(NAME, b"", max_age=5)


async def test_local_reads_raise_the_same_errors_as_remote_reads() -> None:
    async with three_embedded_nodes() as ((_, node, _), _):
        await node.client.read(NAME, b"", max_age=60)
        with pytest.raises(paxos.CommandFailed, match="no state machine is named 'other'"):
            await node.client.read("other", b"", max_age=60)
        with pytest.raises(TypeError, match="a query must be bytes"):
            await node.client.read(NAME, "text", max_age=60)
    assert node.read_nowait(NAME, b"", 60, 0) is None
    with pytest.raises(paxos.RequestRefused, match="closed"):
        await node.client.read(NAME, b"", max_age=60)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
async def test_reported_age_bounds_actual_staleness_under_partitions(seed: int) -> None:
    rng, acknowledged, answers = Random(seed), [], []

    async def write(node: Any) -> None:
        while True:
            await trio.sleep(rng.random() / 5)
            (outcome,) = await node.client.submit_many(NAME, [b"x"], timeout=1)
            if isinstance(outcome, paxos.Done):
                acknowledged.append((trio.current_time(), int(outcome.data)))

    async def read(node: Any, max_age: float) -> None:
        while True:
            await trio.sleep(rng.random() / 5)
            try:
                answer = await node.client.read(NAME, b"", max_age=max_age, timeout=1)
            except paxos.RequestRefused:
                continue
            answers.append((trio.current_time(), answer.age, int(answer.data)))

    async with three_embedded_nodes(seed) as (nodes, cut_off), trio.open_nursery() as nursery:
        for node in nodes:
            nursery.start_soon(write, node)
            for max_age in (0.1, 3):  # a read that waits must not keep the other from being stale
                nursery.start_soon(read, node, max_age)
        for follower in nodes[1:]:  # random partitions alone may never leave a node behind
            cut_off()
            await trio.sleep(2)
            cut_off(follower)
            await trio.sleep(3)
        for _ in range(6):
            cut_off(rng.choice([None, *nodes]))
            await trio.sleep(4 * rng.random())
        nursery.cancel_scope.cancel()

    def count_at(moment: float) -> int:
        return max((count for at, count in acknowledged if at < moment - 1e-5), default=0)

    assert all(count >= count_at(at - age) for at, age, count in answers)
    assert any(count < count_at(at) for at, _, count in answers)  # some reads were stale
