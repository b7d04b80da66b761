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
        impossible: The first operation that cannot be linearized, or None.
    """

    name: str | None
    operations: Sequence[Operation]
    counts: Mapping[str, int]
    slowest: float | None
    impossible: Operation | None


def index(operations: Iterable[Operation], impossible: Mapping[str | None, int]) -> list[Key]:
    """Group operations by key, and return the keys worst first.

    Args:
        operations: The operations, in invocation order.
        impossible: For each non-linearizable key, the history position of the offending entry.
    """
    by_key: dict[str | None, list[Operation]] = {}
    for operation in operations:
        by_key.setdefault(operation.key, []).append(operation)
    keys = [_key(name, own, impossible.get(name)) for name, own in by_key.items()]
    return sorted(keys, key=_badness)


def _key(name: str | None, operations: Sequence[Operation], position: int | None) -> Key:
    latencies = _latencies(operations)
    found = None
    if position is not None:
        at = (each for each in operations if position in (each.invoked_at, each.answered_at))
        found = next(at, None)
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


def _badness(key: Key) -> tuple[bool, int, int, int, str]:
    counts = key.counts
    sound = key.impossible is None
    return sound, -counts["info"], -counts["fail"], -counts["operations"], key.name or ""


class Kind(NamedTuple):
    """Statistics for one operation name: outcome counts, and latencies of ``ok`` operations."""

    f: str
    counts: Mapping[str, int]
    quantiles: Sequence[float]


SHARES = (0.5, 0.95, 0.99, 1.0)
"""The quantiles reported in ``Kind.quantiles``."""


def kinds(operations: Iterable[Operation]) -> list[Kind]:
    """Return the statistics for each operation name, sorted by name."""
    by_name: dict[str, list[Operation]] = {}
    for operation in operations:
        by_name.setdefault(operation.f, []).append(operation)
    return [_kind(f, by_name[f]) for f in sorted(by_name)]


def _kind(f: str, operations: Sequence[Operation]) -> Kind:
    latencies = _latencies(operations)
    quantiles = [quantile(latencies, share) for share in SHARES] if latencies else []
    return Kind(f, tally(operations), quantiles)


_NUMBER = re.compile(r"\d+")


def errors(operations: Iterable[Operation], most: int) -> list[tuple[str, Outcome, int]]:
    """Return the errors of unsuccessful operations with their counts, most frequent first.

    If there are more than ``most`` distinct messages, numbers in them are masked, so that messages
    that differ only in a port or a timestamp are grouped together.
    """
    said: Counter[tuple[str, Outcome]] = Counter(
        (each.error or "", each.outcome) for each in operations if each.outcome != "ok"
    )
    if len(said) > most:
        alike: Counter[tuple[str, Outcome]] = Counter()
        for (error, outcome), count in said.items():
            alike[_NUMBER.sub("#", error), outcome] += count
        said = alike
    ordered = sorted(said.items(), key=lambda item: (-item[1], item[0]))
    return [(error, outcome, count) for (error, outcome), count in ordered]
