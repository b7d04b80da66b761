"""The encoding of gRPC: length-prefixed messages, compression, timeouts and status trailers."""

from __future__ import annotations

import math
import re
import struct
import zlib
from typing import Any
from urllib.parse import quote

from google.protobuf.message import DecodeError

from paxos.gateway.wire.rpc import Message, RpcError, StatusCode

_LENGTH_PREFIX = struct.Struct(">BI")
_TIMEOUT_PATTERN = re.compile(r"([0-9]{1,8})([HMSmun])")
_SECONDS_PER_UNIT = {"H": 3600.0, "M": 60.0, "S": 1.0, "m": 1e-3, "u": 1e-6, "n": 1e-9}
_SAFE_CHARS = bytes(range(0x20, 0x7F)).replace(b"%", b"")
_AUTO_DETECT_WBITS = 32 + zlib.MAX_WBITS

STATUS_CHARACTERS_MAX = 600
"""Clients drop trailers above 8 KiB, and an escaped character takes up to 12 bytes."""


class MessageSplitter:
    """Splits the body of a gRPC request into the encodings of its messages.

    Args:
        size_max: The maximum size of a message, both before and after decompression.
        encoding: The request's `grpc-encoding` header.
    """

    __slots__ = ("_encoding", "_size_max", "buffer")

    def __init__(self, size_max: int, encoding: str = "") -> None:
        self._size_max = size_max
        self._encoding = encoding
        self.buffer = bytearray()
        """Received bytes that are not yet split off. The caller appends to it."""

    def take(self) -> bytes | None:
        """Remove and return the next message, or return None if it is incomplete.

        Raises:
            RpcError: The message is too large, or cannot be decompressed.
        """
        buffer = self.buffer
        if len(buffer) < _LENGTH_PREFIX.size:
            return None
        compressed, size = _LENGTH_PREFIX.unpack_from(buffer)
        if size > self._size_max:
            raise message_too_large_error(size, self._size_max)
        end = _LENGTH_PREFIX.size + size
        if len(buffer) < end:
            return None
        data = bytes(buffer[_LENGTH_PREFIX.size : end])
        del buffer[:end]
        return self._decompress(compressed, data) if compressed else data

    def _decompress(self, compression_flag: int, data: bytes) -> bytes:
        if compression_flag != 1 or self._encoding in ("", "identity"):
            raise RpcError(
                StatusCode.INTERNAL,
                f"grpc: compression flag {compression_flag} without grpc-encoding",
            )
        if self._encoding not in ("gzip", "deflate"):
            text = f"grpc: unsupported grpc-encoding {self._encoding!r}: use gzip or deflate"
            raise RpcError(StatusCode.UNIMPLEMENTED, text)
        inflater = zlib.decompressobj(_AUTO_DETECT_WBITS)
        try:
            decompressed = inflater.decompress(data, self._size_max + 1)
        except zlib.error as error:
            raise RpcError(
                StatusCode.INTERNAL, f"grpc: cannot decompress the message: {error}"
            ) from None
        if len(decompressed) > self._size_max:
            text = f"grpc: received message after decompression larger than max {self._size_max}"
            raise RpcError(StatusCode.RESOURCE_EXHAUSTED, text)
        if not inflater.eof or inflater.unused_data:
            raise RpcError(StatusCode.INTERNAL, "grpc: the compressed message has the wrong length")
        return decompressed


def message_too_large_error(size: int, size_max: int) -> RpcError:
    """Return the error for an oversized request, with the text that etcd's clients know."""
    text = f"grpc: received message larger than max ({size} vs. {size_max})"
    return RpcError(StatusCode.RESOURCE_EXHAUSTED, text)


def decode(kind: Any, data: bytes) -> Message:
    """Parse a message of the class `kind`, or raise `RpcError`."""
    try:
        return kind.FromString(data)
    except DecodeError, UnicodeDecodeError:
        text = f"grpc: the request is not a valid {kind.DESCRIPTOR.name}, or is nested too deeply"
        raise RpcError(StatusCode.INTERNAL, text) from None


def encode(message: Message) -> bytes:
    """Return a message with its length prefix."""
    data: bytes = message.SerializeToString()
    return _LENGTH_PREFIX.pack(0, len(data)) + data


def parse_timeout(header: str | None) -> float:
    """Return a `grpc-timeout` header in seconds (infinite if absent), or raise `RpcError`."""
    if header is None:
        return math.inf
    match = _TIMEOUT_PATTERN.fullmatch(header)
    if match is None:
        text = f"malformed grpc-timeout {header!r}: expected up to 8 digits and a unit, such as 5S"
        raise RpcError(StatusCode.INVALID_ARGUMENT, text)
    return int(match[1]) * _SECONDS_PER_UNIT[match[2]]


def trailers(error: RpcError) -> tuple[tuple[bytes, bytes], ...]:
    """Return the trailers of a failed call."""
    # An HTTP/2 header value must not start or end with a space.
    text = error.message[:STATUS_CHARACTERS_MAX].strip(" ")
    escaped = quote(text, _SAFE_CHARS, errors="replace").encode()
    return (b"grpc-status", b"%d" % error.code), (b"grpc-message", escaped)
