"""The floor: what is left of a write in Python when all of Paxos is taken away. It is no store.

Three processes pass batches on, sync them and apply them to the real configuration store; tasks of
trio await the real ``config.put``. There are no ballots, sessions, checks, checksums, snapshots,
timeouts or heartbeats, and the first process leads for ever. What the floor does not reach, no work
on our protocol code will.
"""

from __future__ import annotations

import socket
import sys
from collections.abc import Sequence
from pathlib import Path

from benchmarks.peers.children import HOST, free_ports
from benchmarks.peers.figures import FLOOR
from benchmarks.peers.servers import NODES


class Floor:
    """Three processes of ``floor_server``."""

    name = FLOOR

    def __init__(self, _directory: Path) -> None:
        self._ports = free_ports(NODES)
        self.endpoints = [f"{HOST}:{port}" for port in self._ports]

    @staticmethod
    def missing() -> list[str]:
        """Nothing can be: it runs from here."""
        return []

    def serve(self, node: int) -> Sequence[str]:
        """Return the command of a process."""
        words = map(str, (node, *self._ports))
        return [sys.executable, "-m", "benchmarks.peers.floor_server", *words]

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
