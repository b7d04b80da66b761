"""The rows of the page's table, and what was asked of them. Pure: a run is its record.

A figure is the median of a run's rounds.
"""

from __future__ import annotations

from collections.abc import Sequence
from statistics import median
from typing import NamedTuple, TypedDict

LEVELS = (1, 16, 64, 256, 1024)
"""Operations in flight."""

LOADS = (("read", 1024), ("read", 64), *(("write", level) for level in reversed(LEVELS)))
"""In the order of a turn: a server that compiles as it goes has done much before one at a time."""

OURS = "multipaxos"
PEERS = ("etcd", "ZooKeeper", "NATS")
FLOOR = "floor"


def rate(operation: str, in_flight: int) -> str:
    """Return the row with the operations per second of a load."""
    what = {"write": "durable writes/s", "read": "linearizable reads/s"}[operation]
    return f"{what}, {in_flight:,} in flight"


RATES = tuple(rate(*load) for load in reversed(LOADS))
"""Rows of which more is better; of all others, less."""

ALONE = "one write at a time, p50 ms"
CROWDED = "64 writes in flight, p99 ms"
CPU = "CPU of all servers per write, 256 in flight, µs"
PAUSE = "pause of writes after SIGKILL of the leader, s"
MEMORY = "memory of the largest replica after 100,000 writes, MiB"
RESTART = "restart of a replica with 100,000 entries, s"
ROWS = (*RATES, ALONE, CROWDED, CPU, PAUSE, MEMORY, RESTART)

Samples = dict[str, dict[str, list[float]]]
"""What each round found, by system and row."""


class Record(TypedDict):
    """Everything about a run.

    Attributes:
        window_s: How long each load was measured.
        versions: Of each system that ran.
        other_cores: Processors that other work on the machine used meanwhile, on average.
        failures: Of each system: what is not installed, or what went wrong.
    """

    date: str
    rounds: int
    window_s: float
    machine: dict[str, str | int]
    versions: dict[str, str]
    other_cores: float
    failures: dict[str, list[str]]
    samples: Samples


class Target(NamedTuple):
    """What was asked of ours: so many times the best of some peers, or a figure of its own."""

    row: str
    bound: float
    peers: Sequence[str] = ()


TARGETS = (
    Target(rate("write", 1), 1.0, PEERS),
    Target(rate("write", 16), 1.2, PEERS),
    Target(rate("write", 64), 2.0, PEERS),
    Target(rate("write", 256), 2.0, PEERS),
    Target(rate("write", 1024), 2.0, PEERS),
    Target(rate("read", 64), 2.5, PEERS),
    Target(CPU, 0.25, ("etcd",)),
    Target(PAUSE, 0.35),
    Target(MEMORY, 80.0),
    Target(RESTART, 0.8),
)


def figure(samples: Samples, system: str, row: str) -> float | None:
    """Return the median of what the rounds found, or None if it was not measured."""
    found = samples.get(system, {}).get(row)
    return median(found) if found else None


def measured(samples: Samples, target: Target, system: str = OURS) -> float | None:
    """Return what a run has for a target; None if it lacks any system that this compares."""
    ours = figure(samples, system, target.row)
    if not target.peers:
        return ours
    peers = [figure(samples, peer, target.row) for peer in target.peers]
    known = [each for each in peers if each is not None]
    if ours is None or len(known) < len(peers):
        return None
    return ours / (max(known) if target.row in RATES else min(known))


def is_met(target: Target, value: float) -> bool:
    """Whether a figure is what was asked."""
    return value >= target.bound if target.row in RATES else value <= target.bound
