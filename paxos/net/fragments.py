"""Fragmentation of large frames between replicas, which shows on any transport that data arrives.

A transport or proxy that delivers only whole frames is silent while a large one is in transit, so
the sender would look dead. Nothing overtakes a fragment, because retransmission and flow control
rely on a connection's order.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence

from paxos.transport import FRAME_BYTES_MAX, FrameInvalid

FRAGMENT_BYTES = 4 * 1024
"""The payload of a fragment. At 100 kbit/s, one arrives within the default election timeout."""

BUFFERING_FRAGMENT_BYTES = 32 * 1024
"""The payload on a ``BufferingChannel``, which needs fragments only behind a proxy."""

_MARKER = b"\xc1"  # no MessagePack value, and so no message, begins with it
_HEADER = struct.Struct("!cQII")  # the marker, the frame's number and size, and the offset


class Fragmenter:
    """Splits the frames that one connection sends, and reassembles those that it receives."""

    def __init__(self, fragment_bytes: int) -> None:
        self._fragment_bytes = fragment_bytes
        self._split_count = 0
        self._partial = bytearray()
        self._partial_frame = (0, 0)  # its number and size

    def split(self, frames: Sequence[bytes]) -> list[bytes]:
        """Return the frames, with the large ones in fragments."""
        out, step = [], self._fragment_bytes
        for frame in frames:
            if len(frame) <= step or len(frame) > FRAME_BYTES_MAX:  # the channel rejects the latter
                out.append(frame)
                continue
            self._split_count += 1
            view = memoryview(frame)
            for offset in range(0, len(frame), step):
                header = _HEADER.pack(_MARKER, self._split_count, len(frame), offset)
                out.append(header + view[offset : offset + step])
        return out

    def reassemble(self, frames: Sequence[bytes]) -> list[bytes]:
        """Return the frames that are complete.

        Raises:
            FrameInvalid: A fragment is malformed, or does not continue the previous one.
        """
        out = []
        for frame in frames:
            if frame[:1] != _MARKER:
                out.append(frame)
            elif self._add(frame):
                out.append(bytes(self._partial))
                self._partial.clear()
        return out

    def _add(self, fragment: bytes) -> bool:
        """Append a fragment, and return whether it completes its frame."""
        if len(fragment) <= _HEADER.size:
            raise FrameInvalid(f"a fragment of {len(fragment)} bytes has no payload")
        _, number, size, offset = _HEADER.unpack_from(fragment)
        end = offset + len(fragment) - _HEADER.size
        if not end <= size <= FRAME_BYTES_MAX:
            raise FrameInvalid(
                f"a fragment ends at byte {end} of {size}; the frame limit is {FRAME_BYTES_MAX}"
            )
        if offset != len(self._partial) or (offset and (number, size) != self._partial_frame):
            raise FrameInvalid(
                f"the fragment at byte {offset} of frame {number} is out of order:"
                " the transport has lost or reordered a frame"
            )
        self._partial_frame = (number, size)
        self._partial += memoryview(fragment)[_HEADER.size :]
        return len(self._partial) == self._partial_frame[1]
