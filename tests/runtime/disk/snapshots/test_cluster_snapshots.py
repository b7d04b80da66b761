"""Snapshots in a running cluster: compaction, catch-up, repair of corruption, and backups."""

from __future__ import annotations

import hashlib
from typing import Any

import pytest
import trio

import paxos
from paxos.client.admin.requests import AdminRefused
from paxos.codec import snapshot as snapshot_format
from paxos.core.limits import Limits
from paxos.core.messages import SnapshotChunk, SnapshotName, SnapshotOffer
from paxos.operations.live import LiveCluster
from paxos.runtime.disk.snapshots.store import DOWNLOAD_CHECK_INTERVAL_S
from paxos.storage.base import Damage, Loaded
from paxos.storage.memory import MemoryStorage
from tests.waiting import until

pytestmark = pytest.mark.usefixtures("autojump_clock")

TINY = Limits(snapshot_entries=10, kept_entries=3, snapshot_chunk_bytes=100)


async def fill(client: paxos.Client, ledger_name: str, count: int, start: int = 0) -> None:
    """Submit ``count`` commands, each in a slot of its own."""
    for number in range(start, start + count):
        await client.submit(ledger_name, b"c%d" % number)


def commands(count: int) -> list[bytes]:
    return [b"c%d" % number for number in range(count)]


@pytest.mark.slow
async def test_snapshots_are_taken_at_equal_slots_and_the_log_is_compacted(
    memory_cluster: Any, ledger_name: str
) -> None:
    async with memory_cluster(limits=TINY) as cluster:
        await cluster.start()
        async with cluster.client() as client:
            await cluster.compacted(client, 50)
            await cluster.caught_up()
        digests: dict[int, set[str]] = {}
        for node in cluster.nodes.values():
            status = node.status()
            assert status["compacted_through"] <= status["snapshot"]["through"]
            assert status["snapshot"]["through"] - status["compacted_through"] <= 10
            assert status["snapshot_trouble"] == ""
            assert status["snapshot"]["through"] % TINY.snapshot_entries == 0
            digests.setdefault(status["snapshot"]["through"], set()).add(
                status["snapshot"]["digest"]
            )
        assert all(len(found) == 1 for found in digests.values())


@pytest.mark.slow
async def test_full_restart_after_compaction_keeps_all_acknowledged_commands(
    memory_cluster: Any, ledger_name: str
) -> None:
    async with memory_cluster(limits=TINY) as cluster:
        await cluster.start()
        async with cluster.client() as client:
            count = await cluster.compacted(client, 20)
            await cluster.kill()
            await cluster.start()
            everything = (await client.read(ledger_name, b"all", timeout=30)).data.split()
            assert everything == commands(count)
            # The snapshot includes the session, so the client continues to use it.
            assert (await client.submit(ledger_name, b"more")).data == b"%d" % (count + 1)
        await cluster.caught_up()


async def test_lagging_node_catches_up_from_a_chunked_snapshot(
    memory_cluster: Any, ledger_name: str
) -> None:
    async with memory_cluster(limits=TINY) as cluster:
        await cluster.start()
        async with cluster.client() as client:
            await fill(client, ledger_name, 5)
            await cluster.caught_up()
            away = await cluster.leader() % 3 + 1
            has = cluster.nodes[away].applied_through
            await cluster.kill(away)
            count = await cluster.compacted(client, has, start=5)
            await cluster.start(away)
            await cluster.caught_up()
            assert cluster.ledgers[away].commands == commands(count)
            served = sum(n.status()["snapshot_served_bytes"] for n in cluster.nodes.values())
            assert served > TINY.snapshot_chunk_bytes
            # It votes again: the cluster works with it and one other.
            other = next(n for n in cluster.nodes if n != away)
            await cluster.kill(other)
            last = await client.submit(ledger_name, b"last", timeout=30)
            assert last.data == b"%d" % (count + 1)


async def test_download_ends_when_the_log_overtakes_it(
    memory_cluster: Any, ledger_name: str
) -> None:
    async with memory_cluster() as cluster:
        await cluster.start()
        async with cluster.client() as client:
            leader = await cluster.leader()
            follower = cluster.nodes[leader % 3 + 1]
            name = SnapshotName(follower.applied_through + 5, 100, b"d" * 16)
            cluster.nodes[leader].send_to_peers(SnapshotOffer(name, name.through))
            cluster.nodes[leader].send_to_peers(SnapshotChunk(name, 0, b"first"))
            await until(lambda: follower.status()["fetching"])
            await trio.sleep(3 * DOWNLOAD_CHECK_INTERVAL_S)
            assert follower.status()["fetching"]["offset"] == 5  # a stalled download can resume
            await fill(client, ledger_name, 5)
            await cluster.caught_up()
            await trio.sleep(2 * DOWNLOAD_CHECK_INTERVAL_S)
            assert follower.status()["fetching"] is None


async def test_corrupt_snapshot_is_repaired_from_peers_automatically(
    memory_cluster: Any, ledger_name: str
) -> None:
    async with memory_cluster(limits=TINY) as cluster:
        storages = {n: MemoryStorage(cluster.file.identity(n)) for n in cluster.file.urls}
        for node, storage in storages.items():
            await cluster.start(node, storage=storage)
        async with cluster.client() as client:
            count = await cluster.compacted(client, 20)
            await cluster.kill(1)
            for name in storages[1].snapshots:
                storages[1].spoil_snapshot(name)
            await cluster.start(1, storage=storages[1].reopen())
            await cluster.caught_up()
            assert cluster.ledgers[1].commands == commands(count)
            await client.submit(ledger_name, b"more")
            assert cluster.nodes[1].status()["damage"] == []


async def test_node_with_corrupt_slots_starts_and_is_repaired_from_peers(
    memory_cluster: Any, ledger_name: str
) -> None:
    class Damaged(MemoryStorage):
        """A log that lost what was in slots 3 to 7, and no promise."""

        def load(self) -> Loaded:
            whole = super().load()
            kept = tuple(r for r in whole.records if not 3 <= getattr(r, "slot", 0) <= 7)
            return Loaded(kept, Damage(((3, 7),), False, ("segment 2, offset 4096: bad",)))

    async with memory_cluster() as cluster:
        storages = {n: MemoryStorage(cluster.file.identity(n)) for n in cluster.file.urls}
        for node, storage in storages.items():
            await cluster.start(node, storage=storage)
        async with cluster.client() as client:
            await fill(client, ledger_name, 9)
            await cluster.caught_up()
            await cluster.kill(1)
            damaged = Damaged(storages[1].identity)
            damaged._disk = storages[1]._disk
            damaged._disk.open_storage = damaged
            await cluster.start(1, storage=damaged)
            await cluster.caught_up()
            assert cluster.ledgers[1].commands == commands(9)
            await client.submit(ledger_name, b"more")
            status = cluster.nodes[1].status()
            assert status["unknown"] == []
            assert status["damage"] == []


# --- on request ------------------------------------------------------------


async def test_snapshot_on_request_is_durable_when_the_call_returns(
    memory_cluster: Any, ledger_name: str
) -> None:
    async with memory_cluster() as cluster:
        await cluster.start()
        async with cluster.client() as client:
            await fill(client, ledger_name, 5)
            for node, url in cluster.file.urls.items():
                await cluster.caught_up()
                name = await client.take_snapshot(url)
                assert name.through == cluster.nodes[node].applied_through
                status = cluster.nodes[node].status()
                assert status["snapshot"]["digest"] == name.digest.hex()


async def test_backup_matches_its_digest_and_contains_the_state(
    memory_cluster: Any, ledger_name: str
) -> None:
    async with memory_cluster(limits=Limits(snapshot_chunk_bytes=50)) as cluster:
        await cluster.start()
        async with cluster.client() as client:
            await fill(client, ledger_name, 20)
            got: list[bytes] = []
            name = await client.backup(got.append)
            data = b"".join(got)
            assert len(got) > 1
            assert hashlib.blake2b(data, digest_size=16).digest() == name.digest
            stored = snapshot_format.read(len(data), lambda at, size: data[at : at + size])
            chunks = [part.chunk for part in stored.parts() if part.section == ledger_name]
            assert chunks == commands(20)


@pytest.mark.slow
async def test_backup_without_a_leader_is_refused_unless_a_node_is_specified(
    memory_cluster: Any, ledger_name: str
) -> None:
    async with memory_cluster() as cluster:
        await cluster.start()
        async with cluster.client(timeout=5) as client:
            await fill(client, ledger_name, 5)
            await cluster.caught_up()
            await cluster.kill(2, 3)
            got: list[bytes] = []
            with pytest.raises(paxos.RequestRefused):
                await client.backup(got.append)
            assert got == []
            name = await client.backup(got.append, cluster.file.urls[1])
            assert name.through == cluster.nodes[1].applied_through
            assert sum(map(len, got)) == name.size


@pytest.mark.parametrize("timeout_s", [2, 60])
async def test_backup_of_a_survivor_with_unconfirmed_results_is_complete_but_not_stored(
    timeout_s, memory_cluster, ledger_name, monkeypatch
):
    async with memory_cluster() as cluster:
        await cluster.start()
        survivor = cluster.nodes[await cluster.leader() % 3 + 1]
        url, others = cluster.file.urls[survivor.id], {1, 2, 3} - {survivor.id}
        async with cluster.client(timeout=5) as client:
            with monkeypatch.context() as patch:  # the peers' last votes are lost with them
                for handler in ("on_vote", "on_confirmed"):
                    patch.setattr(survivor._replica.confirmation.votes, handler, lambda *_: None)
                await fill(client, ledger_name, 5)
                await cluster.caught_up()
                await cluster.kill(*others)
                await trio.sleep(1)
            data = bytearray()
            name = await client.backup(data.extend, url, timeout=timeout_s)
            backup = snapshot_format.read(name.size, lambda at, size: bytes(data[at : at + size]))
            assert [p.chunk for p in backup.parts() if p.section == ledger_name] == commands(5)
            assert survivor._storage.snapshots == ()
            with pytest.raises(AdminRefused, match="no majority has confirmed"):
                await client.take_snapshot(url)
            server, begin_snapshot = survivor._snapshots._server, survivor._storage.begin_snapshot
            served_while_storing = []

            def begin_and_record(through):
                served_while_storing.extend(server._temporary)
                return begin_snapshot(through)

            monkeypatch.setattr(survivor._storage, "begin_snapshot", begin_and_record)
            await cluster.start(*others)
            await until(lambda: survivor._storage.snapshots == (name,) and not server._temporary)
            assert served_while_storing == [name]  # the majority's return aborts no download
            assert (await client.submit(ledger_name, b"next")).data == b"6"


async def test_saved_snapshot_clears_the_error_of_a_failed_download(memory_cluster, ledger_name):
    async with memory_cluster() as cluster:
        await cluster.start()
        leader = cluster.nodes[await cluster.leader()]
        follower = cluster.nodes[leader.id % 3 + 1]
        name = SnapshotName(follower.applied_through + 5, 7, b"d" * 16)
        leader.send_to_peers(SnapshotOffer(name, name.through))
        leader.send_to_peers(SnapshotChunk(name, 0, b"corrupt"))
        await until(lambda: follower.status()["snapshot_trouble"])
        async with cluster.client() as client:
            await fill(client, ledger_name, 8)
            await cluster.caught_up()
            await client.take_snapshot(cluster.file.urls[follower.id])
        assert follower.status()["snapshot_trouble"] == ""


async def test_fetching_a_missing_snapshot_raises_lookup_error(
    memory_cluster: Any, ledger_name: str
) -> None:
    async with memory_cluster() as cluster:
        await cluster.start(1)
        url = cluster.file.urls[1]
        gone = SnapshotName(5, 100, b"d" * 16)
        with pytest.raises(LookupError, match="does not exist on the node"):
            await LiveCluster([url], "", 10).fetch_snapshot(url, gone, lambda _: None)


async def test_snapshot_request_to_an_unreachable_node_reports_its_url(
    memory_cluster: Any,
) -> None:
    async with memory_cluster() as cluster, cluster.client() as client:
        url = cluster.file.urls[2]
        with pytest.raises(paxos.NoReplicaReachable, match=url):
            await client.take_snapshot(url, timeout=3)


async def test_leadership_transfers_to_the_requested_node(
    memory_cluster: Any, ledger_name: str
) -> None:
    async with memory_cluster() as cluster:
        await cluster.start()
        async with cluster.client() as client:
            await client.submit(ledger_name, b"x")
            for _ in range(3):
                leader = await cluster.leader()
                to = leader % 3 + 1
                await client.transfer_leader(to)
                await cluster.nodes[to].wait_status(lambda status: status.role == "leader")
                await client.submit(ledger_name, b"y")
            with pytest.raises(AdminRefused, match="9"):
                await client.transfer_leader(9)
