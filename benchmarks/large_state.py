"""Memory, restart, catch-up and write pauses with a large state, compared with etcd.

``python -m benchmarks.large_state [--entries N ...] [--systems NAME ...] [--page]``. The method is
in ``docs/internals/performance.md``.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import threading
import time
import urllib.request
from base64 import b64encode
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from importlib import metadata
from pathlib import Path
from typing import Any

import trio

import paxos
from benchmarks.overload.ours import EXPLAINING_EVENTS
from benchmarks.peers import page, rows
from benchmarks.peers.etcd import SERVER, Etcd
from benchmarks.peers.figures import OURS
from benchmarks.peers.ours import PAXOS
from benchmarks.peers.rounds import Results, run_rounds
from benchmarks.peers.servers import Servers
from benchmarks.support.children import HOST, Children, ClusterFailed, children, free_ports
from benchmarks.support.cluster import Cluster, wait_until
from benchmarks.support.machine import rss_mib
from benchmarks.support.progress import log_progress
from paxos import service, typed
from paxos.errors import NoReplicaReachable
from paxos.operations.live import LiveCluster
from statemachines.edge_config.client import put_command

SYSTEMS = ("etcd", "config", "typed")
SIZES = (1_000_000, 5_000_000)
ETCD_ENTRIES_MAX = 1_000_000
"""One size suffices for the comparison with etcd, and keeps the run shorter."""
TIMEOUT_S = 300
WRITE_INTERVAL_S = 0.005


class Ours:
    """Three replicas, with the entries in the state machine ``config`` or ``typed``."""

    batch = 2000

    def __init__(self, owned: Children, stack: ExitStack, machine: str) -> None:
        self._machine = machine
        options = ["--machine", f"typed={rows.__name__}:version_1"] if machine == "typed" else []
        cluster = self._cluster = Cluster(owned, 3, {}, options)
        self._config = ("--config", str(cluster.config))
        self._urls = [f"tcp://{HOST}:{port}" for port in cluster.ports]
        cluster.serve_all()
        self._client = stack.enter_context(paxos.blocking.open_client(cluster.config, timeout=60))
        if machine == "typed":  # deploy the next version now, because a deployment elects a leader
            self.write(["k/00000000"])
            cluster.paxos("upgrade", "--hold", *self._config)
            cluster.config.write_text(cluster.config.read_text().replace("version_1", "version_2"))
            for node in (1, 2, 3):
                cluster.stop(node)
            cluster.serve_all()

    def write(self, keys: list[str]) -> None:
        """Write a value of 100 bytes to each key."""
        if self._machine == "typed":
            commands = [typed.request_bytes(rows.Put(key, key * 10)) for key in keys]
        else:
            commands = [put_command(key, key.encode() * 10) for key in keys]
        if not all(self._client.submit_many(self._machine, commands)):
            raise ClusterFailed("a write failed")

    def memory_mib(self) -> float:
        """Return the resident memory of the largest replica."""
        self._wait_saved()
        return max(map(rss_mib, self._cluster.pids))

    def term(self) -> int:
        """Return a number that rises with each election."""
        # A node that has just restarted knows no ballot yet.
        return max(int(self._status(node)["ballot"].partition(".")[0]) for node in (1, 2, 3))

    def restart(self) -> float:
        """Kill a follower, and return the seconds from its start until it has caught up."""
        node = self._status(1)["leader"] % 3 + 1
        self._cluster.stop(node)
        return self._start(node)

    def join(self) -> float:
        """Add a learner, and return the seconds from its start until it has caught up."""
        config = self._cluster.owned.directory / "node-4" / "cluster.toml"
        argv = ("member", "add", *self._config, "--url", self._urls[3], "--as", "learner")
        self._cluster.owned.talk([*PAXOS, *argv, "--wait", "120", str(config.parent)])
        wait_until(TIMEOUT_S, config.exists, "directory of the new node")
        return self._start(4, config)

    def maintain(self) -> None:
        """Take a snapshot on all members at once, and switch the typed machine's version."""

        async def take_snapshots() -> None:
            async with trio.open_nursery() as nursery:
                for url in self._urls:
                    nursery.start_soon(LiveCluster([url], "", TIMEOUT_S).take_snapshot, url)

        trio.run(take_snapshots)
        if self._machine == "typed":
            self._cluster.paxos("upgrade", "--release", *self._config)
            client = typed.BlockingClient(self._client, "typed")
            wait_until(TIMEOUT_S, lambda: client.submit(rows.Put("", "")) == 2, "version 2")
            self._wait_saved()

    def _start(self, node: int, config: Path | None = None) -> float:
        through, began = self._status(node % 3 + 1)["decided_through"], time.monotonic()
        self._cluster.serve(node, config)
        wait_until(TIMEOUT_S, lambda: self._status(node)["applied_through"] >= through, "catch-up")
        return time.monotonic() - began

    def _wait_saved(self) -> None:
        while any(self._status(node)["saving"] for node in (1, 2, 3)):
            time.sleep(0.5)

    def _status(self, node: int) -> dict[str, Any]:
        try:
            return trio.run(partial(service.node_status, self._urls[node - 1], timeout=10))
        except NoReplicaReachable:
            return {"applied_through": -1}


class EtcdCluster(Etcd):
    """Three etcd servers with default settings. The methods are those of ``Ours``."""

    batch = 128

    def __init__(self, owned: Children) -> None:
        super().__init__(owned.directory)
        self._owned = owned
        self._servers = Servers(self, owned)
        self._leader = self._servers.leader()
        self._last_key = ""
        self.memory_mib = self._servers.rss_mib

    def write(self, keys: list[str]) -> None:
        """Write the keys in one transaction."""
        puts = [{"request_put": {"key": _base64(k), "value": _base64(k * 10)}} for k in keys]
        self._post(self._leader, "kv/txn", {"success": puts})
        self._last_key = max(self._last_key, keys[-1])

    def term(self) -> int:
        """Return the Raft term."""
        return int(self.status(self._leader)["raftTerm"])

    def restart(self) -> float:
        """Restart a follower."""
        node = (self._leader + 1) % 3
        self._servers.kill(node)
        return self._start(node, partial(self._servers.start, node))

    def join(self) -> float:
        """Add a learner. etcd refuses that for a few seconds after a restart."""
        client, peer = free_ports(2)
        self.endpoints.append(f"{HOST}:{client}")
        self._peers.append(f"http://{HOST}:{peer}")
        member = {"peerURLs": self._peers[3:], "isLearner": True}
        self._owned.wait_for(partial(self._post, self._leader, "cluster/member/add", member), "add")
        command = [*self.serve(3), "--initial-cluster-state=existing"]
        return self._start(3, partial(self._owned.serve, "n3", command))

    def maintain(self) -> None:
        """Do nothing: etcd writes its state continuously."""

    def _start(self, node: int, start: Callable[[], object]) -> float:
        read, began = {"key": _base64(self._last_key), "serializable": True}, time.monotonic()
        start()
        self._owned.wait_for(lambda: self._post(node, "kv/range", read).get("kvs"), "catch-up")
        return time.monotonic() - began

    def _post(self, node: int, path: str, body: object) -> Any:
        url = f"http://{self.endpoints[node]}/v3/{path}"
        with urllib.request.urlopen(url, json.dumps(body).encode(), timeout=60) as answer:
            return json.load(answer)


def _base64(text: str) -> str:
    return b64encode(text.encode()).decode()


@contextmanager
def steady_writer(system: Ours | EtcdCluster) -> Iterator[list[float]]:
    """Write one entry at a time in a thread. Yield the list of the writes' seconds."""
    latencies: list[float] = []
    stop = threading.Event()

    def write() -> None:
        while not stop.wait(WRITE_INTERVAL_S):
            began = time.monotonic()
            system.write([f"k/{len(latencies):08}"])
            latencies.append(time.monotonic() - began)

    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        try:
            yield latencies
        finally:
            stop.set()
        writing.result()


def explain_elections(directory: Path) -> None:
    """Print our nodes' stalls and campaigns, because their logs are deleted after the run."""
    for log in sorted(directory.glob("*.log")):
        for line in log.read_text(errors="replace").splitlines():
            if any(event in line for event in EXPLAINING_EVENTS):
                log_progress(f"  {line}")


def measure(name: str, entries: int) -> Results:
    """Run one system with one size of state."""
    with children("large-state", None) as owned, ExitStack() as stack:
        system = EtcdCluster(owned) if name == "etcd" else Ours(owned, stack, name)
        term = system.term()
        for first in range(0, entries, system.batch):
            system.write([f"k/{n:08}" for n in range(first, min(entries, first + system.batch))])
        memory_mib, restart_s = system.memory_mib(), system.restart()
        with steady_writer(system) as latencies:
            join_s = system.join()
            system.maintain()
        elections = system.term() - term
        if elections:
            explain_elections(owned.directory)
        return {
            "MiB": memory_mib,
            "restart, s": restart_s,
            "join, s": join_s,
            "slowest write, ms": 1000 * max(latencies),
            "elections": elections,
        }


def main(arguments: Sequence[str] | None = None) -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--entries", type=int, nargs="+", default=SIZES)
    parser.add_argument("--systems", choices=SYSTEMS, nargs="+", default=SYSTEMS)
    parser.add_argument("--page", action="store_true", help=f"update {page.PAGE_NAME}")
    options = parser.parse_args(arguments)
    os.environ["PYTHONPATH"] = str(Path(__file__).parents[1])  # the replicas import ``rows``
    versions = {OURS: metadata.version(OURS)}
    if "etcd" in options.systems and shutil.which(SERVER):
        versions["etcd"] = Etcd.version()
    cases = {
        f"{name}, {entries:,}": (name, entries)
        for entries in options.entries
        for name in options.systems
        if name != "etcd" or ("etcd" in versions and entries <= ETCD_ENTRIES_MAX)
    }
    record = run_rounds(list(cases), lambda case: [measure(*cases[case])], 1, 0, None)
    record["versions"] = versions
    if "etcd" in options.systems and "etcd" not in versions:
        log_progress("etcd: not measured, because etcd-server is not installed")
    print(page.large_state_section(record))
    page.finish("large_state", record, updates_pages=options.page)


if __name__ == "__main__":
    main()
