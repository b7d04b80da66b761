"""A temporary cluster that runs ``paxos init`` and ``paxos serve``, with fsync and loopback TCP."""

from __future__ import annotations

import json
import os
import re
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import Any

from benchmarks.peers.ours import PAXOS, run_paxos
from benchmarks.support.children import Children, ClusterFailed, children, free_ports


class Cluster:
    """A cluster in its own directory.

    Args:
        owned: The owner of its processes and files.
        nodes: The number of initial members.
        settings: Overrides for ``cluster.toml``.
        options: Extra options for ``paxos init``.
    """

    def __init__(
        self,
        owned: Children,
        nodes: int,
        settings: dict[str, float],
        options: Sequence[str] = (),
    ) -> None:
        self.owned = owned
        self.directory = owned.directory / "cluster"
        self.config = self.directory / "cluster.toml"
        # One more than there are nodes: for a node that joins.
        self.ports = free_ports(nodes + 1)
        self._processes: dict[int, subprocess.Popen[str]] = {}
        self.paxos(
            *("init", str(self.directory), "--replicas", str(nodes)),
            *("--base-port", str(self.ports[0])),
            *options,
        )
        text = self.config.read_text()
        for key, value in settings.items():
            text, found = re.subn(rf"(?m)^{key} = .*$", f"{key} = {value}", text)
            if not found:
                raise ClusterFailed(f"cluster.toml has no {key}")
        self.config.write_text(text)

    def serve(self, node: int, config: Path | None = None) -> int:
        """Start a node; return its process id. Does not wait for it."""
        argv = ["--config", str(config or self.config), "--node", str(node)]
        process = self.owned.serve(f"n{node}", [*PAXOS, "serve", *argv])
        self._processes[node] = process
        return process.pid

    def serve_all(self) -> dict[str, Any]:
        """Start the initial members, and return the leader's status."""
        for node in range(1, len(self.ports)):
            self.serve(node)
        return self.wait_for_leader()

    def stop(self, node: int) -> None:
        """Kill a node with SIGKILL."""
        self.owned.end(self._processes.pop(node))

    @property
    def pids(self) -> list[int]:
        """The process ids of the nodes that run."""
        return [process.pid for process in self._processes.values()]

    def statuses(self) -> list[dict[str, Any]]:
        """Return the status of each reachable member."""
        argv = ("status", "--config", str(self.config), "--timeout", "5", "--json")
        nodes: list[dict[str, Any]] = json.loads(self.paxos(*argv))["nodes"]
        return [node for node in nodes if node["reachable"]]

    def wait_for_leader(self) -> dict[str, Any]:
        """Wait until all running nodes agree on the leader, and return its status."""

        def find() -> dict[str, Any] | None:
            nodes = self.statuses()
            leaders = [node for node in nodes if node["role"] == "leader"]
            if len(leaders) != 1 or len(nodes) < len(self._processes):
                return None
            known = all(node["ballot"] == leaders[0]["ballot"] for node in nodes)
            return leaders[0] if known else None

        return self.owned.wait_for(find, "leader")

    def paxos(self, *argv: str) -> str:
        """Run one command and return what it printed; see ``run_paxos``."""
        return run_paxos(self.owned.directory, *argv)


@contextmanager
def temporary_cluster(
    name: str,
    nodes: int,
    parent: Path | None,
    settings: dict[str, float] | None = None,
    options: Sequence[str] = (),
) -> Iterator[Cluster]:
    """Bootstrap a temporary cluster under ``parent``, without starting its nodes."""
    with children(name, parent) as owned:
        yield Cluster(owned, nodes, settings or {}, options)


def load_average() -> float:
    """Return the one-minute load average."""
    return round(os.getloadavg()[0], 1)


def wait_until(deadline_s: float, done: Any, what: str) -> Any:
    """Poll ``done`` until it returns a true value, and return that value.

    Raises:
        ClusterFailed: ``deadline_s`` seconds have passed.
    """
    deadline = time.monotonic() + deadline_s
    while time.monotonic() < deadline:
        answer = done()
        if answer:
            return answer
        time.sleep(0.05)
    raise ClusterFailed(f"no {what} after {deadline_s:.0f} s")


def write_results(path: Path, machine: dict[str, Any], result: Any) -> None:
    """Write a result dataclass and the machine's description as JSON."""
    document = {"machine": machine, **asdict(result)}
    path.write_text(json.dumps(document, indent=2) + "\n", encoding="utf-8")
