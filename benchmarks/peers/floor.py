"""The floor: the cost of a replicated write in Python without Paxos. It is not a usable store.

Three processes forward batches, fsync them and apply them to the real configuration store. Trio
tasks await the real ``config.put``. There are no ballots, sessions, validation, checksums,
snapshots, timeouts or heartbeats, and the first process always leads. This bounds the gain from
optimizing the protocol code.
"""

from __future__ import annotations

import socket
import sys
from collections.abc import Sequence
from pathlib import Path

from benchmarks.peers.figures import FLOOR
from benchmarks.peers.servers import NODES
from benchmarks.support.children import HOST, free_ports


class Floor:
    """Three processes of ``floor_server``."""

    name = FLOOR

    def __init__(self, _directory: Path) -> None:
        self._ports = free_ports(NODES)
        self.endpoints = [f"{HOST}:{port}" for port in self._ports]

    @staticmethod
    def missing() -> list[str]:
        """Report no missing packages."""
        return []

    def serve(self, node: int) -> Sequence[str]:
        """Return the command of a process."""
        argv = map(str, (node, *self._ports))
        return [sys.executable, "-m", "benchmarks.peers.floor_server", *argv]

    def load(self) -> Sequence[str]:
        """Return the program that loads them."""
        return [sys.executable, "-m", "benchmarks.peers.floor_load"]

    def leads(self, node: int) -> bool | None:
        """Return whether it is the first."""
        return node == 0

    def applied(self, node: int) -> int | None:
        """Return 0 once the leader listens, which it does when it has reached the others."""
        socket.create_connection((HOST, self._ports[0])).close()
        return 0
