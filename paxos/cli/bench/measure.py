"""Benchmark statistics and the fields of ``paxos bench --json``.

Every latency is stored (8 bytes each), so percentiles are exact. An operation is counted if it
completed inside the measurement window. This module does no I/O.
"""

from __future__ import annotations

import math
from array import array
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from statistics import fmean
from typing import Any


@dataclass(frozen=True, slots=True)
class LoadParameters:
    """The parameters of a benchmark run.

    Attributes:
        connections: Number of client connections, each with its own session.
        outstanding: Total operations in flight across all connections.
        value_size: Bytes in each value written.
        duration_s: Length of the measurement window, in seconds.
        warmup_s: How long the load runs before the window, in seconds.
        read_ratio: Fraction of operations that are linearizable reads, 0 to 1.
    """

    connections: int
    outstanding: int
    value_size: int
    duration_s: float
    warmup_s: float
    read_ratio: float


@dataclass(slots=True)
class OutcomeStats:
    """Outcomes in the measurement window. ``latencies`` are in seconds, for successes only."""

    errors: int = 0
    unknown: int = 0
    latencies: array[float] = field(default_factory=lambda: array("d"))


@dataclass(frozen=True, slots=True)
class MeasurementWindow:
    """Time and CPU used during the measurement window.

    Attributes:
        seconds: Length of the window.
        client_cpu_s: CPU seconds of this process.
        server_cpu_s: CPU seconds of each replica by URL; None if any replica did not report them.
        leader: URL of the leader; None if it was unknown or changed during the window.
    """

    seconds: float
    client_cpu_s: float
    server_cpu_s: Mapping[str, float] | None
    leader: str | None


def report(load: LoadParameters, tally: OutcomeStats, window: MeasurementWindow) -> dict[str, Any]:
    """Return the result as the stable ``--json`` fields."""
    latencies = sorted(tally.latencies)
    ops = len(latencies)
    return {
        "ops": ops,
        "errors": tally.errors,
        "unknown": tally.unknown,
        "seconds": round(window.seconds, 3),
        "ops_s": round(ops / window.seconds, 1),
        "p50_ms": _to_milliseconds(percentile(latencies, 0.50)),
        "p90_ms": _to_milliseconds(percentile(latencies, 0.90)),
        "p99_ms": _to_milliseconds(percentile(latencies, 0.99)),
        "p999_ms": _to_milliseconds(percentile(latencies, 0.999)),
        "connections": load.connections,
        "outstanding": load.outstanding,
        "value_size": load.value_size,
        "read_ratio": load.read_ratio,
        "client_cpu_s": round(window.client_cpu_s, 3),
        **_server_cpu_fields(window, ops),
    }


def percentile(ordered: Sequence[float], fraction: float) -> float | None:
    """Return a nearest-rank percentile of sorted values, for a ``fraction`` such as 0.99."""
    if not ordered:
        return None
    return ordered[max(math.ceil(len(ordered) * fraction), 1) - 1]


def server_cpu_deltas(
    before: Mapping[str, float | None], after: Mapping[str, float | None]
) -> dict[str, float] | None:
    """Return each replica's CPU seconds between two samples, or None if any are unknown.

    A counter that decreased means that the process restarted, so its usage is unknown.
    """
    used = {}
    for url, start in before.items():
        end = after.get(url)
        if start is None or end is None or end < start:
            return None
        used[url] = end - start
    return used


def _server_cpu_fields(window: MeasurementWindow, ops: int) -> dict[str, float | None]:
    cpu_s_by_url = window.server_cpu_s or {}
    leader_cpu_s = cpu_s_by_url.get(window.leader or "")
    follower_cpu_s = [seconds for url, seconds in cpu_s_by_url.items() if url != window.leader]
    return {
        "srv_cpu_s_per_1000": _per_1000_ops(
            sum(cpu_s_by_url.values()) if cpu_s_by_url else None, ops
        ),
        "leader_cpu_s_per_1000": _per_1000_ops(leader_cpu_s, ops),
        "follower_cpu_s_per_1000": _per_1000_ops(
            fmean(follower_cpu_s) if follower_cpu_s and leader_cpu_s is not None else None, ops
        ),
    }


def _per_1000_ops(seconds: float | None, ops: int) -> float | None:
    return round(seconds * 1000 / ops, 6) if seconds is not None and ops else None


def _to_milliseconds(seconds: float | None) -> float | None:
    return None if seconds is None else round(seconds * 1000, 3)
