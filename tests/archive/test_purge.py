"""Erasure on real data directories: a byte search finds nothing, and nothing else is lost."""

from __future__ import annotations

import json
import shutil
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import pytest
import trio

import paxos
from paxos import typed
from paxos.archive.files import ClusterArchive
from paxos.core.consensus.records import AcceptedRecord
from paxos.core.consensus.replicated_clock import Moment
from paxos.core.consensus.value import Value
from paxos.core.errors import MachineIncompatible
from paxos.runtime.disk.purge import remove_old_logs
from paxos.storage import segments
from paxos.storage.base import Identity
from paxos.testing.replay import check_replay
from paxos.testing.storage_cases import write
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.requests import task_spec
from tests.archive.users import (
    EMAIL,
    Delete,
    Register,
    Users,
    files_with_email,
    machine,
    open_cluster,
)
from tests.waiting import until

pytestmark = pytest.mark.slow


async def register_and_delete(nodes, client):
    """Put the address in a command, a result, a key, an event, a snapshot and a history."""
    users = typed.Client(client, "users")
    await users.submit(Register(1, "kept@example.org"))
    await users.submit(Register(0, EMAIL), key="first")
    with suppress(paxos.CommandCrashed):
        await users.submit(Register(0, EMAIL))
    await client.config.put(f"users/{EMAIL}", EMAIL)
    slot = await client.read_barrier()
    for node in nodes.running.values():
        await node.wait_status(lambda status: status.decided_through >= slot)
    assert (await nodes.command("snapshot")).exit_code == 0
    await client.config.delete(f"users/{EMAIL}")
    await users.submit(Delete(0))
    return users


async def purged(node):
    def is_done():
        status = node.status()["purge"]
        return 0 < status["slot"] == status["purged_through"]

    await until(is_done)


@pytest.mark.parametrize("storage", ["segments", "sqlite"])
async def test_purge_erases_everywhere_and_a_node_that_was_down_finishes_alone(tmp_path, storage):
    async with open_cluster(tmp_path / "c", storage=storage) as (nodes, client):
        users = await register_and_delete(nodes, client)
        async with paxos.open_client(nodes.file) as idle:  # it never acknowledges its result
            await typed.Client(idle, "users").submit(Register(2, EMAIL))
            await users.submit(Delete(2))
            kinds = {name.split("/")[1][:3] for name in files_with_email(tmp_path / "c")}
            assert kinds >= {"eve", "res", "sna", "seg" if storage == "segments" else "log"}
            await nodes.stop(3)
            result = await nodes.command("snapshot", "--purge")
            assert result.exit_code == 4
            assert "node 3 is not purged: it is unreachable" in result.stderr
            assert "node 2: purged" in result.stdout
            assert {name[:6] for name in files_with_email(tmp_path / "c")} == {"node-3"}
            await nodes.start(3)
            await purged(nodes.running[3])
            assert (await nodes.command("backup", str(tmp_path / "new.backup"))).exit_code == 0
            assert files_with_email(tmp_path) == []
        await nodes.stop(1, 2, 3)
        await nodes.start(1, 2, 3)
        with pytest.raises(typed.ResultPurged) as raised:
            await retry_in_new_session(nodes)
        assert raised.value.applied
        assert await nodes.state() == Users({1: "kept@example.org"}, 3)


async def retry_in_new_session(nodes):
    async with paxos.open_client(nodes.file, timeout=30) as client:
        await typed.Client(client, "users").submit(Register(0, EMAIL), key="first")


@pytest.mark.parametrize("role", ["voter", "witness", "learner"])
async def test_purge_under_load_loses_no_write_and_ends_no_watch(tmp_path, role):
    async with open_cluster(tmp_path, third_role=role) as (nodes, client):
        users, written, watched = await register_and_delete(nodes, client), [], []
        is_done = trio.Event()

        async def keep_writing():
            while not is_done.is_set():
                await users.submit(Register(10 + len(written), "other@example.org"))
                written.append(await client.config.put("count", len(written)))

        async def watch(after):
            async for change in client.config.watch("count", after=after):
                watched.append(change.value)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch, (await client.config.put("start", 1)).revision)
            async with trio.open_nursery() as writers:
                writers.start_soon(keep_writing)
                await until(lambda: watched)
                report = await client.purge()
                is_done.set()
            await until(lambda: watched == list(range(len(written))))
            nursery.cancel_scope.cancel()
        assert (report.purged, report.pending, report.archives) == ((1, 2, 3), {}, {})
        assert len((await nodes.state()).emails) == 1 + len(written)
        await nodes.stop(1, 2, 3)
        assert files_with_email(tmp_path) == []


async def test_node_that_stops_during_a_purge_finishes_it_and_does_not_repeat_it(tmp_path):
    async with open_cluster(tmp_path, 1) as (nodes, client):
        await register_and_delete(nodes, client)
        nodes.running[1]._purger.check = lambda: None
        with pytest.raises(paxos.PurgeIncomplete, match="node 1 is not purged: it waits"):
            await client.purge(timeout=1)
        for _ in range(2):
            await nodes.stop(1)
            await nodes.start(1)
            before = nodes.running[1].status()["purge"]["purged_through"]
            await purged(nodes.running[1])
        assert before
        assert files_with_email(tmp_path) == []


async def test_former_leader_erases_its_votes_for_slots_after_the_purge(tmp_path):
    async with open_cluster(tmp_path) as (nodes, client):
        users = await register_and_delete(nodes, client)
        leader = await nodes.running[1].wait_leader()
        others = sorted({1, 2, 3} - {leader})
        await nodes.stop(*others)
        # A vote as a deposed leader may hold it: no quorum has it, and its slot is far ahead.
        slot = nodes.running[leader].applied_through + 20
        ballot = nodes.running[leader].replica.acceptor.promised
        await nodes.stop(leader)
        storage = segments.open_segments(tmp_path / f"node-{leader}")
        storage.load()
        write(storage, [[AcceptedRecord(ballot, slot, Value(1, EMAIL.encode()))]])
        storage.close()
        await nodes.start(*others)
        await users.submit(Register(5, "later@example.org"))
        await nodes.start(leader)
        assert (await client.purge()).slot < slot
        assert files_with_email(tmp_path) == []


async def test_edited_code_is_still_refused_after_a_purge(tmp_path):
    @dataclass(frozen=True)
    class Edited(typed.Command[Users, str]):
        __qualname__ = "Register"
        id: int
        email: str

        def apply(self, users, at):
            return self.email

    Edited.__name__ = "Register"
    async with open_cluster(tmp_path, 1) as (nodes, client):
        users = await register_and_delete(nodes, client)
        await client.purge()
        await users.submit(Register(5, "later@example.org"))
        await nodes.stop(1)
        machines = {"users": typed.Machine(Users, Edited, Delete)}
        builtins = {"config": paxos.EdgeConfig(), "tasks": paxos.TaskLog()}
        with pytest.raises(MachineIncompatible, match="does not reproduce"):
            async with paxos.open_node(nodes.file, 1, machines=machines | builtins):
                pass
        assert check_replay(tmp_path / "node-1", {"users": machine()}).commands == 1
        await nodes.start(1)


async def test_archive_has_no_gap_and_forgets_when_the_report_says(tmp_path):
    location = tmp_path / "archive"
    async with open_cluster(tmp_path / "c", archive=f"{location}?retention=2d") as (nodes, client):
        users = await register_and_delete(nodes, client)
        report = await client.purge()
        await users.submit(Register(5, "later@example.org"))
        (expiry,) = report.archives.values()
        assert timedelta(hours=47) < expiry - datetime.now(UTC) < timedelta(hours=49)
        archive = ClusterArchive(str(location), nodes.file.cluster)
        await until(lambda: [s for s in archive.list_snapshots() if s.last >= report.slot])
        await nodes.stop(1, 2, 3)
    (restorable,) = paxos.open_history(location).ranges
    assert restorable.first <= 1 < report.slot < restorable.last
    assert files_with_email(location)
    archive.expire(archive.list_snapshots(), Moment(2**62, 2**62))
    assert files_with_email(location) == []
    assert 5 in paxos.open_history(location).state("users").emails


async def test_purge_waits_for_a_failing_archive(tmp_path):
    location = tmp_path / "archive"
    location.write_text("not a directory")
    async with open_cluster(tmp_path / "c", 1, archive=str(location)) as (nodes, client):
        await register_and_delete(nodes, client)
        result = await nodes.command("snapshot", "--purge", "--timeout", "1")
        assert result.exit_code == 4
        assert "waits for the archive" in result.stderr
        assert "forgets nothing" in result.stdout
        assert nodes.running[1].status()["compacted_through"] == 0
        location.unlink()
        await purged(nodes.running[1])
        assert files_with_email(tmp_path / "c") == []


async def test_purge_names_the_tasks_and_old_logs_that_it_keeps(tmp_path):
    async with open_cluster(tmp_path, 1) as (nodes, client):
        shutil.copytree(tmp_path / "node-1", tmp_path / "node-1.old")
        tasks = TaskLogClient(client)
        await tasks.submit([task_spec("a", "welcome", EMAIL.encode())], wait_for_node=True)
        await tasks.cancel("a")
        result = await nodes.command("snapshot", "--purge", "--json")
        old_log, finished = json.loads(result.stdout)["kept"]
        assert "node-1.old" in old_log
        assert "finished tasks in 'tasks'" in finished


def test_node_deletes_only_the_old_logs_of_its_own_cluster(tmp_path):
    identity = Identity("ab" * 16, 4, 1)
    segments.create(tmp_path / "node-1.old.old", identity._replace(node=1))
    segments.create(tmp_path / "node-2.old", identity._replace(cluster="cd" * 16))
    segments.create(tmp_path / "node-3.old.tmp", identity._replace(node=3))
    segments.create(tmp_path / "node-4", identity)
    assert remove_old_logs(tmp_path, identity, True) == [tmp_path / "node-2.old"]
    assert sorted(path.name for path in tmp_path.iterdir()) == ["node-2.old", "node-4"]


@pytest.mark.slow
async def test_retry_after_a_purge_returns_none_only_if_that_is_the_result_type(tmp_path):
    async with open_cluster(tmp_path / "c", 1) as (_, client):
        users = typed.Client(client, "users")
        await users.submit(Register(1, EMAIL), key="register")
        await users.submit(Delete(1), key="delete")
        await client.purge()
        assert await users.submit(Delete(1), key="delete") is None  # a second run would crash
        with pytest.raises(paxos.ResultUnavailable):
            await users.submit(Register(1, EMAIL), key="register")


@pytest.mark.slow
async def test_purge_names_the_archives_that_were_moved_or_turned_off(tmp_path):
    first, second = str(tmp_path / "first"), str(tmp_path / "second")
    async with open_cluster(tmp_path / "c", 1) as (nodes, client):
        for words in (("--archive", first), ("--archive", second), ("--no-archive",)):
            assert (await nodes.command("policy", *words)).exit_code == 0
        kept = " ".join((await client.purge()).kept)
        assert first in kept and second in kept
