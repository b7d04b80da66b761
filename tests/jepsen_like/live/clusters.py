"""Clusters of real processes under a continuous write load, for fault injection tests."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import trio

from jepsen_like.live.cluster import LiveCluster, open_cluster
from paxos.core.errors import PaxosError
from paxos.support.exception_groups import unwrap_groups
from statemachines.edge_config.client import EdgeConfigClient
from tests.waiting import until

HANG_TIMEOUT_S = 120.0
"""Fails a test that hangs."""

LEADER_TIMEOUT_S = 60.0
MACHINES = {"config": "statemachines.edge_config:EdgeConfig"}


def run(directory: Path, act: Callable[[LiveCluster], Awaitable[None]], **options: Any) -> None:
    """Run ``act`` on a cluster that has a leader."""

    async def guarded() -> None:
        with trio.fail_after(HANG_TIMEOUT_S):
            async with open_cluster(directory, machines=MACHINES, **options) as cluster:
                await cluster.wait_for_leader(LEADER_TIMEOUT_S)
                await act(cluster)

    with unwrap_groups():
        trio.run(guarded)


async def wait_fully_connected(cluster: LiveCluster) -> None:
    """Wait until every node is connected to all others and receives new writes.

    A connection that was just cut may only appear to be up: until TCP retransmits, it carries
    nothing that a second fault could withhold. A client must be writing.
    """
    goal = 0

    async def is_fully_connected() -> bool:
        nonlocal goal
        rows = [status for status in (await cluster.statuses()).values() if status is not None]
        whole = [row for row in rows if len(row["peers"]) == len(cluster.nodes) - 1]
        if not goal or len(whole) < len(cluster.nodes):
            goal = max((row["applied_through"] + 1 for row in rows), default=0)
            return False
        return all(row["applied_through"] >= goal for row in rows)

    await until(is_fully_connected)


class Load:
    """Clients that write one value after another."""

    def __init__(self, value: bytes) -> None:
        self.in_flight = 0
        self.done = 0
        self._value = value
        self._progress = trio.Event()

    async def wait_progress(self, count: int = 1) -> None:
        """Wait until ``count`` more writes are acknowledged."""
        wanted = self.done + count
        while self.done < wanted:
            await self._progress.wait()

    async def write(self, cluster: LiveCluster, site: int) -> None:
        """Write until cancelled."""
        async with cluster.open_client(site, timeout=2.0) as client:
            store = EdgeConfigClient(client)
            while True:
                self.in_flight += 1
                try:
                    await store.put(f"k{site}", self._value)
                    self.done += 1
                    self._progress.set()
                    self._progress = trio.Event()
                except PaxosError:
                    pass  # refusals and unknown outcomes are expected under faults
                finally:
                    self.in_flight -= 1


@asynccontextmanager
async def under_load(cluster: LiveCluster, *, clients: int = 4) -> AsyncIterator[Load]:
    """Have clients write inside the context, which begins when the first write is acknowledged."""
    load = Load(b"v" * 100)
    async with trio.open_nursery() as nursery:
        for number in range(clients):
            nursery.start_soon(load.write, cluster, number % len(cluster.sites))
        await load.wait_progress()
        yield load
        nursery.cancel_scope.cancel()


def process_exists(pid: int) -> bool:
    """Return whether a process exists, even as a zombie."""
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True
