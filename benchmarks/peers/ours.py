"""multipaxos with its defaults: ``paxos init``, and three ``paxos serve`` processes."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Sequence
from functools import partial
from importlib import metadata
from pathlib import Path
from typing import Any

import trio

import paxos
from benchmarks.peers.servers import CALL_TIMEOUT_S, NODES
from benchmarks.support.children import HOST, ClusterFailed, free_ports

PAXOS = (sys.executable, "-m", "paxos.cli")


class Ours:
    """Three replicas with the configuration store."""

    name = "multipaxos"

    def __init__(self, directory: Path) -> None:
        ports = free_ports(NODES)
        self.endpoints = [f"tcp://{HOST}:{port}" for port in ports]
        argv = ("--replicas", str(NODES), "--transport", "tcp", "--base-port", str(ports[0]))
        run_paxos(directory, "init", "cluster", *argv)

    @staticmethod
    def missing() -> list[str]:
        """Report no missing packages."""
        return []

    @staticmethod
    def version() -> str:
        """Return the version that is installed."""
        return metadata.version("multipaxos")

    def serve(self, node: int) -> Sequence[str]:
        """Return the command of a node; its configuration numbers nodes from 1."""
        return [*PAXOS, "serve", "--config", "cluster/cluster.toml", "--node", str(node + 1)]

    def load(self) -> Sequence[str]:
        """Return the program that loads replicas."""
        return [sys.executable, "-m", "benchmarks.peers.our_load"]

    def leads(self, node: int) -> bool | None:
        """Ask a node whether it leads; None if it knows no leader."""
        status = self._status(node)
        return None if status["leader"] is None else status["role"] == "leader"

    def applied(self, node: int) -> int | None:
        """Ask a node for the slot through which it has applied the log."""
        applied: int = self._status(node)["applied_through"]
        return applied

    def _status(self, node: int) -> dict[str, Any]:
        ask = partial(paxos.node_status, self.endpoints[node], timeout=CALL_TIMEOUT_S)
        try:
            return trio.run(ask)
        except paxos.NoReplicaReachable as error:
            raise ConnectionError(str(error)) from error


def run_paxos(directory: Path, *argv: str) -> str:
    """Run a ``paxos`` command in a directory, and return its output.

    Raises:
        ClusterFailed: The command failed. The exit code of ``status`` is ignored.
    """
    ended = subprocess.run(
        [*PAXOS, *argv],
        cwd=directory,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    if ended.returncode != 0 and argv[0] != "status":
        raise ClusterFailed(f"paxos {argv[0]}: {ended.stderr.strip()}")
    return ended.stdout
