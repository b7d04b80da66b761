"""Backups are atomic, checksummed, and include every acknowledged write."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable
from pathlib import Path

import pytest

from paxos.client.admin.backup import POLL_INTERVAL_S
from paxos.client.admin.requests import AdminRefused
from paxos.codec.snapshot import encode
from paxos.core.config import Part
from paxos.core.messages import SnapshotName
from paxos.errors import NoReplicaReachable, RequestRefused
from paxos.operations.backups import (
    STALL_TIMEOUT_S,
    BackupHeader,
    BackupInvalid,
    open_backup,
    take_backup,
    verify_backup,
)
from paxos.operations.membership_plans import DirectoryTaken
from tests.cli.replicas import paxos
from tests.operations.clusters import FakeCluster, configuration, member
from tests.operations.states import state

THROUGH = 7


class SnapshotSourceCluster(FakeCluster):
    """Three nodes with snapshots; node 1 leads, node 2 is a little behind node 3."""

    def __init__(self) -> None:
        super().__init__(configuration(member(1), member(2), member(3), member(4, Part.WITNESS)))
        self.decided_through = THROUGH
        for node in (1, 2, 3, 4):
            self.start(member(node), THROUGH if node != 2 else THROUGH - 1)
        self.running[member(1).url]["role"] = "leader"
        self.asked: list[str] = []
        self.gone = 0
        """How many snapshots are superseded before they are fetched."""
        self.behind = 0
        """How many snapshots are of a slot before the last one."""
        self.refusing: set[str] = set()
        self.acknowledged_through = THROUGH
        """The leader's position, even if member discovery did not reach it."""
        self.leaderless = False

    async def barrier(self) -> int:
        if self.leaderless:
            raise RequestRefused("no replica led")
        return self.acknowledged_through

    async def take_snapshot(self, url: str) -> SnapshotName:
        self.asked.append(url)
        if url in self.refusing:
            raise AdminRefused("its disk is full")
        through = self.acknowledged_through
        if self.behind:
            self.behind -= 1
            through -= 1
        data = b"".join(encode(state(through)))
        return SnapshotName(through, len(data), hashlib.blake2b(data, digest_size=16).digest())

    async def take_snapshot_without_quorum(self, url):
        return await self.take_snapshot(url)

    async def fetch_snapshot(
        self, url: str, name: SnapshotName, write: Callable[[bytes], None]
    ) -> None:
        data = b"".join(encode(state(name.through)))
        write(data[:100])
        if self.gone:
            self.gone -= 1
            raise LookupError("superseded")
        write(data[100:])


def names(directory: Path) -> list[str]:
    return sorted(each.name for each in directory.iterdir())


async def backed_up(
    cluster: SnapshotSourceCluster, path: Path, node: int | None = None
) -> BackupHeader:
    return await take_backup(cluster, path, node=node, cluster_file="alpha = 64\n", version="1.0")


async def test_backup_contains_the_state_and_cluster_metadata(tmp_path: Path) -> None:
    path = tmp_path / "b"
    head = await backed_up(SnapshotSourceCluster(), path)
    found, snapshot_head = verify_backup(path)
    assert found.head == head
    assert (head.cluster_id, head.through, head.cluster_file) == ("c" * 32, THROUGH, "alpha = 64\n")
    assert snapshot_head == state(THROUGH).head
    assert list(found.snapshot.parts()) == list(state(THROUGH).parts())
    assert names(tmp_path) == ["b"]


async def test_backup_prefers_the_most_up_to_date_follower(tmp_path: Path) -> None:
    cluster = SnapshotSourceCluster()
    assert (await backed_up(cluster, tmp_path / "b")).node == 3
    cluster.refusing = {member(3).url, member(2).url}
    assert (await backed_up(cluster, tmp_path / "c")).node == 1
    assert cluster.asked[1:] == [member(3).url, member(2).url, member(1).url]
    assert (await backed_up(SnapshotSourceCluster(), tmp_path / "d", node=2)).node == 2


async def test_backup_includes_everything_decided_before_the_request(tmp_path: Path) -> None:
    cluster = SnapshotSourceCluster()
    cluster.behind = 3
    assert (await backed_up(cluster, tmp_path / "b")).through == THROUGH
    assert len(cluster.asked) == 4


async def test_backup_uses_the_read_barrier_when_leader_status_is_unavailable(
    tmp_path: Path,
) -> None:
    cluster = SnapshotSourceCluster()
    del cluster.running[member(1).url]
    cluster.acknowledged_through, cluster.behind = THROUGH + 2, 1
    assert (await backed_up(cluster, tmp_path / "b")).through == THROUGH + 2


async def test_backup_without_a_leader_is_refused_unless_a_node_is_specified(
    tmp_path: Path,
) -> None:
    cluster = SnapshotSourceCluster()
    cluster.leaderless = True
    with pytest.raises(RequestRefused, match=r"no replica led.*--node"):
        await backed_up(cluster, tmp_path / "b")
    assert names(tmp_path) == []
    assert (await backed_up(cluster, tmp_path / "b", node=2)).through == THROUGH


@pytest.mark.parametrize("trouble", ["none", "no leader", "refusal", "timeout"])
async def test_backup_of_a_node_is_marked_unless_a_majority_confirms_it(tmp_path, trouble):
    cluster, path = SnapshotSourceCluster(), tmp_path / "b"
    cluster.leaderless = trouble == "no leader"
    cluster.take_snapshot_without_quorum = cluster.take_snapshot

    async def wait_for_confirmation(url):
        raise AdminRefused("unconfirmed") if trouble == "refusal" else NoReplicaReachable("silent")

    if trouble in ("refusal", "timeout"):
        cluster.take_snapshot = wait_for_confirmation
    await backed_up(cluster, path, node=3)
    assert verify_backup(path)[0].head.is_unconfirmed == (trouble != "none")
    # Release 1.1.0 refuses a file with any other metadata.
    released = {"cluster_id", "node", "version", "through", "size", "digest", "cluster_file"}
    metadata = json.loads(path.read_bytes().splitlines()[1])
    assert (metadata.keys() == released) == (trouble == "none")


async def test_restore_of_an_unconfirmed_backup_needs_consent(tmp_path):
    cluster, path = SnapshotSourceCluster(), tmp_path / "b"
    cluster.leaderless = True
    await take_backup(cluster, path, node=3, version="1.0")
    assert "without a majority" in paxos("backup", "--verify", str(path)).output
    refused = paxos("restore", str(path), str(tmp_path / "new"), "--replicas", "1")
    assert refused.exit_code == 1
    assert "--accept-loss" in refused.output
    assert names(tmp_path) == ["b"]


@pytest.mark.slow
async def test_backup_falls_back_to_another_node_if_one_keeps_lagging(tmp_path: Path) -> None:
    cluster = SnapshotSourceCluster()
    polls = round(STALL_TIMEOUT_S / POLL_INTERVAL_S)
    cluster.behind = polls + 1
    assert (await backed_up(cluster, tmp_path / "b")).node == 2
    cluster.behind = 10 * polls
    with pytest.raises(NoReplicaReachable, match="is at slot 6, behind slot 7"):
        await backed_up(cluster, tmp_path / "c", node=3)


async def test_backup_retries_if_the_snapshot_is_superseded(tmp_path: Path) -> None:
    cluster = SnapshotSourceCluster()
    cluster.gone = 2
    await backed_up(cluster, tmp_path / "b")
    verify_backup(tmp_path / "b")
    cluster.gone = 99
    with pytest.raises(NoReplicaReachable, match="before the download finished"):
        await backed_up(cluster, tmp_path / "c")
    assert names(tmp_path) == ["b"]


async def test_backup_rejected_by_every_node_raises_and_leaves_no_file(tmp_path: Path) -> None:
    cluster = SnapshotSourceCluster()
    cluster.refusing = set(cluster.running)
    with pytest.raises(AdminRefused, match="disk is full"):
        await backed_up(cluster, tmp_path / "b")
    assert names(tmp_path) == []


async def test_backup_never_overwrites_an_existing_file(tmp_path: Path) -> None:
    path = tmp_path / "b"
    path.write_text("mine")
    with pytest.raises(DirectoryTaken, match="never overwrites"):
        await backed_up(SnapshotSourceCluster(), path)
    assert path.read_text() == "mine"


async def test_backup_verification_detects_bit_flips(tmp_path: Path) -> None:
    path = tmp_path / "b"
    await backed_up(SnapshotSourceCluster(), path)
    whole = path.read_bytes()
    places = [*range(0, len(whole), 7), *range(len(whole) - 20, len(whole))]
    for place in places:
        spoilt = bytearray(whole)
        spoilt[place] ^= 0x10
        path.write_bytes(spoilt)
        with pytest.raises(BackupInvalid, match=r"b: "):
            verify_backup(path)


async def test_truncated_or_extended_backup_is_rejected_on_open(tmp_path: Path) -> None:
    path = tmp_path / "b"
    await backed_up(SnapshotSourceCluster(), path)
    whole = path.read_bytes()
    for length in (0, 1, 30, len(whole) // 2, len(whole) - 1):
        path.write_bytes(whole[:length])
        with pytest.raises(BackupInvalid):
            open_backup(path)
    path.write_bytes(whole + b"\0")
    with pytest.raises(BackupInvalid, match="truncated or has trailing data"):
        open_backup(path)
