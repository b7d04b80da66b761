"""Three replicas of the blog, as ``paxos serve`` processes."""

from __future__ import annotations

import re
import subprocess
import sys
import time
from functools import partial
from pathlib import Path
from typing import Any

import trio

import paxos
from benchmarks.peers.page import ROOT
from benchmarks.restarts import machines
from benchmarks.support.children import HOST, Children, ClusterFailed, free_ports
from benchmarks.support.cluster import wait_until
from benchmarks.support.machine import rss_mib
from paxos import service
from paxos.errors import NoReplicaReachable

TIMEOUT_S = 900
NODES = (1, 2, 3)


class Blog:
    """A cluster whose processes import the library from this tree."""

    def __init__(self, owned: Children) -> None:
        self._owned = owned
        # -P keeps the working directory off the module path.
        self._paxos = ["env", f"PYTHONPATH={ROOT}", sys.executable, "-P", "-m", "paxos.cli"]
        self._ports = free_ports(len(NODES) + 1)
        self._processes: dict[int, subprocess.Popen[str]] = {}
        self.config = owned.directory / "cluster" / "cluster.toml"

    def paxos(self, *argv: str) -> None:
        """Run a ``paxos`` command."""
        done = subprocess.run([*self._paxos, *argv], capture_output=True, text=True, check=False)
        if done.returncode:
            raise ClusterFailed(f"paxos {argv[0]}: {done.stderr}")

    def create(self, *argv: str, replicas: int = len(NODES)) -> None:
        """Run ``paxos init`` or ``paxos restore``, for the machine without indexes."""
        self.paxos(
            *(*argv, str(self.config.parent), f"--replicas={replicas}"),
            *(f"--base-port={self._ports[0]}", f"--machine=blog={machines.__name__}:unindexed"),
        )

    def open_client(self) -> paxos.blocking.Client:
        """Return a client that outlasts any pause."""
        return paxos.blocking.open_client(self.config, timeout=TIMEOUT_S)

    def status(self, node: int) -> dict[str, Any]:
        """Return a node's status, or nothing if it does not answer."""
        try:
            return trio.run(partial(service.node_status, self._url(node), timeout=30))
        except NoReplicaReachable:
            if any(process.poll() is not None for process in self._processes.values()):
                raise ClusterFailed(f"a node has ended: {self._owned.last_log_lines()}") from None
            return {}

    def follower(self) -> int:
        """Return a node that does not lead."""
        return int(wait_until(TIMEOUT_S, lambda: self.status(1).get("leader"), "leader")) % 3 + 1

    def memory_mib(self, node: int) -> float:
        """Return a node's resident memory."""
        return rss_mib(self._processes[node].pid)

    def kill(self, node: int) -> None:
        """End a node with SIGKILL."""
        self._owned.end(self._processes.pop(node))

    def deploy(self, factory: str, nodes: tuple[int, ...] = NODES) -> None:
        """Restart all nodes with another function of ``machines``."""
        for node in list(self._processes):
            self.kill(node)
        text = re.sub(rf"({machines.__name__}):\w+", rf"\1:{factory}", self.config.read_text())
        self.config.write_text(text)
        for node in nodes:
            self._serve(node, self.config)
        for node in nodes:
            wait_until(TIMEOUT_S, lambda n=node: self.status(n).get("leader"), "leader")

    def take_snapshots(self) -> None:
        """Leave no node a log to replay."""
        with self.open_client() as client:
            client.read_barrier()
            for node in self._processes:
                trio.run(partial(service.take_snapshot, self._url(node), timeout=TIMEOUT_S))

    def start(self, node: int, config: Path | None = None) -> float:
        """Start a node, and return the seconds until it has caught up."""
        through = self.status(next(iter(self._processes)))["decided_through"]
        began = time.monotonic()
        self._serve(node, config or self.config)
        wait_until(
            TIMEOUT_S, lambda: self.status(node).get("applied_through", -1) >= through, "catch-up"
        )
        return time.monotonic() - began

    def join(self) -> float:
        """Add a learner, and return the seconds from its start until it has caught up."""
        config = self._owned.directory / "node-4" / "cluster.toml"
        argv = ("member", "add", f"--config={self.config}", f"--url={self._url(4)}", "--as=learner")
        self._owned.talk([*self._paxos, *argv, f"--wait={TIMEOUT_S}", str(config.parent)])
        wait_until(TIMEOUT_S, config.exists, "directory of the new node")
        return self.start(4, config)

    def _serve(self, node: int, config: Path) -> None:
        argv = ("serve", f"--config={config}", f"--node={node}")
        self._processes[node] = self._owned.serve(f"n{node}", [*self._paxos, *argv])

    def _url(self, node: int) -> str:
        return f"tcp://{HOST}:{self._ports[node - 1]}"
