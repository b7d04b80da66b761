"""A sorted set of keys, for prefix and range reads in time proportional to the result.

A scan yields every key once, in ascending order. Strings sort by code point, which matches the
order of their UTF-8 bytes. A capture is a point-in-time view of the set. Captures are
copy-on-write: keys that are shared with a capture are copied before they are modified.

Keys are stored in sorted blocks. A single sorted list would shift the whole list on every insert,
and a lazily sorted list would move that cost to the first read after a write. With blocks, an
insert touches one block and overwriting an existing key costs nothing. ``sortedcontainers`` has the
same design, but cannot capture its content without copying it.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from copy import copy
from itertools import accumulate, chain, islice
from typing import Self

_BLOCK_KEYS_MAX = 1024
"""A block is split when it exceeds this many keys, which limits the cost of an insert."""

_SINGLE_REMOVALS_MAX = 16  # removing more keys from a block costs more than rebuilding it


class KeyIndex[Key: (str, bytes, int, tuple[int, int], tuple[int, str])]:
    """A sorted set of strings, integers or tuples, stored in blocks. Empty blocks are dropped.

    Args:
        keys: The initial keys, in ascending order and without duplicates.
    """

    def __init__(self, keys: Iterable[Key] = ()) -> None:
        # Each block is sorted and non-empty, and the blocks are in ascending order.
        self._blocks: list[list[Key]] = []
        rest = iter(keys)
        while block := list(islice(rest, _BLOCK_KEYS_MAX // 2)):
            self._blocks.append(block)
        # The last key of each block.
        self._last_keys: list[Key] = [block[-1] for block in self._blocks]
        # Per block: whether it must be copied before a change, because a capture may still read it.
        self._is_block_shared = [False] * len(self._blocks)
        self._count = sum(map(len, self._blocks))
        # A Fenwick tree of the blocks' lengths, for positions: item i is the number of keys in
        # ``_blocks[i & (i - 1) : i]``. It is None until it is needed, and again when a block is
        # added or dropped.
        self._sums: list[int] | None = None

    def __len__(self) -> int:
        return self._count

    def add(self, key: Key) -> None:
        """Add a key that is not in the set."""
        if not self._blocks or key > self._last_keys[-1]:
            # Ascending keys, as from an import or a counter, fill each block completely.
            if self._blocks and len(self._blocks[-1]) < _BLOCK_KEYS_MAX:
                self._writable_block(-1).append(key)
                self._last_keys[-1] = key
                if self._sums is not None:
                    self._sums[-1] += 1  # no other item covers the last block
            else:
                self._append_block(key)
            self._count += 1
            return
        index = bisect_left(self._last_keys, key)
        block = self._writable_block(index)
        block.insert(bisect_left(block, key), key)
        self._count += 1  # only now, because a comparison may raise
        if self._sums is not None:
            _add_to_sums(self._sums, index, 1)
        if len(block) > _BLOCK_KEYS_MAX:
            self._sums = None
            middle = len(block) // 2
            self._blocks.insert(index + 1, block[middle:])
            del block[middle:]
            self._is_block_shared.insert(index, False)
            self._last_keys.insert(index, block[-1])
            self._last_keys[index + 1] = self._blocks[index + 1][-1]

    def _append_block(self, key: Key) -> None:
        self._blocks.append([key])
        self._last_keys.append(key)
        self._is_block_shared.append(False)
        self._sums = None

    def remove(self, key: Key) -> None:
        """Remove a key that is in the set."""
        index = bisect_left(self._last_keys, key)
        self._count -= 1
        if self._sums is not None:
            _add_to_sums(self._sums, index, -1)
        block = self._writable_block(index)
        del block[bisect_left(block, key)]
        if block:
            self._last_keys[index] = block[-1]
        else:
            del self._blocks[index], self._last_keys[index], self._is_block_shared[index]
            self._sums = None

    def remove_all(self, keys: Sequence[Key]) -> None:
        """Remove keys that are in the set, given in ascending order."""
        first = 0
        while first < len(keys):
            index = bisect_left(self._last_keys, keys[first])
            end = bisect_right(keys, self._last_keys[index], first)
            if end - first > _SINGLE_REMOVALS_MAX:
                # The last of them is left to ``remove``, which maintains the block's bounds.
                removed = set(keys[first : end - 1])
                self._blocks[index] = [key for key in self._blocks[index] if key not in removed]
                self._count, self._sums = self._count - len(removed), None
                first = end - 1
            for key in keys[first:end]:
                self.remove(key)
            first = end

    def capture(self) -> list[list[Key]]:
        """Return a read-only, point-in-time view of the keys as sorted blocks.

        This costs one reference per block now, and later one copy of each block that is modified.
        """
        self._is_block_shared = [True] * len(self._blocks)
        return list(self._blocks)

    def copy(self) -> Self:
        """Return an independent set, at the cost of ``capture``."""
        other = copy(self)
        other._blocks, other._last_keys = self.capture(), self._last_keys.copy()
        other._is_block_shared, other._sums = self._is_block_shared.copy(), None
        return other

    def _writable_block(self, index: int) -> list[Key]:
        """Return a writable block, copying it first if a capture shares it."""
        if self._is_block_shared[index]:
            self._blocks[index] = list(self._blocks[index])
            self._is_block_shared[index] = False
        return self._blocks[index]

    def first(self) -> Key | None:
        """Return the smallest key, or None if the set is empty."""
        return self._blocks[0][0] if self._blocks else None

    def after(self, key: Key) -> Key | None:
        """Return the smallest key that is greater than ``key``, or None."""
        index = bisect_right(self._last_keys, key)
        if index == len(self._blocks):
            return None
        return self._blocks[index][bisect_right(self._blocks[index], key)]

    def before(self, key: Key | None) -> Key | None:
        """Return the greatest key that is less than ``key``, or of all keys if that is None."""
        index = len(self._blocks) if key is None else bisect_left(self._last_keys, key)
        if key is not None and index < len(self._blocks) and self._blocks[index][0] < key:
            return self._blocks[index][bisect_left(self._blocks[index], key) - 1]
        return self._last_keys[index - 1] if index else None

    def rank(self, key: Key) -> int:
        """Return the number of keys that are less than ``key``."""
        index = bisect_left(self._last_keys, key)
        if index == len(self._blocks):
            return self._count
        count, sums = bisect_left(self._blocks[index], key), self._block_sums()
        while index:
            count += sums[index]
            index &= index - 1
        return count

    def between(self, first: int, end: int, *, reverse: bool = False) -> Iterator[Key]:
        """Yield the keys at the positions ``[first, end)``. The set must not change meanwhile."""
        if first >= end:
            return iter(())
        (low, start), (high, last) = self._locate(first), self._locate(end - 1)
        blocks = self._blocks[low : high + 1]
        blocks[-1] = blocks[-1][: last + 1]
        blocks[0] = blocks[0][start:]
        return chain.from_iterable(map(reversed, reversed(blocks)) if reverse else blocks)

    def _locate(self, position: int) -> tuple[int, int]:
        """Return the block of the key at a position, and its position in that block."""
        sums, index = self._block_sums(), 0
        step = 1 << len(sums).bit_length()
        while step := step >> 1:
            if index + step < len(sums) and sums[index + step] <= position:
                index += step
                position -= sums[index]
        return index, position

    def _block_sums(self) -> list[int]:
        if self._sums is None:
            totals = list(accumulate(map(len, self._blocks), initial=0))
            self._sums = [total - totals[i & (i - 1)] for i, total in enumerate(totals)]
        return self._sums

    def scan(self, start: Key | None = None) -> Iterator[Key]:
        """Yield the keys from ``start`` on, in order. The set must not change during the scan."""
        first = 0 if start is None else bisect_left(self._last_keys, start)
        for index in range(first, len(self._blocks)):
            block = self._blocks[index]
            begin = bisect_left(block, start) if start is not None and index == first else 0
            for position in range(begin, len(block)):
                yield block[position]

    def keys_between(self, start: Key, stop: Key | None, count: int) -> list[Key]:
        """Return the first ``count`` keys in ``[start, stop)``. A stop of None is unbounded."""
        keys: list[Key] = []
        for index in range(bisect_left(self._last_keys, start), len(self._blocks)):
            block = self._blocks[index]
            begin = bisect_left(block, start)
            end = len(block) if stop is None else bisect_left(block, stop)
            keys += block[begin : min(end, begin + count - len(keys))]
            if end < len(block) or len(keys) == count:
                break
        return keys


def _add_to_sums(sums: list[int], index: int, change: int) -> None:
    """Record in a Fenwick tree that a block has gained or lost keys."""
    index += 1
    while index < len(sums):
        sums[index] += change
        index += index & -index


def remove_from_index[Name, Key: (str, bytes, int, tuple[int, int], tuple[int, str])](
    indexes: dict[Name, KeyIndex[Key]], name: Name, key: Key
) -> None:
    """Remove a key from one of several indexes, and drop that index if it is then empty."""
    index = indexes[name]
    index.remove(key)
    if not index:
        del indexes[name]
