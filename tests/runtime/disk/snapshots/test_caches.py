"""The index cache of real nodes: restarts, downloads, purges and full disks."""

from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace

import pytest

import paxos
from paxos import cluster, typed
from paxos.cluster import NodeEntry
from paxos.core.limits import Limits
from paxos.runtime.disk.disk_space import DiskSpaceManager
from paxos.runtime.disk.snapshots import store
from paxos.storage import snapshot_cache
from paxos.storage.snapshots import SnapshotFile
from statemachines.typed.store import index_cache
from tests.statemachines.typed.indexes.test_index import built
from tests.storage.test_snapshot_cache import LARGE, Cached
from tests.waiting import until

__all__ = ["built"]  # a fixture


@dataclass
class People(typed.State):
    emails: dict[int, str] = field(default_factory=dict)
    by_email = typed.Index("emails")


@dataclass(frozen=True)
class Put(typed.Command[People, list[int]]):
    key: int
    email: str

    def apply(self, state, at):
        state.emails[self.key] = self.email
        return state.by_email.find_keys()


class Nodes:
    def __init__(self, directory, ports, **changes):
        file = cluster.bootstrap_cluster(
            directory / "cluster", replicas=len(ports), machines={"m": "somewhere:machine"}
        )
        nodes = tuple(
            NodeEntry(node.id, f"tcp://127.0.0.1:{port}", node.data, node.incarnation)
            for node, port in zip(file.nodes, ports, strict=True)
        )
        self.file, self._directory = replace(file, nodes=nodes, **changes), directory

    @asynccontextmanager
    async def open(self, number=1):
        machines = {"m": lambda: typed.Machine(People, Put)}
        async with paxos.open_node(self.file, number, machines=machines) as node:
            yield node

    def caches(self, number=1):
        return list(self._directory.rglob(f"*{number}/*.cache"))


async def put(node, key, email):
    return await typed.Client(node.client, "m").submit(Put(key, email))


@pytest.fixture(autouse=True)
def small_caches(monkeypatch):
    monkeypatch.setattr(index_cache, "ENTRIES_MIN", 1)


@pytest.mark.slow
async def test_restart_loads_the_cache_and_replaces_a_corrupt_one(
    short_lived_path, free_ports, built
):
    nodes = Nodes(short_lived_path, free_ports[:1])
    async with nodes.open() as node:
        await put(node, 1, "bob")
        await node.client.take_snapshot()
        await put(node, 2, "ann")
    async with nodes.open() as node:
        assert (await put(node, 3, "eve"), built) == ([2, 1, 3], [])
    (path,) = nodes.caches()
    intact = path.read_bytes()
    path.write_bytes(intact.replace(b"bob", b"zoe"))
    async with nodes.open() as node:
        assert (await put(node, 3, "eve"), built) == ([2, 1, 3], ["People.by_email"])

        def is_replaced():
            with suppress(FileNotFoundError):
                return path.read_bytes() == intact
            return False

        await until(is_replaced)


@pytest.mark.slow
async def test_cache_is_complete_when_its_snapshot_is_published(
    short_lived_path, free_ports, monkeypatch
):
    nodes, finish, found = Nodes(short_lived_path, free_ports[:1]), SnapshotFile.finish, []

    def recording(file):
        name = finish(file)
        found[:] = [each.read_bytes() for each in nodes.caches()]
        return name

    monkeypatch.setattr(SnapshotFile, "finish", recording)
    async with nodes.open() as node:
        await put(node, 1, "bob")
        await node.client.take_snapshot()
    (path,) = nodes.caches()
    assert found == [path.read_bytes()]


@pytest.mark.slow
async def test_purge_leaves_no_deleted_value_in_a_cache(short_lived_path, free_ports):
    nodes = Nodes(short_lived_path, free_ports[:1])
    async with nodes.open() as node:
        await put(node, 1, "secret")
        await node.client.take_snapshot()
        assert [b"secret" in each.read_bytes() for each in nodes.caches()] == [True]
        await put(node, 1, "erased")
        await node.client.purge()
    assert not any(b"secret" in each.read_bytes() for each in nodes.caches())


@pytest.mark.slow
@pytest.mark.parametrize("inline_bytes_max", [0, 10**6], ids=["thread", "inline"])
async def test_node_saves_the_indexes_of_a_downloaded_snapshot(
    short_lived_path, free_ports, built, monkeypatch, inline_bytes_max
):
    monkeypatch.setattr(store, "INLINE_RESTORE_BYTES_MAX", inline_bytes_max)
    nodes = Nodes(short_lived_path, free_ports, limits=Limits(kept_entries=1))
    async with nodes.open(1) as first, nodes.open(2) as second:
        for key in range(5):
            await put(first, key, "ann")
        for each in (first, second):
            await first.client.take_snapshot(each.url)
        async with nodes.open(3):
            await until(lambda: any(each.stat().st_size for each in nodes.caches(3)))
        assert built == ["People.by_email"]
        async with nodes.open(3):
            assert built == ["People.by_email"]


@pytest.mark.parametrize("free_bytes_min", [2**28, 0], ids=["disk", "quota"])
def test_log_takes_the_space_of_the_cache(free_bytes_min, monkeypatch):
    monkeypatch.setattr(snapshot_cache, "FREE_BYTES_MIN", free_bytes_min)
    cached = Cached(LARGE)
    cached.leave_free(0)
    assert cached.storage.reserve_due
    DiskSpaceManager(cached.storage, None, 1, 1.0, 1, lambda: None)._reserve()
    assert (cached.storage.reserve_due, cached.files()) == (False, {})
