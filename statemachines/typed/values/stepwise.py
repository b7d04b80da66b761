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
"""A dictionary up to this size is copied in one call, which is cheaper and still brief."""

RUN_ITEMS = 30_000
"""How many items are sorted in one step."""

_ITEMS_PER_STEP = 2_048  # about a millisecond; a node waits for one step after each system call
_SAMPLE_DISTANCE = 100


def split(source: dict[Any, Any]) -> Iterator[dict[Any, Any]]:
    """Yield the items of ``source`` in parts, in order. A small one is its own only part."""
    if len(source) <= SINGLE_STEP_ITEMS_MAX:
        yield source
        return
    items = iter(source.items())
    while part := dict(islice(items, _ITEMS_PER_STEP)):
        yield part


def join(parts: Iterable[dict[Any, Any] | Iterable[tuple[Any, Any]]]) -> dict[Any, Any]:
    """Return a new dictionary with the items of all parts."""
    whole: dict[Any, Any] = {}
    for part in parts:
        whole.update(part)
    return whole


class CapturedDict:
    """The items that a dictionary had at one time. Its keys and values must be immutable.

    A capture blocks the node, so it only copies references. The costly part, hashing the keys into
    a new table, is left to ``to_dict``. A snapshot does not need that at all.
    """

    def __init__(self, source: dict[Any, Any]) -> None:
        self._length = len(source)
        self._keys = list(_batches(source, _ITEMS_PER_STEP))
        self._values = list(_batches(source.values(), _ITEMS_PER_STEP))

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[Any]:
        return chain.from_iterable(self._keys)

    def values(self) -> Iterator[Any]:
        """Yield the values, in order."""
        return chain.from_iterable(self._values)

    def items(self) -> Iterator[tuple[Any, Any]]:
        """Yield the items, in order."""
        return zip(self, self.values(), strict=True)

    def to_dict(self) -> dict[Any, Any]:
        """Return a new dictionary with the items."""
        return join(map(zip, self._keys, self._values))


def _batches(items: Iterable[Any], size: int) -> Iterator[tuple[Any, ...]]:
    # The garbage collector visits a tuple of strings or numbers only once, but a list every time.
    rest = iter(items)
    while batch := tuple(islice(rest, size)):
        yield batch


def sort(items: Iterable[Any]) -> Iterator[Any]:
    """Return the items in ascending order."""
    return merge([tuple(sorted(run)) for run in _batches(items, RUN_ITEMS)])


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
