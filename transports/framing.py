"""Frames on a byte stream: msgpack ``bin`` objects, one after the other, and nothing else.

Owns cutting and wrapping. Knows nothing of sockets. It guards one promise: whatever bytes come,
and in whatever pieces, either whole frames come out or ``fault`` says why not; and no more is ever
held than one frame at its limit and one read, however large a length the bytes declare. What a
large frame took is told, and given back once shorter ones follow.

msgpack's own Unpacker does the cutting, in C, with every other type forbidden: a third of the cost
of slicing by a length prefix in Python.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from typing import Any

import msgpack

from paxos.transport import FRAME_BYTES_MAX

READ_BYTES = 256 * 1024
"""What is read from a socket at once, and so the largest piece a cutter is fed."""

HEADER_BYTES_MAX = 5
"""Of a ``bin`` object: one byte for its type, up to four for its length."""

BUFFER_BYTES_FIRST = 16 * 1024
"""What a cutter's buffer holds at first."""

PLAIN_BYTES_MAX = 1024
"""Pieces up to this size are cut by hand for as long as each is whole frames. An unpacker takes
40 KB before its buffer, which a thousand quiet connections need not pay."""

SHORT_BYTES_MAX = 0xFFFF
"""The longest frame whose header has fewer than four bytes of length."""

SPEAKS_TLS = "it speaks TLS, and this port speaks none: its url is not tls:// or wss://"
_TLS_BEGINS = [0x16, 0x03]
_HTTP_BEGINS = (list(b"HTTP"), list(b"GET "))

_BYTES_ONLY = frozenset({bytes})
_HEADERS_SHORT = tuple(bytes((0xC4, length)) for length in range(256))
_HEADER_16 = struct.Struct(">BH")
_HEADER_32 = struct.Struct(">BI")


def wrap(frames: Iterable[bytes], frame_bytes_max: int = FRAME_BYTES_MAX) -> bytes:
    """Return the bytes that carry ``frames``.

    Raises:
        ValueError: One is over the limit.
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
    """Return the short frames that ``piece`` is made of; None if it holds anything else."""
    frames, end = [], 0
    while end < len(piece):
        if piece[end] not in (0xC4, 0xC5):
            return None
        start = end + (2 if piece[end] == 0xC4 else 3)
        end = start + int.from_bytes(piece[end + 1 : start])
        frames.append(piece[start:end])
    return frames if end == len(piece) else None


class FrameCutter:
    """Cuts one direction of one stream into frames.

    Args:
        frame_bytes_max: The largest frame that is taken.
        piece_bytes_max: The largest piece that ``cut`` is given.
    """

    def __init__(
        self, frame_bytes_max: int = FRAME_BYTES_MAX, piece_bytes_max: int = READ_BYTES
    ) -> None:
        self.fault = ""
        """Why the stream makes no sense any more; empty while it does."""
        self.held_bytes = 0
        """What a frame occupies that is not whole yet; a long one keeps it until shorter follow."""
        self.is_amid_frame = False
        """Whether a frame is not whole yet."""
        self._frame_bytes_max = frame_bytes_max
        self._buffer_bytes_max = frame_bytes_max + HEADER_BYTES_MAX + piece_bytes_max
        self._is_plain = frame_bytes_max >= PLAIN_BYTES_MAX
        if not self._is_plain:
            self._begin()

    def _begin(self) -> None:
        """Begin with an empty buffer: a cutter's own never shrinks."""
        self._fed = 0
        self._header = b""  # the last bytes before what is held
        self._unpacker = msgpack.Unpacker(
            # Reserved at once, and grown only by bytes that came; the default would be a megabyte
            # for every idle client.
            read_size=min(BUFFER_BYTES_FIRST, self._buffer_bytes_max),
            max_buffer_size=self._buffer_bytes_max,
            max_bin_len=self._frame_bytes_max,
            max_str_len=0,
            max_array_len=0,
            max_map_len=0,
            max_ext_len=0,
        )

    def cut(self, piece: bytes | bytearray | memoryview) -> list[bytes]:
        """Return the frames that ``piece`` completes, in order.

        Sets ``fault`` when what follows them is no frame; from then on nothing is returned.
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
                # Keeps what came before an error, unlike list(unpacker).
                frames.extend(self._unpacker)
                self.held_bytes = self._fed - self._unpacker.tell()
                self.is_amid_frame = self.held_bytes > 0
            if self.is_amid_frame:
                self._judge_length(piece)
        except msgpack.BufferFull:
            self.fault = f"a frame over the limit of {self._frame_bytes_max} bytes"
        # ValueError and its children for every other limit, UnpackException for the rest.
        except (ValueError, msgpack.UnpackException) as error:
            self.fault = f"not a frame, or one over the limit: {error or type(error).__name__}"
        return frames if set(map(type, frames)) <= _BYTES_ONLY else self._before_stranger(frames)

    def _cut_long(self, frames: list[Any], length: int) -> None:
        """Cut into a buffer that has grown: one by one, to see whether the last frame ends here."""
        end = -1
        for frame in self._unpacker:
            frames.append(frame)
            end = self._unpacker.tell()
        was_amid_frame, self.is_amid_frame = self.is_amid_frame, end != self._fed
        if self.is_amid_frame:
            self.held_bytes = max(self.held_bytes, self._fed - self._unpacker.tell())
        elif not was_amid_frame and length <= SHORT_BYTES_MAX:
            # Not behind each long frame: where one follows another, to grow again costs more than
            # to copy.
            self.held_bytes = 0
            self._begin()

    def _judge_length(self, piece: bytes | bytearray | memoryview) -> None:
        """Refuse a frame that declares to be over the limit long before it is.

        msgpack looks at a length once all is there. What it has read of a frame is the header, and
        where more than a short frame waits that is a long one: the five bytes before what waits.
        """
        waiting = self._fed - self._unpacker.tell()
        start = len(piece) - waiting
        if start >= HEADER_BYTES_MAX:
            self._header = bytes(piece[start - HEADER_BYTES_MAX : start])
        elif start >= 0:
            self._header = b""  # it came in two pieces: the buffer's own bound must do
        if waiting > SHORT_BYTES_MAX and self._header:
            _, length = _HEADER_32.unpack(self._header)
            if length > self._frame_bytes_max:
                limit = self._frame_bytes_max
                self.fault = f"a frame of {length} bytes, over the limit of {limit}"

    def _before_stranger(self, objects: list[object]) -> list[bytes]:
        """Return the frames before the first object that is none."""
        frames: list[bytes] = []
        for each in objects:
            if not isinstance(each, bytes):
                self.fault = f"a {type(each).__name__} where a frame must be"
                if objects[:2] == _TLS_BEGINS:
                    self.fault = SPEAKS_TLS
                elif objects[:4] in _HTTP_BEGINS:
                    self.fault = "it speaks HTTP, as ws:// and wss:// do, and this side does not"
                break
            frames.append(each)
        return frames
