"""A downgrade after the feature level was raised fails with a clear error and loses no data."""

from __future__ import annotations

import hashlib
import sqlite3
import subprocess
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest
import trio

from paxos.core.config import FEATURE
from paxos.testing.processes import ReplicaProcessFailed
from tests.golden import release
from tests.upgrade.rolling import (
    FEW_ENTRIES,
    NEVER,
    NODES,
    WAIT_S,
    MixedCluster,
    bootstrap_with_old_release,
    compacted,
    raise_feature,
    running,
)

pytestmark = pytest.mark.slow


AT_A_LOWER_LEVEL = [each for each in release.SINCE_0_8 if each.feature < FEATURE]
"""A release at this tree's level has nothing to refuse; see ``test_rolling_upgrade.py``."""

FEATURE_LEVEL_ERROR = f"but the cluster requires level {FEATURE}: upgrade it"
"""The error that this release sends to an older peer."""


def fingerprint(directory: Path) -> dict[str, str]:
    """Return the digest of each file in a data directory, except lock and temporary files."""
    return {
        path.name: hashlib.blake2b(path.read_bytes()).hexdigest()
        for path in sorted(directory.iterdir())
        if path.name != "lock" and path.suffix != ".tmp"
    }


def fingerprint_rows(directory: Path) -> dict[str, object]:
    """Like ``fingerprint``, but with the rows of a database instead of its bytes."""
    files, database = fingerprint(directory), directory / "log.sqlite3"
    if not database.exists():
        return files
    if files.get("log.sqlite3-wal") == hashlib.blake2b(b"").hexdigest():
        del files["log.sqlite3-wal"]  # SQLite creates an empty one even to read
    with closing(sqlite3.connect(f"file:{database}?immutable=1", uri=True)) as connection:
        return files | {database.name: list(connection.iterdump())}


async def start_old_release(rolling: MixedCluster, node: int, describe=fingerprint) -> str:
    """Restart a node with the older release, and return its startup error."""
    assert await rolling.processes.stop(node) == 0
    directory = rolling.config.parent / f"node-{node}"
    before = describe(directory)
    rolling.new.remove(node)
    with pytest.raises(ReplicaProcessFailed) as caught:
        await rolling.processes.start(node)
    assert describe(directory) == before
    rolling.new.add(node)
    await rolling.processes.start(node)
    return str(caught.value)


async def assert_old_release_is_rejected(rolling: MixedCluster, node: int) -> None:
    """Run the older release on a log from before the upgrade, and check that peers reject it."""
    rolling.new.remove(node)
    await rolling.processes.start(node)
    # The accepting side rejects it; the dialing side logs the same reason.
    with trio.fail_after(WAIT_S):
        while not any(FEATURE_LEVEL_ERROR in rolling.log(each) for each in NODES):
            await rolling.step(10)
    # A peer that dials it is connected briefly, until it has read the handshake response.
    with trio.fail_after(WAIT_S):
        while (seen := (await rolling.statuses())[node])["peers"]:
            await rolling.step(1)
    assert seen["leader"] == 0
    assert await rolling.processes.stop(node) == 0
    rolling.new.add(node)
    await rolling.processes.start(node)


@pytest.mark.parametrize("storage", release.STORAGES)
@pytest.mark.parametrize("has_compacted", [False, True], ids=["a change", "a compacted log"])
@pytest.mark.parametrize("recorded", release.SINCE_1_0, ids=lambda each: each.version)
def test_release_can_rejoin_until_the_level_is_raised_and_then_refuses_the_directory(
    tmp_path: Path,
    unpacked: Callable[[release.Release], Path],
    recorded: release.Release,
    storage: str,
    has_compacted: bool,
) -> None:
    rolling = bootstrap_with_old_release(
        tmp_path,
        unpacked(recorded),
        storage,
        feature=recorded.feature,
        entries=FEW_ENTRIES if has_compacted else NEVER,
    )
    rolling.new.update(NODES)

    async def downgrade() -> None:
        async with running(rolling, NODES):
            await rolling.step(60)
            if has_compacted:
                await rolling.wait_statuses(compacted, "all nodes have compacted")
            for change_release in (rolling.go_back, rolling.upgrade):
                for node in NODES:
                    await change_release(node)
                await rolling.step()
            await rolling.leader()
            await raise_feature(rolling)
            await rolling.step(60)
            await rolling.wait_raised()
            if has_compacted:
                await rolling.step(200)  # until the change is compacted
            # The switch may cause a snapshot. The release opens its database before it
            # reads one, which marks it as in use and then as closed.
            refusal = " ".join((await start_old_release(rolling, 2, fingerprint_rows)).split())
            if (storage, has_compacted) == ("sqlite", False):
                is_explained = recorded.version == "1.1.0"  # 8 is the format of level 13
                assert ("has format 8" if is_explained else "it begins with 8") in refusal
            else:
                assert "the version that wrote it" in refusal or "has format 6" in refusal
            await rolling.step()
            await rolling.end_load()

    trio.run(downgrade)


@pytest.mark.parametrize("recorded", AT_A_LOWER_LEVEL, ids=lambda each: each.version)
def test_release_refuses_a_cluster_that_was_created_at_a_later_level(
    tmp_path: Path, unpacked: Callable[[release.Release], Path], recorded: release.Release
) -> None:
    subprocess.run(release.command("init", str(tmp_path / "new"), "--replicas", "1"), check=True)
    before = fingerprint(tmp_path / "new" / "node-1")
    arguments = ["serve", "--config", str(tmp_path / "new" / "cluster.toml"), "--node", "1"]
    refused = release.run(unpacked(recorded), arguments)
    assert refused.returncode != 0
    expected = f"supports feature levels up to {recorded.feature}; upgrade to a later release"
    assert expected in refused.stderr.decode()
    assert fingerprint(tmp_path / "new" / "node-1") == before


def test_old_release_with_a_pre_upgrade_log_is_rejected_by_peers(
    tmp_path: Path, unpacked: Callable[[release.Release], Path]
) -> None:
    old, feature = unpacked(release.LATEST), release.LATEST.feature
    rolling = bootstrap_with_old_release(tmp_path, old, "segments", feature=feature)
    rolling.new.update(NODES)

    async def downgrade() -> None:
        async with running(rolling, NODES):
            leader = await rolling.leader()
            away = next(node for node in NODES if node != leader)
            await rolling.step()
            assert await rolling.processes.stop(away) == 0
            await raise_feature(rolling)
            await assert_old_release_is_rejected(rolling, away)
            await rolling.wait_raised()
            await rolling.end_load()

    trio.run(downgrade)
