"""multipaxos with its defaults: ``paxos init``, and three ``paxos serve`` processes."""

from __future__ import annotations

import secrets
import subprocess
import sys
from collections.abc import Sequence
from functools import partial
from importlib import metadata
from pathlib import Path
from typing import Any

import trio

import paxos
import transports
from benchmarks.peers.servers import CALL_TIMEOUT_S, NODES
from benchmarks.support.children import HOST, ClusterFailed, free_ports
from paxos.connect import transports_for, with_tls_options

PAXOS = (sys.executable, "-m", "paxos.cli")


class Ours:
    """Three replicas with the configuration store."""

    name = "multipaxos"
    _secret: str | None = None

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
        url = self.endpoints[node]
        target = with_tls_options([url], {"secret": self._secret}) or [url]
        factory = transports_for(target, transports.transport_for)
        ask = partial(paxos.node_status, url, timeout=CALL_TIMEOUT_S, transport_for=factory)
        try:
            return trio.run(ask)
        except paxos.NoReplicaReachable as error:
            raise ConnectionError(str(error)) from error


class OursFromPeers(Ours):
    """Three replicas that form their cluster from a peer list.

    Args:
        secure: Whether they and their clients use a secret, and so mutual TLS.
        source: The directory or wheel of a release, for them to run instead of this tree.
    """

    def __init__(
        self, _directory: Path, *, secure: bool = False, source: Path | None = None
    ) -> None:
        self.endpoints = [f"tcp://{HOST}:{port}" for port in free_ports(NODES)]
        self._environment = ["env", f"PAXOS_PEERS={','.join(self.endpoints)}"]
        if secure:
            self._secret = secrets.token_hex(32)
            self._environment.append(f"PAXOS_SECRET={self._secret}")
        if source is not None:
            self._environment.append(f"PYTHONPATH={source.resolve()}")

    def serve(self, node: int) -> Sequence[str]:
        """Return the command that starts or restarts a node."""
        options = ("--data", f"n{node}.data", "--url", self.endpoints[node])
        return [*self._environment, *PAXOS, "serve", *options]

    def load(self) -> Sequence[str]:
        """Return the program that loads replicas."""
        return [*self._environment, *super().load()]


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
