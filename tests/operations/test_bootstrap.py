"""Bootstrapping a new cluster from an old cluster's state: what is kept and what is reset."""

from __future__ import annotations

from dataclasses import replace
from itertools import groupby
from pathlib import Path

import pytest
import trio

from paxos import cluster as cluster_file
from paxos import service
from paxos.cluster import ClusterFile, StorageKind
from paxos.codec.snapshot import read
from paxos.core.acl import ACCESS, ADMINISTER, AccessControlList, Grant
from paxos.core.config import Governing
from paxos.core.errors import ConfigurationInvalid
from paxos.core.serving.sessions import SessionTable
from paxos.core.snapshot import SESSIONS_SECTION, Snapshot, SnapshotPart
from paxos.operations.bootstrap import SESSION_IDS_SKIPPED, BootstrapPlan, bootstrap_from_snapshot
from paxos.operations.membership_plans import DirectoryTaken
from paxos.security.authority import INITIAL_SETTINGS
from paxos.storage.base import Loaded
from statemachines import task_log
from statemachines.edge_config.client import EdgeConfigClient, RevisionCompacted
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.requests import task_spec
from tests.operations.states import MACHINES, SESSION, memory_urls, running, state

THROUGH = 7


@pytest.fixture
def old(tmp_path: Path) -> ClusterFile:
    return cluster_file.bootstrap_cluster(tmp_path / "old", replicas=3, machines=MACHINES)


def make_plan(old: ClusterFile, count: int, storage: StorageKind = "segments") -> BootstrapPlan:
    return BootstrapPlan(old.path.parent.parent / "new", memory_urls(count), old, storage)


def loaded(file: ClusterFile, node: int) -> tuple[Loaded, Snapshot]:
    """What a node would find at its start."""
    storage = service.open_storage(file, node)
    try:
        found = storage.load()
        assert found.snapshot is not None
        name = found.snapshot
        data = storage.read_snapshot(name, 0, name.size)
        return found, read(name.size, lambda offset, length: data[offset : offset + length])
    finally:
        storage.close()


@pytest.mark.parametrize("storage", ["segments", "sqlite"])
def test_restored_nodes_start_from_the_snapshot_with_new_identities(
    old: ClusterFile, storage: StorageKind
) -> None:
    made = bootstrap_from_snapshot(state(THROUGH), make_plan(old, 3, storage))
    assert cluster_file.load(made.path) == made
    assert made.cluster != old.cluster
    assert {each.incarnation for each in made.nodes}.isdisjoint(
        {each.incarnation for each in old.nodes}
    )
    for node in made.urls:
        found, snapshot = loaded(made, node)
        assert found.damage is None
        assert found.snapshot is not None
        assert (found.snapshot.through, found.compacted_through) == (THROUGH, THROUGH)
        assert snapshot.head.through == THROUGH
        assert snapshot.head.governing == (Governing(1, made.configurations().latest),)
        assert snapshot.head.time == state(THROUGH).head.time
    assert len({loaded(made, node)[0].snapshot for node in made.urls}) == 1


def test_restore_drops_sessions_and_never_reuses_their_ids(
    old: ClusterFile,
) -> None:
    _, snapshot = loaded(bootstrap_from_snapshot(state(THROUGH), make_plan(old, 1)), 1)
    table = SessionTable(10)
    table.restore(part.chunk for part in snapshot.parts() if part.section == SESSIONS_SECTION)
    assert len(table) == 0
    assert table.open() == SESSION + SESSION_IDS_SKIPPED + 1


@pytest.mark.parametrize("secure", [True, False])
def test_restore_keeps_the_acl_and_adds_the_new_administrator_only_with_tls(
    old: ClusterFile, secure: bool
) -> None:
    if secure:
        old = replace(old, tls=INITIAL_SETTINGS)
    rights, alices = AccessControlList(), Grant("alice", "read", "config", "a")
    rights.name_administrator("anna")
    (chunk,) = rights.capture([(SESSION, "alice")])
    rest = list(state(THROUGH).parts())
    parts = [
        rest[0],
        SnapshotPart(ACCESS, chunk + b"\n" + b"\t".join([b"grant", *map(str.encode, alices)])),
        *rest[1:],
    ]
    wanted = make_plan(old, 1)
    wanted = replace(wanted, urls=["tls://127.0.0.1:7001"]) if secure else wanted
    made = bootstrap_from_snapshot(Snapshot(state(THROUGH).head, lambda: parts), wanted)
    assert alices in wanted.acl.grants
    _, snapshot = loaded(made, 1)
    kept = AccessControlList()
    assert kept.restore(p.chunk for p in snapshot.parts() if p.section == ACCESS) == {}
    administrators = [Grant(name, ADMINISTER) for name in ("admin", "anna")]
    assert sorted(kept.grants) == ([administrators[0], alices, administrators[1]] if secure else [])


async def _use(file: ClusterFile) -> None:
    async with running(file) as client:
        store = EdgeConfigClient(client)
        found = await store.get("k")
        assert found.item is not None
        assert found.item.value == b"7"
        assert found.item.mod_revision == THROUGH - 1
        written = await store.put("k", b"new")
        assert written.slot > THROUGH


def test_restored_cluster_keeps_the_state_and_continues_slot_numbering(old: ClusterFile) -> None:
    trio.run(_use, bootstrap_from_snapshot(state(THROUGH), make_plan(old, 3)))


async def _check_old_revisions(file: ClusterFile, seen: int) -> int:
    """A client that saw revisions after the backup comes back; return the next revision."""
    async with running(file) as client:
        store = EdgeConfigClient(client)
        written = await store.put("k", b"other")
        assert written.revision > seen
        guarded = await store.compare_and_set("k", seen, b"mine")
        assert not guarded.succeeded
        with pytest.raises(RevisionCompacted, match="before the cluster was restored") as gone:
            await store.watch_once("k", after=seen)
        assert gone.value.restored
        batch = await store.watch_once("k", after=gone.value.oldest)
        assert [event.value for event in batch.events] == [b"other"]
        return written.revision


def test_restored_cluster_never_reuses_revisions_issued_after_the_backup(
    old: ClusterFile,
) -> None:
    """Otherwise a condition or a watch on such a revision would silently see another value."""
    first = bootstrap_from_snapshot(state(THROUGH), make_plan(old, 1))
    revision = trio.run(_check_old_revisions, first, THROUGH + 2)
    again = replace(make_plan(old, 1), directory=old.path.parent.parent / "again")
    assert (
        trio.run(_check_old_revisions, bootstrap_from_snapshot(state(THROUGH), again), revision)
        > revision
    )


def sections(file: ClusterFile, node: int) -> list[str]:
    _, snapshot = loaded(file, node)
    return [section for section, _ in groupby(part.section for part in snapshot.parts())]


async def _use_all(file: ClusterFile) -> None:
    async with running(file) as client:
        found = await EdgeConfigClient(client).get("k")
        assert found.item is not None
        assert found.item.value == b"7"
        for machine in ("another", "tasks"):
            tasks = TaskLogClient(client, machine)
            assert (await tasks.submit([task_spec("a", "work")])).created == (("a", 1),)


@pytest.mark.slow
def test_state_machines_added_at_restore_start_empty_on_every_node(
    old: ClusterFile,
) -> None:
    tasks = "statemachines.task_log:TaskLog"
    like = replace(old, machines={"another": tasks, **MACHINES, "tasks": tasks})
    made = bootstrap_from_snapshot(state(THROUGH), replace(make_plan(old, 3), template=like))
    assert [sections(made, node) for node in made.urls] == [
        ["", ".versions", "another", "config", "tasks"]
    ] * 3
    trio.run(_use_all, made)


def test_restore_rejects_an_added_state_machine_without_version_1(old, monkeypatch):
    # A subclass, because ``isinstance`` would remember that TaskLog itself was ``Versioned``.
    later = type("Later", (task_log.TaskLog,), {"oldest_version": 2, "machine_version": 2})
    monkeypatch.setattr(task_log, "TaskLog", later)
    like = replace(old, machines={**MACHINES, "tasks": "statemachines.task_log:TaskLog"})
    plan = replace(make_plan(old, 1), template=like)
    with pytest.raises(ConfigurationInvalid, match="'tasks' is not in the backup"):
        bootstrap_from_snapshot(state(THROUGH), plan)
    assert not plan.directory.exists()


def test_restored_cluster_adds_a_state_machine_that_is_deployed_later(old: ClusterFile) -> None:
    made = bootstrap_from_snapshot(state(THROUGH), make_plan(old, 1))
    wider = replace(made, machines={**MACHINES, "tasks": "statemachines.task_log:TaskLog"})

    async def start() -> None:
        async with service.run_from_file(wider, 1), service.open_client(wider) as client:
            await TaskLogClient(client).submit([task_spec("t", "work")])
            assert await TaskLogClient(client).get("t") is not None

    trio.run(start)


async def _check_initial_configuration(file: ClusterFile) -> None:
    async with running(file):
        status = await service.node_status(file.urls[1], cluster=file.cluster)
        told = status["configuration"]
        assert (told["version"], told["first"]) == (1, 1)
        assert [member["node"] for member in told["members"]] == [1, 2, 3]


@pytest.mark.slow
def test_restored_cluster_starts_at_configuration_version_1(
    old: ClusterFile,
) -> None:
    trio.run(
        _check_initial_configuration, bootstrap_from_snapshot(state(THROUGH), make_plan(old, 3))
    )


def test_bootstrap_into_a_non_empty_directory_changes_nothing(old: ClusterFile) -> None:
    wanted = make_plan(old, 3)
    wanted.directory.mkdir()
    (wanted.directory / "mine").touch()
    with pytest.raises(DirectoryTaken, match="not an empty directory"):
        bootstrap_from_snapshot(state(THROUGH), wanted)
    assert [path.name for path in wanted.directory.iterdir()] == ["mine"]


def test_bootstrap_from_an_unreadable_snapshot_leaves_no_files(
    old: ClusterFile,
) -> None:
    whole = state(THROUGH)

    def parts() -> list[SnapshotPart]:
        raise OSError(5, "Input/output error")

    wanted = make_plan(old, 3)
    with pytest.raises(OSError, match="Input/output"):
        bootstrap_from_snapshot(Snapshot(whole.head, parts), wanted)
    assert not wanted.directory.exists()
