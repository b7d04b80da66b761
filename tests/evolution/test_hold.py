"""The hold on a version, and a migration that outlasts the election timeout, under load."""

from __future__ import annotations

import sys

import pytest
import trio

from tests.evolution.deployments import VERSION_2, deploy
from tests.evolution.rollout import NODES, ORIGINAL, Rollout, edited, under_load

pytestmark = pytest.mark.slow


async def run(rollout: Rollout, *arguments: str) -> str:
    command = [sys.executable, "-m", "paxos.cli", *arguments, "--config", str(rollout.file.path)]
    done = await trio.run_process(command, capture_stdout=True, capture_stderr=True)
    return " ".join(done.stdout.decode().split())


async def wait_on_every_node(rollout: Rollout, key: str, value: int) -> None:
    for node in NODES:
        await rollout.wait_for(lambda status: status[key] == value, [node])


def test_version_hold_allows_dry_run_and_rollback_and_activates_on_release(tmp_path):
    async def main() -> None:
        async with under_load(tmp_path) as rollout:
            assert "on hold" in await run(rollout, "upgrade", "--hold")
            await run(rollout, "member", "update", "1", "--priority", "5")
            await deploy(rollout, edited(VERSION_2))
            await wait_on_every_node(rollout, "rehearsed", 2)
            shown = await run(rollout, "status")
            assert "version 1 in force" in shown
            assert "rehearsed on nodes 1, 2, 3" in shown
            assert "on hold until `paxos upgrade --release`" in shown
            await run(rollout, "backup", str(tmp_path / "before-version-2.backup"))
            await deploy(rollout, ORIGINAL, [1])
            await deploy(rollout, edited(VERSION_2), [1])
            await run(rollout, "upgrade", "--release")
            await wait_on_every_node(rollout, "version", 2)
            assert "on hold" not in await run(rollout, "status")

    trio.run(main)


def test_migration_that_outlasts_the_election_timeout_takes_effect(tmp_path):
    slow = {"shop.migrations += 1": "shop.migrations += 1; __import__('time').sleep(1.5)"}

    async def main() -> None:
        async with under_load(tmp_path) as rollout:
            await deploy(rollout, edited(VERSION_2 | slow))
            await wait_on_every_node(rollout, "version", 2)

    trio.run(main)
