"""A cluster of the latest release and this tree loses no write under faults, whichever leads."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from pathlib import Path

import pytest
import trio

from tests.golden import release
from tests.upgrade.rolling import NODES, MixedCluster, bootstrap_with_old_release, running
from tests.waiting import until

pytestmark = pytest.mark.slow

WRITERS = 8
"""They never pause, so slots are batched and pipelined, and followers learn late."""

WRITES_PER_STEP = 200


class Trial:
    """Writes a new key each time, so that a later write cannot hide the loss of an earlier one."""

    def __init__(self, cluster: MixedCluster) -> None:
        self._cluster = cluster
        self._numbers = itertools.count()
        self._acknowledged: set[str] = set()

    async def write(self) -> None:
        """Write until canceled. A failed write or an unknown outcome fails the test."""
        for number in self._numbers:
            await self._cluster.client.config.put(f"trial/{number}", number)
            self._acknowledged.add(f"trial/{number}")

    async def step(self) -> None:
        """Wait for more writes of both releases' clients, and verify all of them."""
        wanted = len(self._acknowledged) + WRITES_PER_STEP
        await until(lambda: len(self._acknowledged) >= wanted, "more writes are acknowledged")
        await self._cluster.step(3)
        expected = set(self._acknowledged)
        assert expected <= {each.key for each in await self._cluster.client.config.list("trial/")}

    async def lead(self, node: int) -> None:
        """Make ``node`` the leader."""
        while await self._cluster.leader() != node:
            arguments = (
                "transfer-leader",
                "--to",
                str(node),
                "--config",
                str(self._cluster.config),
            )
            await trio.run_process(release.command(*arguments), capture_stdout=True)
        await self.step()

    async def kill(self, *nodes: int) -> None:
        """Kill nodes, and restart them. A remaining majority must serve meanwhile."""
        await self._cluster.processes.kill(*nodes)
        if len(nodes) == 1:
            await self.step()
        await self._cluster.processes.start_all(nodes)
        await self.step()

    async def freeze(self, node: int) -> None:
        """Stop a node's process while the others serve."""
        assert await self._cluster.processes.pause(node)
        await self.step()
        self._cluster.processes.resume(node)
        await self.step()


@pytest.mark.parametrize("new", [{2, 3}, {1}], ids=["the release leads", "this tree leads"])
def test_mixed_cluster_under_kills_and_pauses_loses_no_write(
    tmp_path: Path, unpacked: Callable[[release.Release], Path], new: set[int]
) -> None:
    cluster = bootstrap_with_old_release(
        tmp_path, unpacked(release.LATEST), "segments", entries=500
    )
    cluster.new = new

    async def run() -> None:
        async with running(cluster, NODES):
            async with trio.open_nursery() as nursery:
                trial = Trial(cluster)
                for _ in range(WRITERS):
                    nursery.start_soon(trial.write)
                # Node 1 leads before each fault, so its quorum always has the other version.
                for fault, nodes in (
                    (trial.kill, [2]),
                    (trial.freeze, [3]),
                    (trial.freeze, [1]),
                    (trial.kill, [1]),
                    (trial.kill, NODES),
                ):
                    await trial.lead(1)
                    await fault(*nodes)
                nursery.cancel_scope.cancel()
            await cluster.end_load()

    trio.run(run)
