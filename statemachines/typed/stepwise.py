"""Copying and sorting of large containers in steps, between which other threads can run.

One call of ``dict.copy`` or ``sorted`` holds the GIL until it returns, which takes seconds for
millions of items. Meanwhile the node can send neither a heartbeat nor ``Busy``, and its peers elect
another leader. ``dict.copy`` and ``dict.update`` look fast enough in a new cluster, because they
copy the hash table whole. After deletions they insert every key instead, and are far slower.

The longest remaining step is the one in which a growing dictionary resizes its hash table.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Any

SINGLE_STEP_ITEMS_MAX = 2**17
"""A dictionary up to this size is copied in one call, which is cheaper, and takes at most 30 ms."""

RUN_ITEMS = 30_000
"""How many items are sorted in one step."""

_ITEMS_PER_STEP = 2_048  # about a millisecond; a node waits for one step after each system call
_SAMPLE_DISTANCE = 100


def split(source: dict[Any, Any]) -> Iterator[dict[Any, Any]]:
    """Yield one or more new dictionaries that together have the items of ``source``, in order.

    Lists of keys and values would be cheaper to make, but the garbage collector would visit each of
    their items. Before Python 3.14, it skips a dictionary of only strings, bytes and numbers.
    """
    if len(source) <= SINGLE_STEP_ITEMS_MAX:
        yield source.copy()
        return
    items = iter(source.items())
    while part := dict(islice(items, _ITEMS_PER_STEP)):
        yield part


def join(parts: Iterable[dict[Any, Any]]) -> dict[Any, Any]:
    """Return a new dictionary with the items of all parts."""
    whole: dict[Any, Any] = {}
    for part in parts:
        whole.update(part)
    return whole


class CapturedDict:
    """The items that a dictionary had at one time. Its keys and values must be immutable.

    A capture blocks the node, so it leaves the costly part, building one large hash table, to
    ``to_dict``. A snapshot does not need that at all.
    """

    def __init__(self, source: dict[Any, Any]) -> None:
        self._parts = list(split(source))

    def __len__(self) -> int:
        return sum(map(len, self._parts))

    def __iter__(self) -> Iterator[Any]:
        return chain.from_iterable(self._parts)

    def values(self) -> Iterator[Any]:
        """Yield the values, in order."""
        return chain.from_iterable(map(dict.values, self._parts))

    def items(self) -> Iterator[tuple[Any, Any]]:
        """Yield the items, in order."""
        return chain.from_iterable(map(dict.items, self._parts))

    def to_dict(self) -> dict[Any, Any]:
        """Return a new dictionary with the items."""
        return join(self._parts)


def sort(items: Iterable[Any]) -> Iterator[Any]:
    """Return the items in ascending order."""
    rest = iter(items)
    runs: list[Sequence[Any]] = []
    while run := tuple(sorted(islice(rest, RUN_ITEMS))):
        runs.append(run)
    return merge(runs)


def merge(runs: list[Sequence[Any]]) -> Iterator[Any]:
    """Return the items of sorted runs in ascending order."""
    return chain.from_iterable(_merge_pieces(runs) if len(runs) > 1 else runs)


def _merge_pieces(runs: list[Sequence[Any]]) -> Iterator[list[Any]]:
    """Yield the merged items in pieces of about the size of a run.

    Sorting a piece is several times faster than ``heapq.merge``.
    """
    samples = sorted(item for run in runs for item in run[::_SAMPLE_DISTANCE])
    starts = [0] * len(runs)
    for bound in [*samples[:: RUN_ITEMS // _SAMPLE_DISTANCE], None]:
        ends = [len(run) if bound is None else bisect_left(run, bound) for run in runs]
        slices = (run[start:end] for run, start, end in zip(runs, starts, ends, strict=True))
        yield sorted(chain.from_iterable(slices))
        starts = ends
