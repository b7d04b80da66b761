"""The loads, the rows of the result tables, and the targets. This module does no I/O.

A figure is the median over the rounds of a run.
"""

from __future__ import annotations

from collections.abc import Sequence
from statistics import median
from typing import NamedTuple, TypedDict

LEVELS = (1, 16, 64, 256, 1024)
"""Numbers of writes in flight."""

EMBEDDED_LEVELS = (1, 16, 64, 1024)
WEB_CONNECTIONS = (3, 48)
WEB_ROUND_TRIP_MS = 50
WEB_DISTANCE = f"{WEB_ROUND_TRIP_MS} ms round trip"
CONNECTIONS = 8
DELAY_MS = 1
DELAY = f"{DELAY_MS} ms network delay"

OURS = "multipaxos"
BOOKMARKS = f"{OURS} with bookmarks"
PEERS = ("etcd", "ZooKeeper", "NATS")
FLOOR = "floor"
SQLITE = "SQLite"
PYSYNCOBJ = ("PySyncObj, batched", "PySyncObj, unbatched")
POSTGRESQL = ("PostgreSQL, prepared statements", "PostgreSQL, stored functions")
WEB_PEERS = SQLALCHEMY, ASYNCPG = ("PostgreSQL, SQLAlchemy", "PostgreSQL, asyncpg")


def rate(operation: str, in_flight: int) -> str:
    """Return the name of the row with the throughput of a load."""
    what = {"write": "durable writes/s", "read": "linearizable reads/s"}[operation]
    return f"{what}, {in_flight:,} in flight"


def embedded_rate(in_flight: int) -> str:
    """Return the name of a row in the comparison with PySyncObj, whose writes are not durable."""
    return f"writes/s, {in_flight:,} in flight"


def web_rate(connections: int) -> str:
    """Return the name of a row with the throughput of the web service."""
    return f"requests/s, {connections} connections"


class Load(NamedTuple):
    """A closed loop of reads or writes."""

    operation: str
    in_flight: int
    shared_client: bool = False
    delayed: bool = False
    secure: bool = False

    @property
    def row(self) -> str:
        """The name of the row with this load's throughput."""
        shared = ", one shared client" if self.shared_client else ""
        delay = f", {DELAY}" if self.delayed else ""
        secure = ", mutual TLS" if self.secure else ""
        return rate(self.operation, self.in_flight) + shared + delay + secure


WRITES = tuple(Load("write", level) for level in LEVELS)
SHARED_WRITES = tuple(Load("write", level, shared_client=True) for level in (16, 64))
DELAYED_WRITES = tuple(Load("write", level, delayed=True) for level in (1, 64))
SECURE_WRITES = tuple(Load("write", level, secure=True) for level in (1, 64))
SECURE_PEERS = ("etcd",)
"""The peers that also run with mutual TLS. Ours uses ``PAXOS_SECRET``."""

READS = (Load("read", 64), Load("read", 1024))

RATES = tuple(load.row for load in (*WRITES, *SHARED_WRITES, *DELAYED_WRITES, *READS))
"""The throughput rows of the main table."""

SECURE_RATES = tuple(load.row for load in SECURE_WRITES)

HIGHER_IS_BETTER = frozenset([*RATES, *SECURE_RATES, *map(embedded_rate, EMBEDDED_LEVELS)])

SEQUENTIAL_P50 = "one write at a time, p50 ms"
CONCURRENT_P99 = "64 writes in flight, p99 ms"
CPU = "CPU of all servers per write, 256 in flight, µs"
PAUSE = "pause of writes after SIGKILL of the leader, s"
MEMORY = "memory of the largest replica after 100,000 writes, MiB"
RESTART = "restart of a replica with 100,000 entries, s"
ROWS = (*RATES, SEQUENTIAL_P50, CONCURRENT_P99, CPU, PAUSE, MEMORY, RESTART)


class SiteLoad(NamedTuple):
    """A closed loop by a client at the leader's or a follower's site."""

    delay_ms: int
    operation: str
    site: str
    in_flight: int

    @property
    def row(self) -> str:
        """The name of the row with this load's median latency."""
        return "{} ms apart: {} at the {}, {} in flight".format(*self)

    @property
    def peers(self) -> Sequence[str]:
        """The systems to compare with. Only etcd's reads are linearizable too."""
        return PEERS if self.operation == "write" else ("etcd",)


WIDE_AREA = "peers.wide_area"
WIDE_AREA_DELAYS_MS = (1, 25)
WIDE_AREA_LOADS = tuple(
    SiteLoad(delay_ms, operation, site, in_flight)
    for delay_ms in WIDE_AREA_DELAYS_MS
    for operation, in_flight in (("write", 1), ("write", 16), ("read", 16))
    for site in ("leader", "follower")
)

Samples = dict[str, dict[str, list[float]]]
"""The result of each round, by system and row."""


class Record(TypedDict):
    """The results and conditions of a run.

    Attributes:
        window_s: The duration of each measurement, or 0 if it has a fixed number of requests.
        versions: The version of each system that ran.
        other_cores: The average number of cores that other processes used during the run.
        failures: Error messages, by the system or part of the run that they concern.
    """

    rounds: int
    window_s: float
    machine: dict[str, str | int]
    versions: dict[str, str]
    other_cores: float
    failures: dict[str, list[str]]
    samples: Samples


class Target(NamedTuple):
    """A bound on our figure: relative to the best of ``peers``, or absolute if there are none."""

    row: str
    bound: float
    peers: Sequence[str] = ()


TARGETS = (
    Target(rate("write", 1), 0.75, PEERS),
    Target(rate("write", 16), 0.85, PEERS),
    Target(rate("write", 64), 1.5, PEERS),
    Target(rate("write", 256), 2.0, PEERS),
    Target(rate("write", 1024), 1.6, PEERS),
    Target(rate("read", 64), 2.5, PEERS),
    Target(CPU, 0.25, ("etcd",)),
    Target(PAUSE, 0.35),
    Target(MEMORY, 80.0),
    Target(RESTART, 0.8),
)


def figure(samples: Samples, system: str, row: str) -> float | None:
    """Return the median over the rounds, or None if the row was not measured."""
    found = samples.get(system, {}).get(row)
    return median(found) if found else None


def ratio(samples: Samples, row: str, peers: Sequence[str], system: str = OURS) -> float | None:
    """Return a system's figure divided by the best peer's, or None if any figure is missing."""
    own = figure(samples, system, row)
    known = [value for peer in peers if (value := figure(samples, peer, row)) is not None]
    if own is None or len(known) < len(peers):
        return None
    return own / (max(known) if row in HIGHER_IS_BETTER else min(known))


def measured(samples: Samples, target: Target, system: str = OURS) -> float | None:
    """Return the value to compare with a target's bound, or None if it was not measured."""
    if target.peers:
        return ratio(samples, target.row, target.peers, system)
    return figure(samples, system, target.row)


def is_met(target: Target, value: float) -> bool:
    """Return whether a value meets the target."""
    return value >= target.bound if target.row in HIGHER_IS_BETTER else value <= target.bound
