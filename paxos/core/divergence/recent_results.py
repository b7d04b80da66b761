"""A size-limited buffer of recent command results, used to diagnose divergence.

The buffer covers roughly the log between two snapshots. It is read only when replicas' results
differ.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterator, Sequence

KEPT_BYTES_MAX = 4 * 1024 * 1024
"""The buffer keeps the latest results, between half this size and this size.

A larger batch of results is not kept.
"""

_END = 2**32 - 1
"""Terminates the list of piece lengths of one slot. No piece has this length."""


class RecentResults:
    """The results of the latest slots, each slot's as pieces of bytes."""

    def __init__(self) -> None:
        # The concatenated pieces, with a separator byte within each slot, and their lengths.
        self._joined, self._lengths = bytearray(), array("I")
        self._older = bytearray(), array("I")

    def add(self, pieces: Sequence[bytes], joined: bytes) -> None:
        """Store one slot's pieces. The first piece identifies the slot; see ``chain_results``."""
        try:
            self._lengths += array("I", [*map(len, pieces), _END])
        except OverflowError:
            return  # a result of 4 GiB or more is too large to keep anyway
        self._joined += joined
        if len(self._joined) > KEPT_BYTES_MAX // 2:
            fits = len(self._joined) <= KEPT_BYTES_MAX
            self._older = (self._joined, self._lengths) if fits else (bytearray(), array("I"))
            self._joined, self._lengths = bytearray(), array("I")

    def beginning_with(self, first: bytes) -> list[bytes]:
        """Return the pieces of the slot that starts with ``first``, or an empty list."""
        for joined, lengths in ((self._joined, self._lengths), self._older):
            for start, stop, at in _slots(lengths):
                if joined.startswith(first, at):
                    return _cut(joined, lengths[start:stop], at)
        return []


def _slots(lengths: array[int]) -> Iterator[tuple[int, int, int]]:
    """Yield each slot's start and end index in ``lengths``, and the offset of its pieces."""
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
