"""A size-limited buffer of recent command results, used to diagnose divergence.

The buffer covers roughly the log between two snapshots. It is read only when replicas' results
differ.

Running the command again would not do: if it uses a clock or randomness, it gives a third result.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterator, Sequence

BUFFER_BYTES_MAX = 4 * 1024 * 1024
"""The size limit of the buffer of recent results, in bytes.

The buffer has two generations. When the newer one exceeds half this size, it replaces the older
one. If a large batch takes it past this size, both generations are discarded.
"""

_END_OF_SLOT_MARKER = 2**32 - 1
"""Marks the end of one slot's entries in the array of lengths. No stored string is this long."""


class RecentResults:
    """The results of the latest slots.

    Each slot is stored as a list of byte strings, called *pieces*. A piece is either a header or
    the result of one command; see ``result_digest_inputs``.
    """

    def __init__(self) -> None:
        # All pieces concatenated, and the length of each. One separator byte lies between the
        # pieces of a slot.
        self._buffer, self._lengths = bytearray(), array("I")
        self._previous_generation = bytearray(), array("I")

    def add(self, pieces: Sequence[bytes], joined: bytes) -> None:
        """Store one slot's ``result_digest_inputs``, of which the first identifies the slot."""
        size = len(self._buffer) + len(joined)
        if size > BUFFER_BYTES_MAX:
            self._previous_generation = bytearray(), array("I")
            self._buffer, self._lengths = bytearray(), array("I")
            return
        self._lengths += array("I", [*map(len, pieces), _END_OF_SLOT_MARKER])
        self._buffer += joined
        if size > BUFFER_BYTES_MAX // 2:
            self._previous_generation = self._buffer, self._lengths
            self._buffer, self._lengths = bytearray(), array("I")

    def find_by_prefix(self, prefix: bytes) -> list[bytes]:
        """Return the pieces of the slot whose data starts with the bytes ``prefix``, if kept."""
        for joined, lengths in ((self._buffer, self._lengths), self._previous_generation):
            for start, stop, offset in _iter_slot_spans(lengths):
                if joined.startswith(prefix, offset):
                    return _split_buffer(joined, lengths[start:stop], offset)
        return []


def _iter_slot_spans(lengths: array[int]) -> Iterator[tuple[int, int, int]]:
    """Yield each slot's start and end index in ``lengths``, and its offset in the buffer."""
    start = offset = next_offset = 0
    for position, length in enumerate(lengths):
        if length == _END_OF_SLOT_MARKER:
            yield start, position, offset
            start, offset = position + 1, next_offset - 1
            next_offset = offset
        else:
            next_offset += length + 1


def _split_buffer(joined: bytearray, lengths: array[int], offset: int) -> list[bytes]:
    pieces = []
    for length in lengths:
        pieces.append(bytes(joined[offset : offset + length]))
        offset += length + 1
    return pieces
