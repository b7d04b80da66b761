"""A size-limited buffer of recent command results, used to diagnose divergence.

The buffer covers roughly the log between two snapshots. It is read only when replicas' results
differ.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterator, Sequence

KEPT_BYTES_MAX = 4 * 1024 * 1024
"""The size limit of the buffer of recent results, in bytes.

The buffer has two generations. When the newer one exceeds half this size, it replaces the older
one. If a large batch takes it past this size, both generations are discarded.
"""

_END = 2**32 - 1
"""Marks the end of one slot's entries in the array of lengths. No stored string is this long."""


class RecentResults:
    """The results of the latest slots.

    Each slot is stored as a list of byte strings, called *pieces*. A piece is either a header or
    the result of one command; see ``result_pieces``.
    """

    def __init__(self) -> None:
        # All pieces concatenated, and the length of each. One separator byte lies between the
        # pieces of a slot.
        self._joined, self._lengths = bytearray(), array("I")
        self._older = bytearray(), array("I")

    def add(self, pieces: Sequence[bytes], joined: bytes) -> None:
        """Store one slot's pieces. The first piece identifies the slot; see ``result_pieces``."""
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
        """Return the pieces of the slot whose data starts with the bytes ``first``, if kept."""
        for joined, lengths in ((self._joined, self._lengths), self._older):
            for start, stop, at in _slots(lengths):
                if joined.startswith(first, at):
                    return _cut(joined, lengths[start:stop], at)
        return []


def _slots(lengths: array[int]) -> Iterator[tuple[int, int, int]]:
    """Yield each slot's start and end index in ``lengths``, and its offset in the buffer."""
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
