"""Embedded clients on three distant replicas are linearizable under faults and slow commands."""

from __future__ import annotations

import itertools
import json
import random
import subprocess
import sys
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

import paxos
from benchmarks.support.processes import kill
from jepsen_like.checkers.linearizability import check
from jepsen_like.history import Entry
from jepsen_like.live.network import Link, LinkConditions
from jepsen_like.live.proxy import HOST, open_proxy
from paxos.testing.processes import free_base_port
from tests.golden import release
from tests.waiting import until

NODES = (1, 2, 3)
DELAY_S = 0.01
WAIT_S = 120.0
"""Only guards against a hang on a busy machine."""

PROGRAM = Path(__file__).with_name("embedded_program.py")
THIS_TREE = Path(paxos.__file__).parents[1]

each_duration = pytest.mark.parametrize(
    "seconds",
    [pytest.param(0, marks=pytest.mark.slow), pytest.param(600, marks=pytest.mark.nightly)],
)


def links_between(low, high):
    """Return the links between two sites. Only the higher node dials, but both clients do."""
    pairs = ((f"n{high}", f"n{low}"), (f"c{low}", f"n{high}"))
    return [Link(*each) for pair in pairs for each in (pair, pair[::-1])]


class Sites:
    """Three programs behind a fault proxy, and their history."""

    def __init__(self, directory, proxy, code):
        self.config = str(directory / "cluster" / "cluster.toml")
        self.code = dict.fromkeys(NODES, code)
        self.history = []
        self._directory = directory
        self._proxy = proxy
        self._processes = {}
        self._offsets = dict.fromkeys(NODES, 0)
        self._rng = random.Random(0)

    def url(self, node):
        return "tcp://{}:{}".format(*self._proxy.listen_address(node))

    def start(self, node):
        routes = {
            self.url(other): "tcp://{}:{}".format(
                *self._proxy.address(f"n{node}" if other < node else f"c{node}", other)
            )
            for other in NODES
            if other != node
        }
        history = self._directory / f"history-{node}"
        history.touch()
        self._processes[node] = subprocess.Popen(
            [sys.executable, PROGRAM, self.config, str(node), json.dumps(routes), history],
            env=release.environment(self.code[node]),
        )

    def kill(self, node):
        kill(self._processes.pop(node))

    def close(self):
        for node in list(self._processes):
            self.kill(node)

    def _read_writes(self, node):
        """Read a node's new history entries, and return the number of its successful writes."""
        with (self._directory / f"history-{node}").open("rb") as file:
            file.seek(self._offsets[node])
            lines = file.read().split(b"\n")[:-1]
        self._offsets[node] += sum(len(line) + 1 for line in lines)
        entries = [Entry(**json.loads(line)) for line in lines]
        self.history += entries
        return sum((entry.type, entry.f) == ("ok", "write") for entry in entries)

    async def wait_for_writes(self, nodes=NODES):
        """Wait until each of the nodes has acknowledged ten more writes."""
        for node in nodes:
            self._read_writes(node)
        missing = dict.fromkeys(nodes, 10)

        def have_written():
            for node in nodes:
                assert self._processes[node].poll() is None, f"node {node} has ended"
                missing[node] -= self._read_writes(node)
            return max(missing.values()) <= 0

        await until(have_written, lambda: f"more writes, by node: {missing}")

    async def inject_faults(self, seconds):
        """Kill and isolate every node in turn, at least once and for ``seconds``."""
        faults = list(itertools.product(NODES, ("kill", "partition")))
        end = trio.current_time() + seconds
        while True:
            self._rng.shuffle(faults)
            for node, fault in faults:
                await self._inject(node, fault)
            if trio.current_time() >= end:
                return

    async def _inject(self, node, fault):
        others = [other for other in NODES if other != node]
        if fault == "kill":
            self.kill(node)
            await self.wait_for_writes(others)
            self.start(node)
        else:
            links = [link for other in others for link in links_between(*sorted((node, other)))]
            mode = self._rng.choice(("hold", "reset"))
            self._proxy.cut(links, mode)
            await self.wait_for_writes(others)
            self._proxy.repair(links, mode)
        await self.wait_for_writes()

    async def finish(self):
        # After all faults, both followers must answer their own clients again.
        for marker in self._directory.glob("*.learned"):
            marker.unlink()
        with trio.fail_after(WAIT_S):
            while len(list(self._directory.glob("*.learned"))) < 2:
                await self.wait_for_writes()
        self.close()
        for node in NODES:
            self._read_writes(node)
        result = check(sorted(self.history, key=lambda entry: entry.time), "kv")
        assert result.verdict == "yes", result.reason


@asynccontextmanager
async def open_sites(directory, code):
    """Create a cluster with the release at ``code``, and start its programs."""
    base = free_base_port(len(NODES))
    arguments = ["init", str(directory / "cluster"), "--replicas", "3", "--base-port", str(base)]
    release.run(code, arguments).check_returncode()
    addresses = {node: (HOST, base + node - 1) for node in NODES}
    async with open_proxy(addresses, ["c1", "c2"], random.Random(0)) as proxy:
        for pair in itertools.combinations(NODES, 2):
            proxy.set_conditions(links_between(*pair), LinkConditions(delay_s=DELAY_S))
        sites = Sites(directory, proxy, code)
        try:
            for node in NODES:
                sites.start(node)
            await sites.wait_for_writes()
            yield sites
        finally:
            sites.close()


@each_duration
def test_embedded_clients_are_linearizable_under_kills_and_partitions(tmp_path, seconds):
    async def run():
        async with open_sites(tmp_path, THIS_TREE) as sites:
            await sites.inject_faults(seconds)
            await sites.finish()

    trio.run(run)


@each_duration
@pytest.mark.parametrize("recorded", release.UPGRADE_SOURCES, ids=lambda each: each.version)
def test_embedded_clients_are_linearizable_during_a_rolling_upgrade(
    tmp_path, unpacked, recorded, seconds
):
    async def run():
        async with open_sites(tmp_path, unpacked(recorded)) as sites:
            for node in NODES:
                sites.kill(node)
                sites.code[node] = THIS_TREE
                sites.start(node)
                await sites.wait_for_writes()
                if seconds or node == 1:
                    await sites.inject_faults(seconds / 4)
            arguments = ["upgrade", "--config", sites.config]
            upgraded = await trio.to_thread.run_sync(release.run, THIS_TREE, arguments)
            assert upgraded.returncode == 0, upgraded.stderr
            if seconds:
                await sites.inject_faults(seconds / 4)
            await sites.finish()

    trio.run(run)
