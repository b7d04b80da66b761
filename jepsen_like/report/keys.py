"""Per-key and per-operation statistics for the tables of a report.

Keys are sorted worst first: non-linearizable keys, then by the number of unknown outcomes, then by
the number of failures.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from jepsen_like.report.operations import Operation, Outcome, tally
from jepsen_like.report.quantiles import quantile


class Key(NamedTuple):
    """The operations and statistics of one key.

    Attributes:
        name: The key, or None if the model has a single object.
        operations: The operations, in invocation order.
        counts: The number of operations by outcome.
        slowest: The highest latency of an ``ok`` operation in nanoseconds, or None if there is no
            such operation.
        violation: The first operation that cannot be linearized, or None.
    """

    name: str | None
    operations: Sequence[Operation]
    counts: Mapping[str, int]
    slowest: float | None
    violation: Operation | None


def index(operations: Iterable[Operation], violations: Mapping[str | None, int]) -> list[Key]:
    """Group operations by key, and return the keys worst first.

    Args:
        operations: The operations, in invocation order.
        violations: For each non-linearizable key, the history position of the offending entry.
    """
    by_key: dict[str | None, list[Operation]] = {}
    for operation in operations:
        by_key.setdefault(operation.key, []).append(operation)
    keys = [_key(name, group, violations.get(name)) for name, group in by_key.items()]
    return sorted(keys, key=_severity)


def _key(name: str | None, operations: Sequence[Operation], position: int | None) -> Key:
    latencies = _latencies(operations)
    found = None
    if position is not None:
        matches = (each for each in operations if position in (each.invoked_at, each.completed_at))
        found = next(matches, None)
    return Key(
        name,
        operations,
        tally(operations),
        latencies[-1] if latencies else None,
        found,
    )


def _latencies(operations: Iterable[Operation]) -> list[int]:
    """Return the latencies of the ``ok`` operations, in ascending order."""
    return sorted(
        each.latency for each in operations if each.outcome == "ok" and each.latency is not None
    )


def _severity(key: Key) -> tuple[bool, int, int, int, str]:
    counts = key.counts
    is_valid = key.violation is None
    return is_valid, -counts["info"], -counts["fail"], -counts["operations"], key.name or ""


class OperationStats(NamedTuple):
    """Statistics for one operation name: outcome counts, and latencies of ``ok`` operations."""

    f: str
    counts: Mapping[str, int]
    quantiles: Sequence[float]


QUANTILES = (0.5, 0.95, 0.99, 1.0)
"""The quantiles reported in ``OperationStats.quantiles``."""


def kinds(operations: Iterable[Operation]) -> list[OperationStats]:
    """Return the statistics for each operation name, sorted by name."""
    by_name: dict[str, list[Operation]] = {}
    for operation in operations:
        by_name.setdefault(operation.f, []).append(operation)
    return [_kind(f, by_name[f]) for f in sorted(by_name)]


def _kind(f: str, operations: Sequence[Operation]) -> OperationStats:
    latencies = _latencies(operations)
    quantiles = [quantile(latencies, share) for share in QUANTILES] if latencies else []
    return OperationStats(f, tally(operations), quantiles)


_NUMBER = re.compile(r"\d+")


def errors(operations: Iterable[Operation], limit: int) -> list[tuple[str, Outcome, int]]:
    """Return the errors of unsuccessful operations with their counts, most frequent first.

    If there are more than ``limit`` distinct messages, numbers in them are masked, so that messages
    that differ only in a port or a timestamp are grouped together.
    """
    counts: Counter[tuple[str, Outcome]] = Counter(
        (each.error or "", each.outcome) for each in operations if each.outcome != "ok"
    )
    if len(counts) > limit:
        grouped: Counter[tuple[str, Outcome]] = Counter()
        for (error, outcome), count in counts.items():
            grouped[_NUMBER.sub("#", error), outcome] += count
        counts = grouped
    ordered = sorted(counts.items(), key=lambda item: (-item[1], item[0]))
    return [(error, outcome, count) for (error, outcome), count in ordered]
