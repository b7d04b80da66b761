"""What an operator's commands say about an archive, and how they repair it."""

from __future__ import annotations

import shutil
from dataclasses import replace

import pytest
import trio

import paxos
from paxos import cluster
from paxos.archive import intervals
from paxos.archive.choice_check import ChoiceCheck
from paxos.testing.processes import free_base_port
from tests.archive.clusters import (
    add,
    add_files,
    archived,
    create,
    files_of,
    gauge,
    running,
    status,
)
from tests.cli.replicas import json_lines
from tests.cli.replicas import paxos as run_command
from tests.golden.release import move_to_free_ports
from tests.waiting import HANG_GUARD_S, until


async def command(made, *words):
    return await trio.to_thread.run_sync(run_command, *words, "--config", str(made.path))


def flip_bit(archive, made, file):
    path = archive / made.cluster / file.key
    data = bytearray(path.read_bytes())
    data[-30] ^= 1
    path.write_bytes(data)


async def test_moved_cluster_fails_the_check_until_it_takes_over_the_archive(tmp_path):
    made, archive = create(tmp_path / "c"), tmp_path / "a"
    async with running(made, archive) as (node,):
        await add_files(node, [1])
    shutil.copytree(tmp_path / "c", tmp_path / "moved")
    moved = cluster.load(tmp_path / "moved/cluster.toml")
    async with running(moved, archive) as (node,):
        await add(node, "ann", 2)
        await until(lambda: status(node)["error"])
        checked = await command(moved, "status", "--check")
        assert checked.exit_code == 1 and "paxos archive take-over" in checked.stderr
        assert gauge(node, "paxos_archive_failing") == 1
        taken = await command(moved, "archive", "take-over")
        assert taken.exit_code == 0, taken.output
        await archived(node)
        assert (await command(moved, "status", "--check")).exit_code == 0
        assert gauge(node, "paxos_archive_failing") == 0
    assert paxos.open_history(archive).state("bank").money == {"ann": 3}


@pytest.mark.slow
async def test_copy_cannot_take_over_the_archive_of_a_running_cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(intervals, "OWNER_SILENCE_S", HANG_GUARD_S)
    made, archive = create(tmp_path / "c"), tmp_path / "a"
    async with running(made, archive) as (node,):
        await add_files(node, [1])
    shutil.copytree(tmp_path / "c", tmp_path / "copy")
    copy = move_to_free_ports(tmp_path / "copy/cluster.toml")
    async with running(made, archive) as (node,), running(copy, archive) as (other,):
        await add(other, "ann", 100)
        await until(lambda: status(other)["error"])
        refused = await command(copy, "archive", "take-over")
        assert refused.exit_code == 1 and "paxos policy --archive" in refused.stderr
        await add_files(node, [2])
    assert paxos.open_history(archive).state("bank").money == {"ann": 3}


@pytest.mark.slow
async def test_corrupt_file_becomes_a_gap_that_fails_the_check_until_it_is_accepted(tmp_path):
    made, archive = create(tmp_path / "c"), tmp_path / "a"
    async with running(made, archive) as (node,):
        await add_files(node, [1, 2, 3, 4])
        flip_bit(archive, made, files_of(made, archive).list_log()[-3])
        await until(lambda: status(node)["gaps"] and not status(node)["error"])
    async with running(made, archive) as (node,):
        await until(lambda: gauge(node, "paxos_archive_gaps"))
        checked = await command(made, "status", "--check")
        assert checked.exit_code == 1 and "paxos archive accept-gaps" in checked.stderr
        accepted = await command(made, "archive", "accept-gaps", "--json")
        assert len(json_lines(accepted)[0]["gaps"]) == 1
        await archived(node)
        assert (await command(made, "status", "--check")).exit_code == 0
    assert paxos.open_history(archive).state("bank").money == {"ann": 10}


async def test_doctor_and_inspect_read_back_what_a_restore_needs(tmp_path, monkeypatch):
    monkeypatch.setattr(intervals, "CHECK_INTERVAL_S", 1000)
    monkeypatch.setattr(intervals, "AUDIT_INTERVAL_S", 1000)
    made, archive = create(tmp_path / "c"), tmp_path / "a"
    async with running(made, archive) as (node,):
        await add_files(node, [1])
        await until(lambda: status(node)["verified_s"] is not None)
        await add_files(node, [2, 3])
        assert "archive contents:" not in (await command(made, "doctor")).stderr
        flip_bit(archive, made, file := files_of(made, archive).list_log()[-2])
        seen = await command(made, "doctor")
        assert seen.exit_code == 1 and file.key in seen.stderr
        assert "the latest state cannot be restored" in seen.stderr
    inspected = run_command("inspect", str(archive))
    assert inspected.exit_code != 0 and file.key in inspected.stderr
    stopped = await command(made, "doctor")
    assert stopped.exit_code == 1 and "0 of 1 responded" in stopped.stdout


async def assert_check_fails_until_moved_away(made, archive, other):
    async with running(made, archive) as (node,):
        await until(lambda: gauge(node, "paxos_archive_failing"))
        slot = (await node.client.config.put("key", "still archived")).slot
        await until(lambda: node.extensions.archiver.expedite(slot))
        checked = await command(made, "status", "--check")
        assert checked.exit_code == 1 and other.cluster in checked.stderr
        (archive / other.cluster).rename(archive.parent / "away")
        await until(lambda: not status(node)["error"])
    (archive.parent / "away").rename(archive / other.cluster)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["copy", "successor", "unrelated"])
async def test_check_fails_while_a_restore_would_not_choose_the_running_cluster(tmp_path, kind):
    old, archive = create(tmp_path / "c"), tmp_path / "a"
    async with running(old, archive) as (node,):
        await add_files(node, [1])
    url = f"tcp://127.0.0.1:{free_base_port(1)}" if kind == "copy" else old.urls[1]
    if kind == "unrelated":
        new = create(tmp_path / "new")
        new = replace(new, nodes=(replace(new.nodes[0], url=url),))
    else:
        words = ("restore", str(archive), str(tmp_path / "new"), "--url", url)
        assert (await trio.to_thread.run_sync(run_command, *words)).exit_code == 0
        new = cluster.load(tmp_path / "new" / "cluster.toml")
    async with running(new, archive) as (node,):
        slot = await add(node, "ann", 2)
        await until(lambda: files_of(new, archive).list_log(slot - 1))

    def problem(made, pinned=""):
        return ChoiceCheck(str(archive), made, pinned).find_problem(now=0.0)

    assert bool(problem(new)) == (kind == "unrelated")
    assert bool(problem(old)) == (kind != "copy")
    if kind == "successor":
        await assert_check_fails_until_moved_away(old, archive, new)
        await assert_check_fails_until_moved_away(new, archive, old)  # which has written since
    assert not problem(new, pinned=new.cluster)


@pytest.mark.parametrize(("lost", "text"), [("all", "has no files"), ("last", "ends at slot")])
async def test_doctor_fails_if_it_finds_less_than_the_cluster_has_archived(
    tmp_path, monkeypatch, lost, text
):
    monkeypatch.setattr(intervals, "CHECK_INTERVAL_S", 1000)
    monkeypatch.setattr(intervals, "AUDIT_INTERVAL_S", 1000)
    made, archive = create(tmp_path / "c"), tmp_path / "a"
    async with running(made, archive) as (node,):
        await add_files(node, [1])
        await until(lambda: status(node)["verified_s"] is not None)
        await add_files(node, [2, 3])
        files = files_of(made, archive)
        files.delete(files.list_files() if lost == "all" else files.list_log()[-1:])
        seen = await command(made, "doctor")
        assert seen.exit_code == 1 and text in seen.stderr
