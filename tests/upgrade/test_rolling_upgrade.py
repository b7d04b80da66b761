"""Rolling upgrades under load: from the latest release to a new feature level, and back."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from pathlib import Path

import pytest
import trio

from paxos import cluster
from paxos.client.admin.requests import AdminRefused
from paxos.core.config import FEATURE
from tests.golden import release
from tests.upgrade.rolling import (
    NODES,
    PAUSE_S,
    WRITERS,
    MixedCluster,
    bootstrap_with_old_release,
    compacted,
    pause,
    raise_feature,
    running,
)


@pytest.mark.slow
def test_rolling_upgrade_serves_throughout_and_then_raises_the_feature_level(
    tmp_path: Path, unpacked: Callable[[release.Release], Path]
) -> None:
    feature = release.LATEST.feature
    rolling = bootstrap_with_old_release(tmp_path, unpacked(release.LATEST), "sqlite")

    async def roll() -> None:
        async with running(rolling, NODES):
            await rolling.leader()
            await rolling.upgrade(3)
            await rolling.step()
            # The upgraded node leads two nodes of the older release.
            await rolling.make_leader_new()
            await rolling.step()
            with pytest.raises(AdminRefused, match="feature level"):
                await raise_feature(rolling)
            # A rollback works: nothing was written that the older release cannot read.
            await rolling.go_back(3)
            await rolling.step()
            for node in (3, 1, 2):
                await rolling.upgrade(node)
                await rolling.step()
            seen = await rolling.statuses()
            assert {each["configuration"]["feature"] for each in seen.values()} == {feature}
            await rolling.leader()
            await raise_feature(rolling)
            await rolling.wait_raised()
            await rolling.step()
            await rolling.wait_statuses(compacted, "all nodes have a snapshot and compacted")
            await rolling.end_load()

    trio.run(roll)


class Ledger:
    """Writes of one key each, so that a later write cannot hide the loss of an earlier one."""

    def __init__(self, rolling: MixedCluster) -> None:
        self._rolling = rolling
        self._numbers = itertools.count()
        self.acknowledged: dict[str, int] = {}

    async def write(self) -> None:
        """Write until canceled. A failed write or an unknown outcome fails the test."""
        for number in self._numbers:
            key = f"ledger/{number}"
            await self._rolling.client.config.put(key, number)
            self.acknowledged[key] = number
            await pause(PAUSE_S)

    async def find_lost(self) -> list[str]:
        """Return the keys of acknowledged writes that a linearizable read misses."""
        expected = dict(self.acknowledged)
        found = {e.key: e.value for e in await self._rolling.client.config.list("ledger/")}
        return [key for key, number in expected.items() if found.get(key) != number]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("storage", "crashes"),
    [
        pytest.param("segments", False, id="segments-stopped", marks=pytest.mark.gate),
        pytest.param("sqlite", True, id="sqlite-killed"),
    ],
)
def test_upgrade_from_the_latest_release_and_downgrade_under_load_lose_no_write(
    tmp_path: Path, unpacked: Callable[[release.Release], Path], storage: str, crashes: bool
) -> None:
    feature = release.LATEST.feature
    rolling = bootstrap_with_old_release(
        tmp_path, unpacked(release.LATEST), storage, feature=feature, entries=200
    )
    ledger = Ledger(rolling)

    async def switch(node: int) -> None:
        """Restart a node with the other code, and let it lead."""
        if crashes:
            await rolling.processes.kill(node)
        else:
            assert await rolling.processes.stop(node) == 0
        await rolling.step()
        rolling.new ^= {node}
        await rolling.processes.start(node)
        await rolling.step()
        if await rolling.leader() != node:
            await run_command("transfer-leader", "--to", str(node))
        await rolling.step(100)
        assert await ledger.find_lost() == []

    async def run_command(*arguments: str) -> None:
        command = release.command(*arguments, "--config", str(rolling.config))
        await trio.run_process(command, capture_stdout=True)

    async def switch_all(direction: str) -> None:
        before = len(ledger.acknowledged)
        for node in NODES:
            await switch(node)
        for seen in (await rolling.statuses()).values():
            assert seen["configuration"]["feature"] == feature
            assert (seen["version"] == release.LATEST.version) == (not rolling.new)
        count, lost = len(ledger.acknowledged) - before, await ledger.find_lost()
        print(f"{direction}: {count} writes of distinct keys acknowledged, {len(lost)} lost")
        assert count > 0
        assert lost == []

    async def roll() -> None:
        async with running(rolling, NODES):
            await rolling.leader()
            async with trio.open_nursery() as writers:
                for _ in range(WRITERS):
                    writers.start_soon(ledger.write)
                await switch_all(f"upgrade from {release.LATEST.version}")
                if feature == FEATURE:  # with no level to raise, it must not prevent a downgrade
                    await run_command("upgrade")
                for entry in cluster.load(rolling.config).nodes:  # for the release to read
                    await rolling.client.take_snapshot(entry.url)
                await rolling.step()
                await switch_all(f"downgrade to {release.LATEST.version}")
                writers.cancel_scope.cancel()
            await rolling.end_load()
            assert await ledger.find_lost() == []

    trio.run(roll)
