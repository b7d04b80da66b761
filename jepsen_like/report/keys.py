"""Per-key and per-operation statistics for the tables of a report.

Keys are sorted worst first: non-linearizable keys, earliest violation first, then by the number of
unknown outcomes, then by the number of failures.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Container, Iterable, Mapping, Sequence
from math import inf
from typing import NamedTuple

from jepsen_like.report.operations import Operation, Outcome, count_outcomes
from jepsen_like.report.quantiles import quantile


class KeyStats(NamedTuple):
    """The operations and statistics of one key.

    Attributes:
        name: The key, or None if the model has a single object.
        operations: The operations, in invocation order.
        counts: The number of operations by outcome.
        latency_max_ns: The highest latency of an ``ok`` operation in nanoseconds, or None if there
            is no such operation.
        violation: The first operation that cannot be linearized, or None.
        is_valid: Whether the key has passed its check.
    """

    name: str | None
    operations: Sequence[Operation]
    counts: Mapping[str, int]
    latency_max_ns: float | None
    violation: Operation | None
    is_valid: bool = False


def group_by_key(
    operations: Iterable[Operation],
    violations: Mapping[str | None, int],
    valid_keys: Container[str | None] = (),
) -> list[KeyStats]:
    """Group operations by key, and return the keys worst first.

    Args:
        operations: The operations, in invocation order.
        violations: For each non-linearizable key, the history position of the offending entry.
        valid_keys: The keys that have passed their check.
    """
    ops_by_key: dict[str | None, list[Operation]] = {}
    for operation in operations:
        ops_by_key.setdefault(operation.key, []).append(operation)
    keys = [
        _compute_key_stats(name, group, violations.get(name))._replace(is_valid=name in valid_keys)
        for name, group in ops_by_key.items()
    ]
    return sorted(keys, key=_severity_sort_key)


def _compute_key_stats(
    name: str | None, operations: Sequence[Operation], position: int | None
) -> KeyStats:
    latencies = _latencies(operations)
    found = None
    if position is not None:
        matches = (
            each
            for each in operations
            if position in (each.invocation_index, each.completion_index)
        )
        found = next(matches, None)
    return KeyStats(
        name, operations, count_outcomes(operations), latencies[-1] if latencies else None, found
    )


def _latencies(operations: Iterable[Operation]) -> list[int]:
    """Return the latencies of the ``ok`` operations, in ascending order."""
    return sorted(
        each.latency for each in operations if each.outcome == "ok" and each.latency is not None
    )


def _severity_sort_key(key: KeyStats) -> tuple[float, int, int, int, str]:
    counts = key.counts
    violation = key.violation
    position = (
        inf if violation is None else violation.completion_index or violation.invocation_index
    )
    return position, -counts["info"], -counts["fail"], -counts["operations"], key.name or ""


class OperationStats(NamedTuple):
    """Statistics for one operation name: outcome counts, and latencies of ``ok`` operations."""

    f: str
    counts: Mapping[str, int]
    quantiles: Sequence[float]


QUANTILES = (0.5, 0.95, 0.99, 1.0)
"""The quantiles reported in ``OperationStats.quantiles``."""


def stats_by_operation(operations: Iterable[Operation]) -> list[OperationStats]:
    """Return the statistics for each operation name, sorted by name."""
    ops_by_name: dict[str, list[Operation]] = {}
    for operation in operations:
        ops_by_name.setdefault(operation.f, []).append(operation)
    return [_compute_operation_stats(f, ops_by_name[f]) for f in sorted(ops_by_name)]


def _compute_operation_stats(f: str, operations: Sequence[Operation]) -> OperationStats:
    latencies = _latencies(operations)
    quantiles = [quantile(latencies, fraction) for fraction in QUANTILES] if latencies else []
    return OperationStats(f, count_outcomes(operations), quantiles)


_NUMBER_PATTERN = re.compile(r"\d+")


def count_errors(operations: Iterable[Operation], limit: int) -> list[tuple[str, Outcome, int]]:
    """Return the errors of unsuccessful operations with their counts, most frequent first.

    If there are more than ``limit`` distinct messages, numbers in them are masked, so that messages
    that differ only in a port or a timestamp are grouped together.
    """
    counts: Counter[tuple[str, Outcome]] = Counter(
        (each.error or "", each.outcome) for each in operations if each.outcome != "ok"
    )
    if len(counts) > limit:
        masked_counts: Counter[tuple[str, Outcome]] = Counter()
        for (error, outcome), count in counts.items():
            masked_counts[_NUMBER_PATTERN.sub("#", error), outcome] += count
        counts = masked_counts
    ordered = sorted(counts.items(), key=lambda item: (-item[1], item[0]))
    return [(error, outcome, count) for (error, outcome), count in ordered]
