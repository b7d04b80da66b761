"""What a measurement needs from a cluster of either system. Nodes count from 1."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple, Protocol

from benchmarks.overload.links import Hosts

POLL_S = 0.1

RECOVERY_TIMEOUT_S = 120.0
"""The limit for anything that a cluster must do eventually, such as electing a leader."""


class Incidents(NamedTuple):
    """What a load has cost. Every campaign counts as an election, even if it fails."""

    elections: int
    lost_locks: int
    log_lines: Sequence[str] = ()  # those that may explain them
    lock_holders: Sequence[int] = ()  # the node of each lost lock, if the cluster tells


class Cluster(Protocol):
    """Three members, each of which holds a lock or lease."""

    name: str
    hosts: Hosts

    async def leader(self) -> int:
        """Wait until exactly one member leads, and return it."""

    async def small_write(self) -> None:
        """Write a small value through the separate client, and retry until that succeeds."""

    async def bulk_writes(self, node: int, count: int, in_flight: int, size: int) -> Counter[str]:
        """Write large values at a member, and return the outcomes."""

    async def kill(self, node: int) -> None:
        """End a member with SIGKILL. Its own lock does not count as lost."""

    async def start(self, node: int) -> None:
        """Start a killed member again."""

    async def settle(self) -> None:
        """Wait until every member has caught up, and has renewed or replaced its lease.

        A lease that a load has endangered is therefore lost or safe afterwards.
        """

    async def take_incidents(self) -> Incidents:
        """Return the incidents since the previous call."""
