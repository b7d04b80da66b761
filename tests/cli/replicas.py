"""Bootstrap, start, kill and clean up real ``paxos serve`` processes.

Tests wait for a process event (the ready line, an exit), or poll ``paxos status``.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from benchmarks.support.processes import kill, spawn, wait_or_kill
from paxos import cluster as cluster_file
from paxos.cli import main
from paxos.cli.options import CONFIG_ENV_VAR
from paxos.testing.processes import free_base_port
from tests.waiting import wait_until

# These only guard against a hang on a busy machine; they are not guarantees.
READY_TIMEOUT_S = 60.0
END_TIMEOUT_S = 60.0

STABLE_ELECTION_TIMEOUT_S = 3.0
"""Longer than a busy machine stalls a process. It delays the first election by about 0.6 s."""


def paxos(*arguments: str, env: dict[str, str] | None = None, stdin: bytes = b"") -> Result:
    """Run a command in this process; the environment names no cluster unless ``env`` does."""
    return CliRunner().invoke(main, arguments, env={CONFIG_ENV_VAR: ""} | (env or {}), input=stdin)


def json_lines(result: Result) -> list[dict[str, Any]]:
    """Return what a command printed under ``--json``."""
    return [json.loads(line) for line in result.stdout.splitlines()]


class Replicas:
    """The processes of one cluster."""

    def __init__(
        self, directory: Path, transport: str, replicas: int, storage: str, *more: str
    ) -> None:
        arguments = [
            *more,
            "--replicas",
            str(replicas),
            "--transport",
            transport,
            "--storage",
            storage,
        ]
        port = str(free_base_port(replicas))
        made = paxos("init", str(directory), *arguments, "--base-port", port, "--json")
        assert made.exit_code == 0, made.output
        self.founded = json_lines(made)[0]
        self.config = directory / "cluster.toml"
        self.nodes = tuple(range(1, replicas + 1))
        self.running: dict[int, subprocess.Popen[bytes]] = {}

    def __call__(self, *arguments: str, stdin: bytes = b"") -> Result:
        """Run a client command against this cluster."""
        return paxos(*arguments, env={CONFIG_ENV_VAR: str(self.config)}, stdin=stdin)

    def keep_leader_stable(self) -> None:
        """Set a long election timeout, for tests that are not about failover. Call it first."""
        file = cluster_file.load(self.config)
        timing = replace(file.timing, election_timeout_s=STABLE_ELECTION_TIMEOUT_S)
        self.config.write_text(cluster_file.dump(replace(file, timing=timing)))

    def url(self, node: int) -> str:
        """Where a node listens."""
        url: str = self.founded["nodes"][node - 1]["url"]
        return url

    def data(self, node: int) -> Path:
        """Where a node keeps its log."""
        return self.config.parent / str(self.founded["nodes"][node - 1]["data"])

    def log(self, node: int) -> str:
        """Return a node's standard error."""
        return (self.config.parent / f"{node}.log").read_text()

    def spawn(self, node: int, *options: str) -> subprocess.Popen[bytes]:
        """Start a node without waiting for it."""
        command = [sys.executable, "-m", "paxos.cli", "serve", "--config", str(self.config)]
        process = spawn(
            [*command, "--node", str(node), *options],
            self.config.parent / f"{node}.log",
            stdout=subprocess.PIPE,
            process_group=0,
        )
        self.running[node] = process
        return process

    def wait_ready(self, node: int) -> dict[str, Any]:
        """Wait for a node's ready line and return it."""
        process = self.running[node]
        assert process.stdout is not None
        with _killed_after(process, READY_TIMEOUT_S):
            line = process.stdout.readline()
        assert line, f"node {node} was not ready:\n{self.log(node)}"
        ready: dict[str, Any] = json.loads(line)
        return ready

    def start(self, *nodes: int) -> list[dict[str, Any]]:
        """Start nodes concurrently and return their ready lines."""
        for node in nodes:
            self.spawn(node)
        return [self.wait_ready(node) for node in nodes]

    def end(self, node: int, number: int = signal.SIGTERM) -> int:
        """Send a running node a signal and return its exit status."""
        process = self.running[node]
        process.send_signal(number)
        return self.wait_end(node)

    def wait_end(self, node: int) -> int:
        """Wait for a node to end and return its exit status."""
        return wait_or_kill(self.running.pop(node), END_TIMEOUT_S)

    def kill(self, *nodes: int) -> None:
        """Kill nodes with SIGKILL, all before the first is waited for."""
        kill(*map(self.running.pop, nodes))

    def status(self) -> dict[int, dict[str, Any]]:
        """Ask every node; return its row of the status document by node id."""
        document = json_lines(self("status", "--json"))[0]
        return {row["node"]: row for row in document["nodes"]}

    def leader(self) -> int:
        """Wait until exactly one replica leads, and return it."""
        leading: list[int] = []

        def one_leads() -> bool:
            leading[:] = [node for node, row in self.status().items() if row["role"] == "leader"]
            return len(leading) == 1

        wait_until(one_leads, "one leader")
        return leading[0]

    def wait_equal(self) -> str:
        """Wait until all nodes answer with one digest at one slot, and return the digest."""
        rows: list[dict[str, Any]] = []

        def equal() -> bool:
            rows[:] = self.status().values()
            told = {(row["applied_through"], row["digest"]) for row in rows}
            # A replica that is busy with a large state reports no digest.
            return len(told) == 1 and bool(rows[0]["digest"])

        wait_until(equal, "all replicas hold the same state")
        digest: str = rows[0]["digest"]
        return digest

    @contextmanager
    def under_load(self) -> Iterator[None]:
        """Put a closed loop on the cluster, and enter the block once writes are decided."""
        before = max(row["decided_through"] or 0 for row in self.status().values())
        command = [sys.executable, "-m", "paxos.cli", "bench", "--config", str(self.config)]
        bench = subprocess.Popen([*command, "--duration", "120"], stdout=subprocess.DEVNULL)
        try:
            wait_until(
                lambda: (
                    max(row["decided_through"] or 0 for row in self.status().values()) > before + 20
                ),
                "the load is under way",
            )
            yield
        finally:
            kill(bench)

    def close(self) -> None:
        """Kill all remaining processes."""
        self.kill(*self.running)


@contextmanager
def replicas(
    directory: Path,
    transport: str = "tcp",
    count: int = 3,
    storage: str = "segments",
    *more: str,
) -> Iterator[Replicas]:
    """Bootstrap a cluster, and kill its processes on exit.

    Args:
        directory: The cluster directory.
        transport: The URL scheme.
        count: The number of replicas.
        storage: The storage backend.
        more: Further options of ``paxos init``.
    """
    cluster = Replicas(directory, transport, count, storage, *more)
    try:
        yield cluster
    finally:
        cluster.close()


def flip_a_bit(data: Path, needle: bytes) -> Path:
    """Flip a bit of ``needle`` where a log holds it, and return the file it was found in."""
    for path in sorted(data.iterdir()):
        content = bytearray(path.read_bytes())
        if needle in content:
            content[content.index(needle)] ^= 1
            path.write_bytes(content)
            return path
    raise AssertionError(f"no file in {data} holds {needle!r}")


def find_processes(text: str) -> list[int]:
    """Return the IDs of other processes with ``text`` in their command line."""
    if not Path("/proc").is_dir():
        pytest.skip("this system has no /proc")
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit() and int(entry.name) != os.getpid():
            try:
                line = (entry / "cmdline").read_bytes()
            except OSError:
                continue  # it ended meanwhile
            if text.encode() in line:
                found.append(int(entry.name))
    return found


@contextmanager
def _killed_after(process: subprocess.Popen[bytes], seconds: float) -> Iterator[None]:
    timer = threading.Timer(seconds, process.kill)
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
