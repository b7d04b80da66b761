"""A rolling upgrade from 0.10.0, while rejected commands keep leaking into a constant.

The leaked items are only in a node's memory. A node gets them back by replaying its log, but not
from a snapshot. So once there is a snapshot, the affected commands must pause for the upgrade.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
import trio

import paxos
from paxos import typed
from tests.golden import release
from tests.golden.carts import Add, Carts
from tests.upgrade.rolling import (
    NEVER,
    NODES,
    MixedCluster,
    bootstrap_with_old_release,
    pause,
    running,
)

pytestmark = pytest.mark.slow

PAUSE_S = 0.2


class Shoppers:
    """A line of new users. Each has a piano rejected, and then adds a pen."""

    def __init__(self, rolling: MixedCluster) -> None:
        self._rolling = rolling
        self._shop = typed.Client(rolling.client, "shop")
        self._acknowledged: dict[str, list[str]] = {}

    async def _serve(self) -> list[str]:
        user = f"user {len(self._acknowledged)}"
        with pytest.raises(paxos.CommandFailed, match="over the limit"):
            await self._shop.submit(Add(user, "piano"))
        self._acknowledged[user] = await self._shop.submit(Add(user, "pen"))
        return self._acknowledged[user]

    async def during(self, step: Callable[..., Awaitable[object]], *arguments: object) -> set[str]:
        """Shop during and after a step, check all writes, and return the items in the new carts."""
        items: set[str] = set()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(step, *arguments)
            while nursery.child_tasks:
                items.update(await self._serve())
                await pause(PAUSE_S)
        items.update(await self._serve())
        await self._rolling.step(5)
        assert await self._shop.read(Carts()) == self._acknowledged
        return items


@pytest.fixture
def rolling(tmp_path: Path, unpacked: Callable[[release.Release], Path]) -> MixedCluster:
    rolling = bootstrap_with_old_release(
        tmp_path,
        unpacked(release.V0_10),
        "segments",
        feature=release.V0_10.feature,
        entries=NEVER,
        machines=["shop=tests.golden.carts:machine"],
    )
    # This also raises the replay budget, so that only the tests take snapshots.
    text, count = re.subn(r"(?m)^snapshot_log_bytes = \S+", r"\g<0>000", rolling.config.read_text())
    assert count == 1
    rolling.config.write_text(text)
    return rolling


async def run_command(rolling: MixedCluster, name: str) -> None:
    await rolling.leader()
    await trio.run_process(release.command(name, "--config", str(rolling.config)))


async def assert_leak_has_ended(rolling: MixedCluster, shoppers: Shoppers) -> None:
    """Check nodes that keep running, one that replays the leaks, and one that loads a snapshot."""

    async def crash(node: int) -> None:
        await rolling.processes.kill(node)
        await rolling.processes.start(node)

    assert await shoppers.during(crash, 1) == {"pen"}
    await run_command(rolling, "snapshot")
    assert await shoppers.during(crash, 2) == {"pen"}
    await rolling.end_load()
    assert not [node for node in NODES if "diverged" in rolling.log(node)]


@pytest.mark.gate
def test_carts_survive_an_upgrade_and_a_downgrade_while_items_leak(rolling: MixedCluster) -> None:
    async def upgrade() -> None:
        async with running(rolling, NODES):
            shoppers = Shoppers(rolling)
            assert "piano" in await shoppers.during(rolling.leader)
            for node in NODES:
                await shoppers.during(rolling.upgrade, node)
            leader = await rolling.leader()
            await shoppers.during(rolling.go_back, leader)
            assert "piano" in await shoppers.during(rolling.upgrade, leader)
            await shoppers.during(run_command, rolling, "upgrade")
            await shoppers.during(rolling.wait_raised)
            await assert_leak_has_ended(rolling, shoppers)

    trio.run(upgrade)


def test_carts_survive_a_leak_before_a_snapshot_if_their_writers_pause(
    rolling: MixedCluster,
) -> None:
    async def upgrade() -> None:
        async with running(rolling, NODES):
            shoppers = Shoppers(rolling)
            assert "piano" in await shoppers.during(run_command, rolling, "snapshot")
            await run_command(rolling, "snapshot")
            for node in NODES:
                await rolling.upgrade(node)
                await rolling.step()
            await run_command(rolling, "upgrade")
            await rolling.wait_raised()
            await assert_leak_has_ended(rolling, shoppers)

    trio.run(upgrade)
