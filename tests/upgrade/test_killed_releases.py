"""A cluster of each release is killed under load. All that it has stored opens whole.

That is its nodes with many undecided slots, its backup, its archive, and an edge with pending
writes. Nobody runs ``paxos upgrade``, and one node stays down until the others have served.
"""

import re
import shutil
import subprocess
import sys
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import pytest
import trio

import paxos
from paxos import cluster
from paxos.archive.errors import HistoryUnavailable
from paxos.edge.site import open_edge
from paxos.replay.history import read_history
from paxos.testing.processes import free_base_port, replica_processes, serve_command
from statemachines.edge_config.client import EdgeConfigClient
from tests.cli.replicas import paxos as run_paxos
from tests.golden import release
from tests.upgrade.rolling import NODES, in_release
from tests.waiting import HANG_GUARD_S, until

WRITER = Path(__file__).with_name("many_writers_program.py")
CLIENTS, UNDECIDED_MIN, PENDING_WRITES = 32, 16, 8
RAISED_LEVEL = 12


class KilledCluster:
    """The files that a release leaves behind, and the keys that each of them must have."""

    def __init__(self, recorded, code, root):
        self.code, self.root = code, root
        self.config = root / "cluster" / "cluster.toml"
        self.has_edge = recorded in release.SINCE_0_3
        self.has_archive = recorded in release.SINCE_0_8
        self.options = ["--archive", str(root / "archive")] if self.has_archive else []
        self.backed_up = self.archived = self.undecided = self.pending = frozenset()
        self.leader = 0

    def acknowledged(self, name="load"):
        return frozenset((self.root / name).read_text().split("\n")[:-1])

    def old_paxos(self, *arguments):
        return in_release(self.code, release.command(*map(str, arguments)))

    @asynccontextmanager
    async def background(self, name, command):
        """Run a program, with its output in the file ``name``, and end it with SIGKILL."""
        with (self.root / name).open("w") as output:
            process = await trio.lowlevel.open_process(command, stdout=output)
        try:
            yield process
        finally:
            process.kill()
            with trio.CancelScope(shield=True):
                await process.wait()

    def writer(self, name, target, clients, writes):
        arguments = map(str, (WRITER, target, f"{name}/", clients, writes))
        return self.background(name, in_release(self.code, [sys.executable, *arguments]))

    async def run_and_kill(self):
        port = free_base_port(3)
        await trio.run_process(
            self.old_paxos("init", self.config.parent, "--replicas", 3, "--base-port", port),
            capture_stdout=True,
            stderr=subprocess.STDOUT,
        )
        one_slot_each = re.sub(
            r"(?m)^batch_bytes_max = \d+", "batch_bytes_max = 64", self.config.read_text()
        )
        self.config.write_text(one_slot_each)

        def serve(node):
            return self.old_paxos("serve", "--config", self.config, "--node", node, *self.options)

        async with replica_processes(serve, self.root) as nodes:
            await nodes.start_all(NODES)
            if not self.has_edge:
                await self._kill_under_load(nodes)
                return
            url = f"tcp://127.0.0.1:{free_base_port(1)}"
            edge = ["edge", "--upstream", self.config, "--scope", "site/", "--listen", url]
            async with self.background("edge", self.old_paxos(*edge, "--data", self.root / "e")):
                await until(lambda: self.acknowledged("edge"), "the edge's first copy")
                await self._kill_under_load(nodes)
                async with self.writer("site", url, 1, PENDING_WRITES) as writer:
                    assert await writer.wait() == 0
                self.pending = self.acknowledged("site")

    async def _kill_under_load(self, nodes):
        async with self.writer("load", self.config, CLIENTS, 10**6):
            await self._wait_for_writes()
            self.backed_up = self.acknowledged()
            backup = self.old_paxos("backup", self.root / "backup", "--config", self.config)
            await trio.run_process(backup, capture_stdout=True)
            if self.has_archive:
                self.archived = self.acknowledged()
                await until(partial(self.is_archived, self.last_slot()))
            await until(partial(self._leave_slots_undecided, nodes), "many undecided slots")
            await nodes.kill(*NODES)

    async def _wait_for_writes(self):
        count = len(self.acknowledged()) + 4 * CLIENTS
        await until(lambda: len(self.acknowledged()) >= count, "more writes")

    def _log(self, node):
        return read_history(self.config.parent / f"node-{node}").entries

    def _longest_log(self):
        return max(NODES, key=lambda node: max(self._log(node), default=0))

    def last_slot(self):
        return max(self._log(self._longest_log()))

    def is_archived(self, slot):
        try:
            return paxos.open_history(self.root / "archive").ranges[0].last >= slot
        except HistoryUnavailable, IndexError:
            return False

    async def _leave_slots_undecided(self, nodes):
        """Freeze the followers until the leader gives up. Return whether it has proposed enough."""
        await self._wait_for_writes()
        log = self._log(self._longest_log())
        self.leader = log[max(log)].ballot.node
        if self.leader not in NODES:
            return False
        followers = set(NODES) - {self.leader}
        for node in followers:
            await nodes.pause(node)
        elsewhere = max(slot for node in followers for slot in self._log(node))

        def find_tail():
            return [each for slot, each in self._log(self.leader).items() if slot > elsewhere]

        with trio.move_on_after(2):  # a leader that has stepped down proposes no more: try again
            await until(lambda: len(find_tail()) >= UNDECIDED_MIN)
        if len(tail := find_tail()) < UNDECIDED_MIN:
            for node in followers:
                nodes.resume(node)
            return False
        assert not any(each.decided for each in tail)
        commands = b"".join(each.value.commands for each in tail).decode("latin-1")
        self.undecided = frozenset(re.findall(r"load/\d\d-\d{6}", commands))
        return True


async def read_keys(client, prefix=""):
    items = [each async for each in EdgeConfigClient(client).items(prefix)]
    written = [each for each in items if re.match("(load|site)/\\d", each.key)]
    assert all(each.value == each.key.encode() for each in written)
    return {each.key for each in written}


async def feature_level(client):
    return (await client.latest_configuration()).configuration.feature


async def restored_keys(source, directory):
    options = ["--replicas", "1", "--base-port", str(free_base_port(1))]
    restore = partial(run_paxos, "restore", str(source), str(directory), *options)
    restored = await trio.to_thread.run_sync(restore)
    assert restored.exit_code == 0, restored.output
    async with paxos.open_node(cluster.load(directory / "cluster.toml"), 1) as node:
        await node.client.config.put("after", 1)
        assert await feature_level(node.client) >= RAISED_LEVEL
        return await read_keys(node.client)


async def check_edge(killed, client):
    listen = f"tcp://127.0.0.1:{free_base_port(1)}"
    async with open_edge(killed.config, killed.root / "e", scope=["site/"], listen=listen) as edge:
        assert await read_keys(edge.client, "site/") == killed.pending

        async def is_uploaded():
            return await read_keys(client, "site/") == killed.pending

        await until(is_uploaded, "the edge's pending writes")


async def open_with_this_release(killed):
    down = next(node for node in NODES if node != killed.leader)
    (logs := killed.root / "new").mkdir()
    async with (
        replica_processes(
            lambda node: [*serve_command(killed.config)(node), *killed.options], logs
        ) as nodes,
        paxos.open_client(killed.config, timeout=HANG_GUARD_S) as client,
    ):
        await nodes.start_all(set(NODES) - {down})
        assert await read_keys(client) >= killed.acknowledged() | killed.undecided
        assert await feature_level(client) == RAISED_LEVEL
        if killed.has_edge:
            assert len(killed.pending) == PENDING_WRITES
            await check_edge(killed, client)
        await nodes.start(down)

        async def are_states_equal():
            statuses = [each for each in (await client.status()).values() if "node" in each]
            states = [(each["applied_through"], each["digest"]) for each in statuses]
            return len(states) == len(NODES) and len(set(states)) == 1 and states[0][1]

        await until(are_states_equal, "three nodes with one state")
        if killed.has_archive:
            await until(partial(killed.is_archived, killed.last_slot()))
        return await read_keys(client)


@pytest.mark.slow
@pytest.mark.parametrize(
    "recorded",
    [
        pytest.param(each, id=each.version, marks=[pytest.mark.gate] * (each is release.V0_8))
        for each in release.RELEASES
    ],
)
def test_everything_that_a_killed_release_has_stored_opens_whole(recorded, unpacked, tmp_path):
    killed = KilledCluster(recorded, unpacked(recorded), tmp_path)

    async def run():
        await killed.run_and_kill()
        assert len(killed.undecided) >= UNDECIDED_MIN // 2
        assert await restored_keys(tmp_path / "backup", tmp_path / "a") >= killed.backed_up
        if killed.has_archive:
            shutil.copytree(tmp_path / "archive", tmp_path / "before")
            assert await restored_keys(tmp_path / "before", tmp_path / "b") >= killed.archived
        keys = await open_with_this_release(killed)
        if killed.has_archive:  # it now spans the raise
            assert await restored_keys(tmp_path / "archive", tmp_path / "c") == keys

    trio.run(run)
