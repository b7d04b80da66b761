"""Starts, loads, kills and restarts three servers of a replicated store on loopback.

Everything that is specific to one system is behind the ``Store`` protocol. Nodes count from 0.
"""

from __future__ import annotations

import json
import os
import select
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Protocol, TypedDict

from benchmarks.peers.figures import CONNECTIONS
from benchmarks.support.children import START_TIMEOUT_S, Children, ClusterFailed
from benchmarks.support.machine import cpu_s, rss_mib

NODES = 3
CALL_TIMEOUT_S = 1.0
"""The timeout of a status request. A recovering server may not respond yet."""


class Store(Protocol):
    """How to start and query the servers of one system."""

    @property
    def endpoints(self) -> Sequence[str]:
        """The client address of each node."""

    def serve(self, node: int) -> Sequence[str]:
        """Return the command that starts or restarts a node."""

    def load(self) -> Sequence[str]:
        """Return the load generator's command. ``load/loop.go`` describes its interface."""

    def leads(self, node: int) -> bool | None:
        """Return whether a node is the leader, or None if it knows no leader."""

    def applied(self, node: int) -> int | None:
        """Return a node's applied log position, which is comparable between nodes.

        A node that is not serving yet yields None or a connection error.
        """


class Report(TypedDict):
    """A load generator's statistics since its previous report.

    ``pause_s`` is the longest gap between successful operations.
    """

    done: int
    failed: int
    seconds: float
    pause_s: float
    p50_ms: float | None
    p99_ms: float | None


def cores() -> tuple[set[int], set[int]]:
    """Return the cores for the servers and the load. With three or more, the load gets its own."""
    available = sorted(os.sched_getaffinity(0))
    if len(available) <= 2:
        return set(available), set(available)
    return set(available[:-1]), set(available[-1:])


@contextmanager
def running_on(processors: set[int]) -> Iterator[None]:
    """Pin the processes that are started inside the context to the given cores."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, processors)
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)


class Servers:
    """Three running servers.

    Args:
        store: The system to run.
        owned: The owner of the processes and their directory.
    """

    def __init__(self, store: Store, owned: Children) -> None:
        self._store = store
        self._owned = owned
        self._cores, self._load_cores = cores()
        self._processes: dict[int, subprocess.Popen[str]] = {}
        for node in range(NODES):
            self.start(node)
        for node in range(NODES):
            self.wait_until_applied(node, 0)

    def start(self, node: int) -> None:
        """Start a node without waiting for it."""
        with running_on(self._cores):
            self._processes[node] = self._owned.serve(f"n{node}", self._store.serve(node))

    def kill(self, node: int) -> None:
        """Kill a node with SIGKILL, and keep its data."""
        self._owned.end(self._processes.pop(node))

    def leader(self) -> int:
        """Wait until exactly one running node is the leader, and return it."""

        def leading() -> int | None:
            leads = {node: self._store.leads(node) for node in self._processes}
            known = [node for node, does in leads.items() if does]
            return known[0] if len(known) == 1 and None not in leads.values() else None

        return self._owned.wait_for(leading, "leader")

    def applied(self, node: int) -> int:
        """Wait until a node serves, and return its applied log position."""
        return self._owned.wait_for(partial(self._store.applied, node), f"answer of node {node}")

    def wait_until_applied(
        self, node: int, through: int, timeout_s: float = START_TIMEOUT_S
    ) -> None:
        """Wait until a node serves and has applied the log up to ``through``."""

        def has_caught_up() -> bool | None:
            applied = self._store.applied(node)
            return True if applied is not None and applied >= through else None

        self._owned.wait_for(
            has_caught_up, f"catch-up of node {node}", step_s=0.01, timeout_s=timeout_s
        )

    def port(self, node: int) -> int:
        """Return the port on which a node serves clients."""
        return int(self._store.endpoints[node].rpartition(":")[2])

    def cpu_s(self) -> float:
        """Return the CPU seconds that the servers have used so far."""
        return sum(cpu_s(process.pid) for process in self._processes.values())

    def rss_mib(self) -> float:
        """Return the resident memory of the largest server."""
        return max(rss_mib(process.pid) for process in self._processes.values())

    @contextmanager
    def load(
        self, operation: str, number: int, connections: int = CONNECTIONS, node: int | None = None
    ) -> Iterator[Callable[[], Report]]:
        """Run a load generator inside the context, and yield a function that fetches its report.

        Args:
            operation: ``write`` or ``read`` for a closed loop at the leader, or ``arrive`` for an
                open loop of writes by clients that know all nodes.
            number: Operations in flight, or writes per second for ``arrive``.
            connections: The maximum number of clients. Each has its own connection.
            node: The node that a closed loop connects to instead of the leader.
        """
        nodes = self._store.endpoints
        known = nodes if operation == "arrive" else [nodes[self.leader() if node is None else node]]
        with running_on(self._load_cores):
            arguments = [operation, str(number), str(min(number, connections)), ",".join(known)]
            process = self._owned.talk([*self._store.load(), *arguments])

        def report() -> Report:
            assert process.stdin is not None
            assert process.stdout is not None
            with suppress(BrokenPipeError):  # the read below detects that the process exited
                process.stdin.write("\n")
                process.stdin.flush()
            answers, _, _ = select.select([process.stdout], [], [], START_TIMEOUT_S)
            line = process.stdout.readline() if answers else ""
            if not line:
                raise ClusterFailed(f"no report from the load: {self._owned.last_log_lines()}")
            parsed: Report = json.loads(line)
            return parsed

        try:
            report()  # waits until the clients are connected
            yield report
        finally:
            self._owned.end(process)
