"""A compressed list of byte strings, which grows at its end and is trimmed at its start.

The commands of one site repeat their class and field names, so a block of them shrinks to a
fraction, and a million need no million Python objects.

Compressed bytes may differ between versions of zlib. No command depends on them or on their size,
so a log replays alike with every version.
"""

from __future__ import annotations

import zlib
from bisect import bisect_right
from collections.abc import Iterable, Iterator
from itertools import chain
from operator import attrgetter
from typing import Any, Final, NamedTuple

from msgpack import unpackb

from paxos.codec.packer import packer

BLOCK_BYTES: Final = 64 * 1024
"""The size at which a block is compressed. It affects replicated state: never change it."""

_ITEM_OVERHEAD_BYTES = 4  # so that empty items fill a block too


class _Block(NamedTuple):
    first: int
    last: int
    size: int  # before compression
    data: bytes


class BlockList:
    """Items that are numbered from 1.

    Attributes:
        first: The number of the oldest item that is still held; ``last + 1`` if there is none.
        last: The number of the newest item, or 0.
        size: The bytes of the items that are held, before compression.
    """

    def __init__(self) -> None:
        self.first, self.last, self.size = 1, 0, 0
        self._blocks: list[_Block] = []  # consecutive, from ``first`` on
        self._tail: list[bytes] = []  # the items after the last block
        self._tail_size = 0
        self._compressed_size = 0  # of ``_blocks``
        self._cached: tuple[_Block | None, tuple[bytes, ...]] = None, ()  # the last one read

    def append(self, item: bytes) -> None:
        """Add the item with the number ``last + 1``."""
        size = len(item) + _ITEM_OVERHEAD_BYTES
        self._tail.append(item)
        self._tail_size += size
        self.size += size
        self.last += 1
        if self._tail_size >= BLOCK_BYTES:
            data = zlib.compress(packer.pack(self._tail), 1)
            self._blocks.append(_Block(self._tail_first, self.last, self._tail_size, data))
            self._compressed_size += len(data)
            self._tail, self._tail_size = [], 0

    @property
    def stored_size(self) -> int:
        """The bytes of the items that are held, after compression."""
        return self._compressed_size + self._tail_size

    @property
    def _tail_first(self) -> int:
        return self.last - len(self._tail) + 1

    def __contains__(self, number: int) -> bool:
        return self.first <= number <= self.last

    def __getitem__(self, number: int) -> bytes:
        if number not in self:
            raise IndexError(number)
        if number >= self._tail_first:
            return self._tail[number - self._tail_first]
        block, items = self._cached
        if block is None or not block.first <= number <= block.last:
            block = self._blocks[bisect_right(self._blocks, number, key=attrgetter("first")) - 1]
            items = unpackb(zlib.decompress(block.data), use_list=False)
            self._cached = block, items
        return items[number - block.first]

    def size_of(self, numbers: range) -> int:
        """Return what these held items add to ``size``. It decompresses at most two blocks."""
        whole = [each for each in self._blocks if each.first in numbers and each.last in numbers]
        rest: Iterable[int] = numbers
        if whole:
            rest = chain(
                range(numbers.start, whole[0].first), range(whole[-1].last + 1, numbers.stop)
            )
        rest_size = sum(len(self[number]) + _ITEM_OVERHEAD_BYTES for number in rest)
        return rest_size + sum(each.size for each in whole)

    def drop_block(self, through: int) -> bool:
        """Drop the oldest block if it has no item after ``through``. Return whether it did."""
        if not self._blocks or self._blocks[0].last > through:
            return False
        block = self._blocks.pop(0)
        self.first, self.size = block.last + 1, self.size - block.size
        self._compressed_size -= len(block.data)
        return True

    def records(self) -> list[tuple[Any, ...]]:
        """Return the list as snapshot records. The first one says how many follow."""
        header = (self.first, len(self._blocks))
        return [header, *map(tuple, self._blocks), (packer.pack(self._tail),)]

    @classmethod
    def from_records(cls, records: Iterator[tuple[Any, ...]]) -> BlockList:
        """Rebuild a list from the output of ``records``, consuming only those records."""
        items = cls()
        items.first, block_count = next(records)
        items._blocks = [_Block(*next(records)) for _ in range(block_count)]
        items.last = items._blocks[-1].last if block_count else items.first - 1
        items.size = sum(block.size for block in items._blocks)
        items._compressed_size = sum(len(block.data) for block in items._blocks)
        for item in unpackb(next(records)[0]):
            items.append(item)
        return items
