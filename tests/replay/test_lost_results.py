"""After a power failure, other code waits only for a logged result that nobody knows."""

from __future__ import annotations

import os
import subprocess
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest
import trio
import trio.testing

import paxos
from paxos import typed
from paxos.core.errors import MachineIncompatible
from paxos.core.serving.policy import ALWAYS_CONFIRM, POLICY_MACHINE, policy_command
from paxos.operations.disagreement import describe_lost_results
from paxos.replay import code_file, lost_results, vote_file
from paxos.replay.code_file import CODE_FILE_NAME, CodeFile, CodeRecord
from paxos.replay.lost_results import LostResults
from paxos.replay.record import RESULTS_FILE_NAME, RESULTS_GLOB
from paxos.replay.recorder import ResultsRecorder
from paxos.runtime.node import Node
from paxos.runtime.user_code.code_fingerprint import fingerprint_code
from paxos.storage.base import Identity
from paxos.support import boot, simulation
from tests.replay import shop
from tests.replay.shop import Left, Reserve, Restock, machine
from tests.waiting import until

edited = partial(machine, "accepts")
"""It takes stock that is not there, so it leaves -1 of the article "b" instead of 0."""

harmless = partial(machine, "reworded")


class Hosts:
    """The disks and boot IDs of all nodes. Every stop is a kill, unless ``is_orderly`` is set."""

    def __init__(self, monkeypatch):
        self.boot, self.is_orderly, self.syncs = 1, False, 0
        self.synced = {}
        monkeypatch.setattr(lost_results, "read_boot_id", lambda: str(self.boot))
        monkeypatch.setattr(lost_results, "IDLE_INTERVAL_S", 1e9)
        for module in (code_file, vote_file):
            monkeypatch.setattr(module, "full_fsync", self._sync)
        for owner, name in ((LostResults, "close"), (Node, "_record_last_decisions")):
            monkeypatch.setattr(owner, name, self._if_orderly(getattr(owner, name)))
        self.directories = []

    def _if_orderly(self, method):
        return lambda target: method(target) if self.is_orderly else None

    def _sync(self, descriptor):
        self.syncs += 1
        for directory in self.directories:
            for path in directory.glob(RESULTS_GLOB):
                if os.path.samestat(path.stat(), os.fstat(descriptor)):
                    self.synced[path] = path.read_bytes()

    def create_cluster(self, tmp_path, **options):
        made = shop.create_cluster(tmp_path, **options)
        self.directories = [made.data_directory(node) for node in made.urls]
        return made

    def cut_power(self, *nodes, keeps=()):
        """The files of these nodes, by default all, go back to their last fsync."""
        self.boot += 1
        for node, directory in enumerate(self.directories, 1):
            for path in directory.glob(RESULTS_GLOB):
                if (node in nodes or not nodes) and path.name not in keeps:
                    path.write_bytes(self.synced.get(path, b""))
                self.synced[path] = path.read_bytes()


@pytest.fixture
def hosts(monkeypatch):
    return Hosts(monkeypatch)


def refusal(made, make):
    before = shop.contents(made.data_directory(1))
    with pytest.raises(MachineIncompatible) as caught:
        read(made, make)
    assert shop.contents(made.data_directory(1)) == before
    return str(caught.value)


async def left(node, sku="b"):
    return await typed.Client(node.client, "shop").read(Left(sku))


def read(made, make, sku="b"):
    async def run():
        async with shop.running(made, make) as nodes:
            return await left(nodes[0], sku)

    return trio.run(run)


def start_only(made, make):
    """Start a node, and end it before it has recorded a result."""

    async def run():
        async with shop.running(made, make, [1]):
            pass

    async def serve(_):
        await trio.sleep_forever()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Node, "_serve", serve)
        patch.setattr(ResultsRecorder, "on_results", lambda *_: None)
        trio.run(run)


# --- a cluster of one ---


@pytest.mark.parametrize("make", [machine, shop.HandWritten])
def test_single_node_refuses_other_code_until_the_previous_code_has_run(tmp_path, hosts, make):
    made = hosts.create_cluster(tmp_path)
    shop.write(made, make)
    hosts.cut_power()
    other = harmless if make is machine else shop.Versioned
    why = refusal(made, other)
    assert "power failure" in why
    assert "Start the previous code" in why
    assert read(made, make) == 0
    assert read(made, other) == 0


def test_single_node_remembers_lost_results_across_restarts_and_a_second_failure(tmp_path, hosts):
    made = hosts.create_cluster(tmp_path)
    shop.write(made, commands=shop.HISTORY[:3])
    hosts.cut_power()
    start_only(made, machine)
    assert "power failure" in refusal(made, harmless)
    hosts.is_orderly = True
    start_only(made, machine)
    assert "power failure" in refusal(made, harmless)
    hosts.is_orderly = False
    assert read(made, machine) == 0
    hosts.cut_power()
    assert "power failure" in refusal(made, harmless)


def test_second_power_failure_asks_for_the_code_that_ran_last(tmp_path, hosts):
    made = hosts.create_cluster(tmp_path)
    shop.write(made, commands=[Restock("a", 1)])
    shop.write(made, edited, [Reserve("b", 1)])
    hosts.cut_power()
    assert "power failure" in refusal(made, machine)
    assert read(made, edited) == -1


@pytest.mark.parametrize("case", ["stopped", "written back", "killed"])
def test_single_node_that_has_lost_nothing_starts_with_other_code(tmp_path, hosts, case):
    made = hosts.create_cluster(tmp_path)
    hosts.is_orderly = case == "stopped"
    shop.write(made)
    if case == "killed":  # the page cache outlasts that, so a missing result was never sent
        os.truncate(made.data_directory(1) / RESULTS_FILE_NAME, 0)
    else:
        hosts.cut_power(keeps=[RESULTS_FILE_NAME] * (case == "written back"))
    assert read(made, harmless) == 0


def test_idle_node_fsyncs_its_results_and_then_starts_with_other_code(tmp_path, hosts, monkeypatch):
    made = hosts.create_cluster(tmp_path)
    monkeypatch.setattr(lost_results, "IDLE_INTERVAL_S", 0.02)
    path = made.data_directory(1) / RESULTS_FILE_NAME

    async def write_and_rest():
        async with shop.running(made) as nodes:
            await shop.submit(nodes)
            answered = path.read_bytes()
            await until(lambda: hosts.synced.get(path, b"").startswith(answered), "it is durable")

    trio.run(write_and_rest)
    hosts.cut_power()
    assert read(made, harmless) == 0


def test_results_are_fsynced_once_for_each_pause_and_never_under_load(tmp_path, hosts, monkeypatch):
    made = hosts.create_cluster(tmp_path)

    async def write():
        async with shop.running(made) as nodes:
            before = hosts.syncs
            await shop.submit(nodes)
            assert hosts.syncs == before
            return nodes[0]._lost_results

    lost, times = trio.run(write), []
    replica = mock.Mock()
    monkeypatch.setattr(lost_results, "IDLE_INTERVAL_S", 2)
    monkeypatch.setattr(simulation, "run_in_thread", mock.AsyncMock(side_effect=lambda f: f()))
    monkeypatch.setattr(CodeFile, "sync_results", lambda _: times.append(trio.current_time()))

    async def apply_slots_and_rest():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lost.sync_when_idle, replica)
            for replica.executor.applied_through in range(20):
                await trio.sleep(1.5)
            await trio.sleep(60)
            nursery.cancel_scope.cancel()

    trio.run(apply_slots_and_rest, clock=trio.testing.MockClock(autojump_threshold=0))
    assert times == [32]


def test_lost_results_of_built_in_machines_do_not_stop_other_code(tmp_path, hosts):
    made = hosts.create_cluster(tmp_path)

    def run(make, write):
        with paxos.blocking.open_node(made, 1, machines={"shop": make()}, builtins=True) as node:
            return write(node.client)

    run(machine, lambda client: typed.BlockingClient(client, "shop").submit(Restock("a", 1)))
    run(machine, lambda client: client.config.put("key", 1))
    hosts.cut_power()
    assert run(harmless, lambda client: typed.BlockingClient(client, "shop").read(Left("a"))) == 1


@pytest.mark.parametrize("pattern", [RESULTS_GLOB, CODE_FILE_NAME])
def test_deleting_the_files_lets_other_code_compute_the_lost_results(tmp_path, hosts, pattern):
    made = hosts.create_cluster(tmp_path)
    shop.write(made)
    hosts.cut_power()
    assert f"delete {made.data_directory(1) / CODE_FILE_NAME}" in refusal(made, edited)
    for path in made.data_directory(1).glob(pattern):
        path.unlink()
    assert read(made, edited) == -1


def test_file_is_ignored_once_a_release_that_ignores_it_has_run(tmp_path, hosts):
    made = hosts.create_cluster(tmp_path)
    directory = made.data_directory(1)
    shop.write(made)
    stale = (directory / CODE_FILE_NAME).read_bytes()
    shop.write(made, harmless, [Restock("a", 1)])
    recorded = (directory / RESULTS_FILE_NAME).read_bytes()
    shop.write(made, harmless, [Restock("a", 1)])  # logged, but killed before it was applied
    (directory / RESULTS_FILE_NAME).write_bytes(recorded)
    (directory / CODE_FILE_NAME).write_bytes(stale)
    hosts.boot += 1
    assert read(made, harmless, "a") == 4


def test_system_without_a_boot_id_takes_every_kill_for_a_power_failure(tmp_path, hosts):
    made = hosts.create_cluster(tmp_path)
    hosts.boot = ""
    shop.write(made)
    os.truncate(made.data_directory(1) / RESULTS_FILE_NAME, 0)
    assert "power failure" in refusal(made, edited)


def test_boot_id_comes_from_sysctl_on_macos_and_is_empty_without_a_source(monkeypatch):
    assert boot.read_boot_id() == boot.read_boot_id() != ""
    monkeypatch.setattr(boot, "sys", SimpleNamespace(platform="darwin"))
    monkeypatch.setattr(subprocess, "run", lambda c, **_: SimpleNamespace(stdout=f"{c[-1]}\n"))
    assert boot.read_boot_id() == "kern.bootsessionuuid"
    monkeypatch.setattr(boot, "sys", SimpleNamespace(platform="freebsd14"))
    monkeypatch.setattr(boot, "Path", lambda _: Path("/nonexistent/boot_id"))
    assert boot.read_boot_id() == ""


# --- several nodes ---


def run_async(function):
    async def within_time():
        with trio.fail_after(shop.WAIT_S):
            await function()

    trio.run(within_time)


async def held(nodes):
    for node in nodes:
        await node.wait_status(lambda s: s.confirmation and s.confirmation.refusal)


@pytest.mark.slow
@pytest.mark.parametrize("make", [harmless, edited])
def test_one_rebooted_node_among_healthy_peers_starts_with_other_code(tmp_path, hosts, make):
    made = hosts.create_cluster(tmp_path, replicas=3)
    standing = "voting" if make is harmless else "outvoted"

    async def run():
        async with shop.running(made, nodes=[1, 2]) as peers:
            async with shop.running(made, nodes=[3]) as third:
                await shop.submit(peers + third)
            hosts.cut_power(3)
            async with shop.running(made, make, [3]) as (node,):
                await node.wait_status(lambda s: s.confirmation.standing == standing)
                assert await left(peers[0]) == 0

    run_async(run)


@pytest.mark.slow
@pytest.mark.parametrize("failures", [1, 2])
def test_cluster_that_has_lost_power_holds_other_code_until_one_node_has_the_previous(
    tmp_path, hosts, failures
):
    made = hosts.create_cluster(tmp_path, replicas=3)
    shop.write(made)

    async def run_edited():
        async with shop.running(made, edited) as nodes:
            await held(nodes)
            with pytest.raises(paxos.RequestRefused, match="power failure"):
                await typed.Client(nodes[0].client, "shop").submit(Restock("b", 1))
            document = {**nodes[0].status(), "nodes": [each.status() for each in nodes]}
            problem, step = describe_lost_results(document)
            assert "node 1, 2, 3 has lost results" in problem
            assert f"previous code ({fingerprint_code({'shop': machine()})[:8]})" in step

    async def run_previous_on_one():
        async with shop.running(made, harmless, [1, 2]) as nodes, shop.running(made, nodes=[3]):
            await nodes[0].wait_status(lambda s: s.confirmation.standing == "voting")
            await nodes[0].wait_status(
                lambda s: s.confirmation.through and not s.confirmation.refusal
            )
            assert await left(nodes[0]) == 0

    for _ in range(failures):
        hosts.cut_power()
        run_async(run_edited)
    run_async(run_previous_on_one)


@pytest.mark.slow
@pytest.mark.parametrize("kept", [RESULTS_FILE_NAME, vote_file.VOTE_FILE_NAME])
def test_cluster_whose_files_cover_its_log_serves_with_other_code(tmp_path, hosts, kept):
    made = hosts.create_cluster(tmp_path, replicas=3)

    async def write():
        async with shop.running(made) as nodes:
            await shop.submit(nodes)
            for node in nodes:
                await node.wait_status(lambda s: s.confirmation.through >= s.applied_through)

    run_async(write)
    hosts.cut_power(keeps=[kept])
    assert read(made, harmless) == 0


@pytest.mark.slow
def test_new_version_is_not_activated_while_only_the_previous_code_knows_results(tmp_path, hosts):
    class Second(shop.Versioned):
        machine_version = 2

        def migrate(self, at):
            pass

    made = hosts.create_cluster(tmp_path, replicas=3)
    shop.write(made, shop.Versioned)
    hosts.cut_power()

    async def run():
        async with shop.running(made, Second) as nodes:
            await held(nodes)
            for _ in range(50):  # many more round trips than an activation takes
                await nodes[0].client.submit(POLICY_MACHINE, policy_command(add=[ALWAYS_CONFIRM]))

    run_async(run)
    assert read(made, shop.Versioned) == 0


@pytest.mark.slow
def test_witness_remembers_whose_results_it_has_echoed(tmp_path, hosts):
    made = hosts.create_cluster(tmp_path, replicas=3)
    made = replace(made, nodes=(*made.nodes[:2], replace(made.nodes[2], part="witness")))

    async def run(make, nodes, check):
        async with shop.running(made, make, nodes) as running:
            await check(running)

    async def check_result(nodes):
        assert await left(nodes[0]) == 0

    run_async(partial(run, machine, [1, 3], lambda nodes: shop.submit(nodes[:1])))
    hosts.cut_power()
    run_async(partial(run, edited, [2, 3], lambda nodes: held(nodes[:1])))
    # Node 2 has endorsed the results of the edit, so only node 1 can join the witness.
    run_async(partial(run, machine, [1, 3], check_result))


@pytest.mark.parametrize("has_echoed", [False, True])
def test_results_record_does_not_stand_for_an_echo_of_other_code(tmp_path, hosts, has_echoed):
    made = hosts.create_cluster(tmp_path, replicas=3)

    async def write():
        async with shop.running(made) as nodes:
            if has_echoed:  # the file stays as a lagging voter leaves it when it echoes the leader
                guard = nodes[2]._replica.confirmation._guard
                assert guard.change_code("the leader's")
            await shop.submit(nodes)
            for node in nodes:
                await node.wait_status(lambda s: s.confirmation.through >= s.applied_through)

    async def restart():
        async with shop.running(made, nodes=[3]) as (node,):
            confirmation = node._replica.confirmation
            assert confirmation.votes.has_lost_votes == has_echoed
            assert confirmation._guard.logged_through > 0

    run_async(write)
    hosts.cut_power(keeps=[RESULTS_FILE_NAME])
    run_async(restart)
    run_async(restart)


def test_corrupt_file_is_reported_and_another_identity_is_ignored(tmp_path):
    def open_file(incarnation=1):
        return CodeFile(tmp_path, Identity("ab", 1, incarnation), log)

    log, record = mock.Mock(), CodeRecord("boot", "code", 3, True, 2, 1)
    open_file().path.write_bytes(b"x" * 500)
    assert (open_file().read(), log.warning.call_count) == (None, 1)
    assert open_file().write(record)
    assert (open_file().read(), open_file(2).read()) == (record, None)


def test_failed_fsync_of_the_results_is_never_retried(tmp_path, monkeypatch):
    log, record = mock.Mock(), CodeRecord("boot", "code", 0, False, 0, 0)
    file = CodeFile(tmp_path, Identity("ab", 1, 1), log)
    (tmp_path / RESULTS_FILE_NAME).touch()
    monkeypatch.setattr(
        code_file, "full_fsync", mock.Mock(side_effect=[OSError("EIO"), None, None])
    )
    assert [file.write(record), file.write(record)] == [False, False]
    assert (file.read(), log.error.call_count) == (None, 1)
