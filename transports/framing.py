"""Framing for byte streams: each frame is one msgpack ``bin`` object.

The stream is passed to ``FrameCutter`` in *pieces* of any size, such as the data of one socket
read. For any input, the cutter either returns complete frames or sets ``fault``. It buffers at most
one maximum-size frame plus one read, whatever length a header declares. A large frame enlarges the
buffer. The cutter reports that memory in ``held_bytes``, and frees it once shorter frames follow.

The parsing is done by msgpack's ``Unpacker`` with all other types disabled, because its C code is
faster than slicing by a length prefix in Python.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from typing import Any

import msgpack

from paxos.transport import FRAME_BYTES_MAX

READ_BYTES = 256 * 1024
"""The size of one socket read, and thus of the largest piece passed to ``FrameCutter.cut``."""

HEADER_BYTES_MAX = 5
"""Maximum size of a ``bin`` header: one type byte and up to four length bytes."""

BUFFER_BYTES_FIRST = 16 * 1024
"""The initial size of a ``FrameCutter`` buffer."""

PLAIN_BYTES_MAX = 1024
"""The maximum size of a piece of input that is parsed in Python, without an ``Unpacker``.

A connection switches to an ``Unpacker`` at the first piece that is larger, or that contains
anything but whole frames. Quiet connections thus avoid its fixed memory cost, about 40 KB.
"""

SHORT_BYTES_MAX = 0xFFFF
"""The largest frame whose length fits in a two-byte header field."""

SPEAKS_TLS = "TLS connection to a plaintext port: its URL is not tls:// or wss://"
_TLS_BEGINS = [0x16, 0x03]
_HTTP_BEGINS = (list(b"HTTP"), list(b"GET "))

_BYTES_ONLY = frozenset({bytes})
_HEADERS_SHORT = tuple(bytes((0xC4, length)) for length in range(256))
_HEADER_16 = struct.Struct(">BH")
_HEADER_32 = struct.Struct(">BI")


def wrap(frames: Iterable[bytes], frame_bytes_max: int = FRAME_BYTES_MAX) -> bytes:
    """Encode ``frames`` as a byte stream.

    Raises:
        ValueError: A frame exceeds the limit.
    """
    parts: list[bytes] = []
    for frame in frames:
        length = len(frame)
        if length > frame_bytes_max:
            raise ValueError(f"a frame of {length} bytes; the limit is {frame_bytes_max}")
        if length < 256:
            parts.append(_HEADERS_SHORT[length])
        elif length < 65536:
            parts.append(_HEADER_16.pack(0xC5, length))
        else:
            parts.append(_HEADER_32.pack(0xC6, length))
        parts.append(frame)
    return b"".join(parts)


def _whole_frames(piece: bytes) -> list[bytes] | None:
    """Split ``piece`` into complete short frames. Return None if it contains anything else."""
    frames, end = [], 0
    while end < len(piece):
        if piece[end] not in (0xC4, 0xC5):
            return None
        start = end + (2 if piece[end] == 0xC4 else 3)
        end = start + int.from_bytes(piece[end + 1 : start])
        frames.append(piece[start:end])
    return frames if end == len(piece) else None


class FrameCutter:
    """Splits an incoming byte stream into frames.

    Args:
        frame_bytes_max: The maximum frame size.
        piece_bytes_max: The maximum size of a piece passed to ``cut``.
    """

    def __init__(
        self, frame_bytes_max: int = FRAME_BYTES_MAX, piece_bytes_max: int = READ_BYTES
    ) -> None:
        self.fault = ""
        """Why the stream is invalid, or empty while it is valid."""
        self.held_bytes = 0
        """Bytes buffered for a partial frame.

        After a large frame, the value stays high until a short frame follows and the buffer is
        freed.
        """
        self.is_amid_frame = False
        """Whether a frame is partially received."""
        self._frame_bytes_max = frame_bytes_max
        self._buffer_bytes_max = frame_bytes_max + HEADER_BYTES_MAX + piece_bytes_max
        self._is_plain = frame_bytes_max >= PLAIN_BYTES_MAX
        if not self._is_plain:
            self._begin()

    def _begin(self) -> None:
        """Start with a new ``Unpacker``, because an existing one never shrinks its buffer."""
        self._fed = 0
        self._header = b""  # the bytes just before the buffered payload
        self._unpacker = msgpack.Unpacker(
            # This many bytes are allocated up front, and the buffer grows only as data arrives. The
            # default would cost a megabyte per idle client.
            read_size=min(BUFFER_BYTES_FIRST, self._buffer_bytes_max),
            max_buffer_size=self._buffer_bytes_max,
            max_bin_len=self._frame_bytes_max,
            max_str_len=0,
            max_array_len=0,
            max_map_len=0,
            max_ext_len=0,
        )

    def cut(self, piece: bytes | bytearray | memoryview) -> list[bytes]:
        """Feed ``piece``, and return the frames that it completes, in order.

        If invalid data follows those frames, ``fault`` is set and later calls return nothing.
        """
        if self._is_plain:
            whole = _whole_frames(bytes(piece)) if len(piece) <= PLAIN_BYTES_MAX else None
            if whole is not None:
                return whole
            self._is_plain = False
            self._begin()
        frames: list[Any] = []
        if self.fault:
            return frames
        self._fed += len(piece)
        try:
            self._unpacker.feed(piece)
            if self.held_bytes > SHORT_BYTES_MAX:
                self._cut_long(frames, len(piece))
            else:
                # Unlike list(unpacker), this keeps the frames before an error.
                frames.extend(self._unpacker)
                self.held_bytes = self._fed - self._unpacker.tell()
                self.is_amid_frame = self.held_bytes > 0
            if self.is_amid_frame:
                self._check_length(piece)
        except msgpack.BufferFull:
            self.fault = f"a frame over the limit of {self._frame_bytes_max} bytes"
        # Other limits raise ValueError or a subclass; all other errors raise UnpackException.
        except (ValueError, msgpack.UnpackException) as error:
            self.fault = f"not a frame, or one over the limit: {error or type(error).__name__}"
        return (
            frames if set(map(type, frames)) <= _BYTES_ONLY else self._frames_before_invalid(frames)
        )

    def _cut_long(self, frames: list[Any], length: int) -> None:
        """Parse an enlarged buffer frame by frame, to see whether it ends on a frame boundary."""
        end = -1
        for frame in self._unpacker:
            frames.append(frame)
            end = self._unpacker.tell()
        was_amid_frame, self.is_amid_frame = self.is_amid_frame, end != self._fed
        if self.is_amid_frame:
            self.held_bytes = max(self.held_bytes, self._fed - self._unpacker.tell())
        elif not was_amid_frame and length <= SHORT_BYTES_MAX:
            # Shrink only after a short frame: regrowing for consecutive large frames is costly.
            self.held_bytes = 0
            self._begin()

    def _check_length(self, piece: bytes | bytearray | memoryview) -> None:
        """Reject a frame early if its header declares a length over the limit.

        msgpack checks the length only after the whole frame has arrived, and has already consumed
        the header when this method runs. If more than ``SHORT_BYTES_MAX`` bytes are buffered, the
        frame must have a five-byte header, which immediately precedes the buffered bytes.
        """
        waiting = self._fed - self._unpacker.tell()
        start = len(piece) - waiting
        if start >= HEADER_BYTES_MAX:
            self._header = bytes(piece[start - HEADER_BYTES_MAX : start])
        elif start >= 0:
            self._header = b""  # the header was split, so rely on the buffer's size limit
        if waiting > SHORT_BYTES_MAX and self._header:
            _, length = _HEADER_32.unpack(self._header)
            if length > self._frame_bytes_max:
                limit = self._frame_bytes_max
                self.fault = f"a frame of {length} bytes, over the limit of {limit}"

    def _frames_before_invalid(self, objects: list[object]) -> list[bytes]:
        """Return the frames before the first object that is not a frame, and set ``fault``."""
        frames: list[bytes] = []
        for each in objects:
            if not isinstance(each, bytes):
                self.fault = f"expected a frame, got {type(each).__name__}"
                if objects[:2] == _TLS_BEGINS:
                    self.fault = SPEAKS_TLS
                elif objects[:4] in _HTTP_BEGINS:
                    self.fault = "peer uses HTTP (ws:// or wss://), but this side does not"
                break
            frames.append(each)
        return frames
