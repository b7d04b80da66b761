"""What the latest commands gave, so that it can be told should another node's results differ.

It owns those bytes and how long they are kept: a few for each command, and a bounded number in all,
which is about what the log holds between two snapshots. Nothing reads them unless results differ.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterator, Sequence

KEPT_BYTES_MAX = 4 * 1024 * 1024
"""Of results: between a half of it and all of it is kept, the latest. What is more at once is not
kept at all."""

_END = 2**32 - 1
"""Stands behind the lengths of a slot's pieces. No result is so long."""


class RecentResults:
    """The results of the latest slots, each slot's as pieces of bytes."""

    def __init__(self) -> None:
        # All pieces, with a byte between each two of a slot, and how long each is.
        self._joined, self._lengths = bytearray(), array("I")
        self._older = bytearray(), array("I")

    def add(self, pieces: Sequence[bytes], joined: bytes) -> None:
        """Keep a slot's pieces, of which the first tells it from others; see ``chain_results``.

        It costs 1 us, and 0.05 for each command.
        """
        try:
            self._lengths += array("I", [*map(len, pieces), _END])
        except OverflowError:
            return  # a result of 4 GiB, far more than is kept
        self._joined += joined
        if len(self._joined) > KEPT_BYTES_MAX // 2:
            fits = len(self._joined) <= KEPT_BYTES_MAX
            self._older = (self._joined, self._lengths) if fits else (bytearray(), array("I"))
            self._joined, self._lengths = bytearray(), array("I")

    def beginning_with(self, first: bytes) -> list[bytes]:
        """Return the pieces of the slot whose first one begins so; none if they are not kept."""
        for joined, lengths in ((self._joined, self._lengths), self._older):
            for start, stop, at in _slots(lengths):
                if joined.startswith(first, at):
                    return _cut(joined, lengths[start:stop], at)
        return []


def _slots(lengths: array[int]) -> Iterator[tuple[int, int, int]]:
    """Yield where each slot's lengths begin and end, and where its pieces begin."""
    start = at = following = 0
    for position, length in enumerate(lengths):
        if length == _END:
            yield start, position, at
            start, at = position + 1, following - 1
            following = at
        else:
            following += length + 1


def _cut(joined: bytearray, lengths: array[int], at: int) -> list[bytes]:
    pieces = []
    for length in lengths:
        pieces.append(bytes(joined[at : at + length]))
        at += length + 1
    return pieces
