"""Nodes keep their archive complete, and no failure of it reaches them."""

from __future__ import annotations

import shutil
import socket
import threading
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio

import paxos
from paxos import cluster
from paxos.archive import admin, backlog, intervals, settings, snapshot_uploads, steps, store
from paxos.archive.files import ClusterArchive
from paxos.archive.local_snapshot import read_local_snapshot
from paxos.archive.store import DirectoryStore
from paxos.archive.upkeep import Upkeep
from paxos.archive.writer import ArchiveWriter
from paxos.cluster.storage import open_storage
from paxos.monitoring.metrics import PrometheusCollector
from paxos.operations.diagnostics import diagnose
from paxos.operations.status import NodeResponse, cluster_document
from paxos.storage import snapshots as snapshot_files
from tests.archive import bank
from tests.archive.clusters import (
    add,
    add_files,
    archived,
    create,
    files_of,
    restore,
    restored_money,
    running,
    status,
)
from tests.archive.s3_server import point_at
from tests.disk_snapshots import take_disk_snapshot
from tests.waiting import until


def money(source, until=None):
    return paxos.open_history(source).state("bank", until).money


def findings(*nodes):
    responses = [NodeResponse(node.url, node.id, node.status(), "") for node in nodes]
    return diagnose(cluster_document(None, responses), responses)


def count_checks(monkeypatch):
    """Return a list that grows with each listing of a check or an audit."""
    checks, list_files = [], ClusterArchive.list_files
    monkeypatch.setattr(ClusterArchive, "list_files", lambda *a: checks.append(0) or list_files(*a))
    return checks


def archived_paths(archive):
    return {path for path in archive.rglob("*") if not path.name.startswith("owner")}


async def take_over(node, made, archive):
    await until(lambda: "paxos archive take-over" in status(node)["error"])
    admin.take_over(files_of(made, archive), int(status(node)["next_key"]))


async def take_snapshot(node):
    coordinator, slot = node.replica.snapshots, node.replica.executor.applied_through
    coordinator.request_snapshot()
    await until(lambda: coordinator.latest and coordinator.latest.through >= slot)


async def snapshot_archived(made, archive, slot):
    await until(lambda: any(each.last >= slot for each in files_of(made, archive).list_snapshots()))


@pytest.mark.slow
async def test_archive_has_no_gap_after_failovers_and_restarts(tmp_path, monkeypatch):
    # The real interval, because it must exceed the election timeout. With the short one, a leader
    # whose peer has just stopped rotates to a key that the next pair of nodes has never heard.
    monkeypatch.setattr(intervals, "CHECK_INTERVAL_S", 60.0)
    made, archive = create(tmp_path / "c", 3, snapshot_entries=5, kept_entries=1), tmp_path / "a"
    slots = []
    for nodes in ((1, 2), (2, 3), (3, 1), (1, 2, 3)):
        async with running(made, archive, nodes=nodes) as (node, *_):
            slots += [await add(node, "ann", 1) for _ in range(8)]
    (only,) = paxos.open_history(archive).ranges
    assert only.first == 1
    assert [money(archive, slot)["ann"] for slot in slots] == list(range(1, 33))


@pytest.mark.slow
async def test_followers_upload_when_the_leader_has_no_archive(tmp_path, monkeypatch):
    made, archive = create(tmp_path / "c", 3), tmp_path / "a"
    async with running(made, archive) as nodes:
        await add(nodes[0], "ann", 1)
        leader = await nodes[0].wait_leader()
        monkeypatch.setattr(
            nodes[leader - 1].extensions.archiver.writer, "conflict", "stopped"
        )  # ends its tasks
        follower = nodes[leader % 3]
        await add_files(follower, [2, 3])
        assert money(archive) == {"ann": 6}


@pytest.mark.slow
async def test_two_uploaders_at_once_leave_every_slot_restorable(tmp_path, monkeypatch):
    monkeypatch.setattr(intervals, "LEADER_DELAY_S", 0)
    monkeypatch.setattr(intervals, "FOLLOWER_DELAY_S", 0)
    monkeypatch.setattr(ClusterArchive, "list_log", lambda *_: [])  # all nodes upload
    monkeypatch.setattr(ArchiveWriter, "receive", lambda *_: None)
    monkeypatch.setattr(snapshot_uploads.SnapshotUploads, "check", lambda _: iter(()))
    made, archive = create(tmp_path / "c", 3), tmp_path / "a"
    async with running(made, archive) as nodes:
        slots = [await add(nodes[0], "ann", 1) for _ in range(40)]
    monkeypatch.undo()
    assert [money(archive, slot)["ann"] for slot in slots] == list(range(1, 41))


async def test_existing_cluster_starts_its_archive_with_a_snapshot(tmp_path):
    made, archive = create(tmp_path / "c", snapshot_entries=4, kept_entries=1), tmp_path / "a"
    async with running(made, "") as (node,):
        for _ in range(10):
            await add(node, "ann", 1)
        await until(lambda: node.status()["compacted_through"])
    async with running(made, archive) as (node,):
        await add_files(node, [5])
        assert status(node)["gaps"] == []
    assert money(archive) == {"ann": 15}


async def test_idle_cluster_uploads_nothing_more(tmp_path, monkeypatch):
    checks = count_checks(monkeypatch)
    async with running(create(tmp_path / "c"), tmp_path / "a") as (node,):
        await add_files(node, [1])
        before, count = archived_paths(tmp_path / "a"), len(checks)
        await until(lambda: len(checks) > count + 5)
        assert archived_paths(tmp_path / "a") == before


@pytest.mark.parametrize("has_room", [True, False])
async def test_outage_leaves_a_gap_only_if_the_backlog_overflows(tmp_path, monkeypatch, has_room):
    made, archive = create(tmp_path / "c"), tmp_path / "a"
    async with running(made, archive) as (node,):
        (before,) = await add_files(node, [1])
        if not has_room:
            monkeypatch.setattr(backlog, "BACKLOG_BYTES_MAX", 2000)
        with monkeypatch.context() as outage:
            outage.setattr(store, "FREE_BYTES_MIN", 2**80)
            during = [await add(node, "ann", 1) for _ in range(20)]
            await until(lambda: "1 GiB" in status(node)["error"] and status(node)["lag_s"])
            assert any("less than 1 GiB free" in each.text for each in findings(node))
        await archived(node)
        await add_files(node, [1])
        await until(lambda: has_room or status(node)["gaps"])
        gaps, texts = status(node)["gaps"], [each.text for each in findings(node)]
    assert (money(archive, before), money(archive)) == ({"ann": 1}, {"ann": 22})
    assert not [path for path in archived_paths(archive) if path.suffix == ".tmp"]
    if has_room:
        assert (gaps, money(archive, during[3])) == ([], {"ann": 5})
        return
    since, resumed = gaps[0]
    assert any(since in text and resumed in text for text in texts)
    with pytest.raises(paxos.HistoryUnavailable, match=f"{since}.*\n.*{resumed}"):
        money(archive, during[0])


async def test_archive_that_was_emptied_gets_a_new_snapshot(tmp_path):
    made, archive = create(tmp_path / "c"), tmp_path / "a"
    async with running(made, archive) as (node,):
        await add_files(node, [1, 2])
        files = files_of(made, archive)
        await until(lambda: files.read_owner()[0].first_slot)
        files.delete(files.list_files())
        await until(lambda: files.list_snapshots() and status(node)["gaps"])
    assert money(archive) == {"ann": 3}


async def test_unmounted_archive_is_noticed_at_the_next_upload_and_not_recreated(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(intervals, "CHECK_INTERVAL_S", 1000)
    monkeypatch.setattr(intervals, "OWNERSHIP_VALID_S", 1000)
    made, archive = create(tmp_path / "c"), tmp_path / "a"
    async with running(made, archive) as (node,):
        await add_files(node, [1, 2])
        await until(lambda: files_of(made, archive).read_owner()[0].first_slot)
        archive.rename(tmp_path / "volume")
        await add(node, "ann", 4)
        await until(lambda: "mount" in status(node)["error"].lower())
    async with running(made, archive) as (node,):
        await until(lambda: "Mount its volume" in status(node)["error"])
        assert not archive.exists()
        (tmp_path / "volume").rename(archive)
        await archived(node)
    assert money(archive) == {"ann": 7}


@pytest.mark.parametrize("replicas", [1, pytest.param(3, marks=pytest.mark.slow)])
async def test_copy_at_the_same_urls_writes_nothing_while_the_original_is_stopped(
    tmp_path, replicas
):
    made, archive = create(tmp_path / "c", replicas), tmp_path / "a"
    async with running(made, archive) as (node, *_):
        await add_files(node, [1])
    take_disk_snapshot(tmp_path / "c", tmp_path / "copy")
    before = {path: path.is_file() and path.read_bytes() for path in archive.rglob("*")}
    async with running(cluster.load(tmp_path / "copy/cluster.toml"), archive) as nodes:
        await add(nodes[0], "ann", 100)
        await until(lambda: all("another deployment" in status(n)["error"] for n in nodes))
    assert {path: path.is_file() and path.read_bytes() for path in archive.rglob("*")} == before
    async with running(made, archive) as (node, *_):
        await add_files(node, [2])
    assert money(archive) == {"ann": 3}


async def test_hung_directory_delays_neither_writes_nor_the_stop(tmp_path, monkeypatch):
    monkeypatch.setattr(intervals, "STOP_TIMEOUT_S", 0.1)
    entered, release = threading.Event(), threading.Event()
    monkeypatch.setattr(DirectoryStore, "write", lambda *_: (entered.set(), release.wait()))
    try:
        with trio.fail_after(60):
            async with running(create(tmp_path / "c"), tmp_path / "a") as (node,):
                await add(node, "ann", 1)
                await until(entered.is_set)
                await add(node, "ann", 1)
                await until(lambda: status(node)["lag_s"] > 0.1)
    finally:
        release.set()


async def test_s3_server_that_never_responds_does_not_block_the_node(tmp_path, monkeypatch):
    monkeypatch.setattr(intervals, "STOP_TIMEOUT_S", 0.1)
    with socket.create_server(("127.0.0.1", 0)) as server:
        point_at(monkeypatch, server.getsockname()[1])
        async with running(create(tmp_path / "c"), "s3://bucket/shop") as (node,):
            connection, _ = await trio.to_thread.run_sync(server.accept)
            with connection:
                await add(node, "ann", 1)
                assert not status(node)["error"], "the write must not wait for the request to fail"


async def test_unexpected_error_is_reported_and_does_not_stop_the_node(tmp_path, monkeypatch):
    monkeypatch.setattr(DirectoryStore, "keys", lambda *_: 1 / 0)
    async with running(create(tmp_path / "c"), tmp_path / "a") as (node,):
        await until(lambda: "ZeroDivisionError" in status(node)["error"])
        await add(node, "ann", 1)


@pytest.mark.slow
@pytest.mark.parametrize(("writes", "has_earlier_error"), [(0, False), (10, False), (10, True)])
async def test_rolled_back_copy_does_not_write_into_the_archive(
    tmp_path, monkeypatch, writes, has_earlier_error
):
    made, archive = create(tmp_path / "c"), tmp_path / "a"
    async with running(made, archive) as (node,):
        await add_files(node, [1])
    shutil.copytree(tmp_path / "c", tmp_path / "copy")
    async with running(made, archive) as (node,):
        await until(files_of(made, archive).list_snapshots)
        await add_files(node, [2, 2, 2])
    before = archived_paths(archive)
    # Once it owns the archive, it may merge the original's files, which adds no history.
    monkeypatch.setattr(Upkeep, "merge", lambda _: iter(()))
    if has_earlier_error:  # it must not hide the conflict
        monkeypatch.setattr(Upkeep, "expire", Mock(side_effect=TimeoutError))
    async with running(cluster.load(tmp_path / "copy/cluster.toml"), archive) as (node,):
        for _ in range(writes):
            await add(node, "ann", 100)
        # The fence refuses the node, unless its listing has shown the conflict even sooner.
        await until(lambda: status(node)["next_key"] or node.extensions.archiver.writer.conflict)
        if key := status(node)["next_key"]:
            admin.take_over(files_of(made, archive), int(key))  # an operator's mistake
        cause = "another history" if writes else "slots that this leader lacks"
        await until(lambda: cause in status(node)["error"] and status(node)["lag_s"])
    assert archived_paths(archive) == before
    assert money(archive) == {"ann": 7}


async def test_restored_cluster_archives_beside_the_old_one(tmp_path):
    made, archive = create(tmp_path / "c"), tmp_path / "a"
    async with running(made, archive) as (node,):
        first, _ = await add_files(node, [1, 2])
    old = archive / made.cluster
    before = {path: path.read_bytes() for path in old.rglob("*.log")}
    assert restored_money(archive, tmp_path / "r", "--until", str(first)) == {"ann": 1}
    new = cluster.load(tmp_path / "r/cluster.toml")
    async with running(new, archive) as (node,):
        await add_files(node, [10])
    assert new.cluster != made.cluster
    assert {path: path.read_bytes() for path in old.rglob("*.log")} == before
    assert (money(old), money(archive / new.cluster)) == ({"ann": 3}, {"ann": 11})
    result = restore(archive, tmp_path / "again")
    assert result.exit_code == 2
    assert str(old) in result.stderr and str(archive / new.cluster) in result.stderr
    assert result.stderr.index(made.cluster) < result.stderr.index(new.cluster)
    history = paxos.open_history(archive / new.cluster)
    assert [each.result for each in history.commands(since=1)] == [11]
    with pytest.raises(paxos.HistoryUnavailable, match="first time after that"):
        list(history.commands(since=1, until=1))


async def test_restore_crosses_a_version_switch_or_names_the_version(tmp_path):
    made, archive = create(tmp_path / "c"), tmp_path / "a"
    async with running(made, archive) as (node,):
        (early,) = await add_files(node, [1])
    async with running(made, archive, bank.both_versions) as (node,):
        await until(lambda: node.replica.executor.versions.changed_at > early)
        await snapshot_archived(made, archive, node.replica.executor.versions.changed_at)
        await add_files(node, [5])
    new_code = ("--machine", "bank=tests.archive.bank:only_version_2")
    assert restored_money(archive, tmp_path / "new", *new_code) == {"ann": 105}
    result = restore(archive, tmp_path / "r", "--until", str(early), *new_code)
    assert result.exit_code == 7 and "needs version 1" in result.stderr
    result = restore(archive, tmp_path / "r")
    assert result.exit_code == 7 and "version 2 is in force" in result.stderr
    history = paxos.open_history(archive, {"bank": bank.both_versions})
    assert [each.result for each in history.commands()] == [1, 105]
    migration = history.find("bank", lambda state: state.money.get("ann") == 100)
    assert migration is not None and migration.command is None


async def test_deploy_without_a_new_version_leaves_the_end_restorable(tmp_path):
    made, archive = create(tmp_path / "c"), tmp_path / "a"
    async with running(made, archive) as (node,):
        (slot,) = await add_files(node, [1])
        await take_snapshot(node)
    async with running(made, archive, bank.wrong_result) as (node,):
        await add_files(node, [2])
        await snapshot_archived(made, archive, slot)
    history = paxos.open_history(archive, {"bank": bank.wrong_result})
    assert history.state("bank").money == {"ann": 3}


async def test_slots_that_a_diverged_peer_may_have_uploaded_get_a_snapshot(tmp_path):
    made, archive = create(tmp_path / "c", 3), tmp_path / "a"
    async with running(made, archive, nodes=(1, 2)) as nodes:
        await add_files(nodes[0], [1])
        node = nodes[await nodes[0].wait_leader() - 1]
        (slot,) = await add_files(node, [1])
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(type(node.replica.snapshots), "diverged_peers", {3: slot})
            node.extensions.archiver.capture(trio.current_time())
        await snapshot_archived(made, archive, slot)


async def test_snapshot_upload_survives_the_deletion_of_the_snapshot(tmp_path, monkeypatch):
    monkeypatch.setattr(snapshot_files, "IO_CHUNK_BYTES", snapshot_files.BLOCK_PAYLOAD_BYTES)
    made = create(tmp_path / "c")
    async with running(made, "") as (node,):
        await add(node, "a" * 100_000, 1)
        await take_snapshot(node)
        name, directory = node.replica.snapshots.latest, made.data_directory(1)
        chunks = read_local_snapshot(None, directory, name)
        first = next(chunks)
        while (directory / snapshot_files.snapshot_file_name(name)).exists():
            await add(node, "ann", 1)
            await take_snapshot(node)
    assert len(first) < len(first + b"".join(chunks)) == name.size


async def test_storage_without_files_has_its_snapshots_archived(tmp_path, monkeypatch):
    monkeypatch.setattr(snapshot_uploads, "REPLAY_BYTES_MIN", 1)
    made, archive = create(tmp_path / "c"), tmp_path / "a"
    storage = open_storage(replace(made, storage="memory"), 1)
    async with running(made, archive, storage=storage) as (node,):
        await snapshot_archived(made, archive, await add(node, "ann", 1))
    assert money(archive) == {"ann": 1}


async def test_gap_behind_pending_slots_still_counts_as_lag(tmp_path, monkeypatch):
    async with running(create(tmp_path / "c"), tmp_path / "a") as (node,):
        await add_files(node, [1])
        monkeypatch.setattr(intervals, "LEADER_DELAY_S", 1000)
        await add(node, "ann", 1)
        archiver, node.extensions.archiver = node.extensions.archiver, None
        slot = await add(node, "ann", 1)
        installed = SimpleNamespace(compacted_through=slot)  # as by a snapshot from a peer
        replica = SimpleNamespace(
            executor=node.replica.executor,
            acceptor=installed,
            confirmation=node.replica.confirmation,
        )
        archiver.writer.backlog.capture(replica, trio.current_time() - 100)
        archiver.writer.checks.request_check()
        steps.run(archiver.writer.attempt("snapshots"))
        assert archiver.status(trio.current_time())["lag_s"] >= 100


async def test_stop_uploads_the_rest_although_the_last_attempt_failed(tmp_path, monkeypatch):
    monkeypatch.setattr(intervals, "RETRY_INTERVAL_S", 1000)
    async with running(create(tmp_path / "c"), tmp_path / "a") as (node,):
        with monkeypatch.context() as outage:
            outage.setattr(store, "FREE_BYTES_MIN", 2**80)
            await add(node, "ann", 1)
            await until(lambda: status(node)["error"])
    assert money(tmp_path / "a") == {"ann": 1}


async def test_full_archive_still_expires_files_and_forgets_expired_gaps(tmp_path, monkeypatch):
    monkeypatch.setattr(snapshot_uploads, "REPLAY_BYTES_MIN", 1)
    made, archive = create(tmp_path / "c"), tmp_path / "a"
    async with running(made, archive) as (node,):
        await snapshot_archived(made, archive, *await add_files(node, [1]))
        await snapshot_archived(made, archive, *await add_files(node, [1]))
        await snapshot_archived(made, archive, *await add_files(node, [1]))
        files = files_of(made, archive)
        await until(lambda: files.read_owner()[0].first_slot)
        files.delete([*files.list_snapshots()[:-1], *files.list_log()[:-1]])
        await until(lambda: status(node)["gaps"])
        monkeypatch.setattr(store, "FREE_BYTES_MIN", 2**80)
        await add(node, "ann", 1)
        node.extensions.archiver.writer._upkeep._retention_us = 1
        await until(lambda: not files.list_log())
        assert not status(node)["gaps"]
    assert money(archive) == {"ann": 3}


async def test_retention_ignores_a_wall_clock_that_jumps_ahead(tmp_path, monkeypatch):
    monkeypatch.setattr(snapshot_uploads, "REPLAY_BYTES_MIN", 1)
    made, archive, now = create(tmp_path / "c"), tmp_path / "a", SimpleNamespace(us=2 * 10**15)
    checks = count_checks(monkeypatch)
    async with running(made, archive, wall_clock_us=lambda: now.us) as (node,):
        (first,) = await add_files(node, [1])
        for _ in range(3):
            now.us += 400 * 86_400 * 10**6
            slot = (await add_files(node, [1]))[0]
            snapshots = files_of(made, archive).list_snapshots
            await until(lambda: any(each.last >= slot for each in snapshots()))  # noqa: B023
        checks.clear()
        await until(lambda: len(checks) > 1)
    assert snapshots()[-1].latest > snapshots()[0].latest + 86_400 * 10**6
    assert money(archive, first) == {"ann": 1}


async def test_retention_expires_old_files_and_keeps_the_rest_restorable(tmp_path, monkeypatch):
    monkeypatch.setattr(settings, "RETENTION_US_MIN", 1)
    made, archive = create(tmp_path / "c"), tmp_path / "a"
    async with running(made, f"{archive}?retention=200ms") as (node,):
        total = len(await add_files(node, [1]))
        with trio.fail_after(60):
            while any(each.first == 1 for each in files_of(made, archive).list_log()):
                total += len(await add_files(node, [1]))
    assert money(archive) == {"ann": total}


async def test_status_and_metrics_show_the_lag_and_unequal_settings(tmp_path):
    made, archive = create(tmp_path / "c", 3), tmp_path / "a"
    async with (
        running(made, archive, nodes=(1, 2)) as (one, two),
        running(made, "", nodes=(3,)) as (three,),
    ):
        await add_files(one, [1])
        await until(lambda: three.extensions.archiver)  # the policy supplies the setting
        texts = [each.text for each in findings(one, two, three)]
        assert any(each.startswith("node 3: it has no archive setting") for each in texts)
        for node in (one, three):
            assert b"paxos_archive_lag_seconds" in PrometheusCollector(None).text(node.metrics())
        one.extensions.archiver.writer.backlog.missed_since = trio.current_time() - 100
        assert any(each.is_urgent and "archive lacks" in each.text for each in findings(one))


async def test_cluster_in_memory_ignores_the_archive_of_its_environment(tmp_path, monkeypatch):
    monkeypatch.setenv("PAXOS_ARCHIVE", str(tmp_path / "a"))
    async with paxos.open_node(paxos.memory_cluster(1), 1, machines={"b": bank.machine()}) as node:
        assert node.status()["archive"] is None
        assert b"paxos_archive_lag_seconds" not in PrometheusCollector(None).text(node.metrics())
    async with running(create(tmp_path / "c"), None) as (node,):
        assert node.status()["archive"]["location"] == str(tmp_path / "a")


async def test_settings_that_could_not_be_restored_are_refused_at_the_start(tmp_path):
    with pytest.raises(paxos.ClusterFileInvalid, match=r"could not be restored.*kept_entries"):
        async with running(create(tmp_path / "c", kept_entries=0), tmp_path / "a"):
            pass
