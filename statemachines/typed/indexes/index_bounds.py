"""The parts of an index's range whose values can be compared with its ``start`` and ``stop``.

Sort keys order any two values, but a due date of None is not before today. As when Python compares
two tuples, the first value that differs from the bound decides. If Python could not order it
relative to the bound's value, the entry is left out.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from statemachines.typed.values.sort_keys import TUPLE, SortKey, comparable_keys

Interval = tuple[bytes, bytes]
"""The least byte string in it, and the least one above it."""

ABOVE_ALL = b"\xff"
"""Is greater than every sort key."""

_ABOVE_TUPLE_END = b"\1"


def find_incomparable(
    leading: bytes, bound: Iterable[Any], sort_key: SortKey, lowest: bytes = b""
) -> Iterator[Interval]:
    """Yield the intervals that a bound cannot decide.

    Args:
        leading: The sort keys of the values before the bound's.
        bound: Its values. None stands for the first place, so it compares with everything.
        sort_key: Encodes them.
        lowest: Where the keys of values begin. The end of a shorter tuple is below them.
    """
    for value in bound:
        if value is not None:
            first, end = comparable_keys(value)
            yield leading + lowest, leading + first
            yield leading + end, leading + ABOVE_ALL
        if isinstance(value, tuple):
            yield from find_incomparable(leading + TUPLE, value, sort_key, _ABOVE_TUPLE_END)
        leading += sort_key(value)


def subtract(low: bytes, high: bytes, holes: Iterable[Interval]) -> list[Interval]:
    """Return what remains of an interval without some others, in ascending order."""
    remaining = []
    for first, end in sorted(holes):
        if low < min(first, high):
            remaining.append((low, min(first, high)))
        low = max(low, end)
    return [*remaining, (low, high)] if low < high else remaining
