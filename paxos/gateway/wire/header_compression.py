"""Caches around HPACK. The calls of a connection repeat nearly the same headers."""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import Any

import hpack

CACHED_BLOCKS_MAX = 128
"""The number of header blocks in a cache."""

CACHED_BLOCK_BYTES_MAX = 16
"""The longest header block that the decoder caches. gRPC clients send about ten headers."""

_ZERO_TABLE_SIZE_UPDATE = b"\x20"  # a dynamic table size update to 0
_INDEXED_FIELD_BYTES = bytes(range(0x80, 0xFF))


class StatelessEncoder(hpack.Encoder):
    """An encoder without a dynamic table, whose size the client would choose."""

    def __init__(self) -> None:
        super().__init__()
        self._table_size_update = b""

    @property
    def header_table_size(self) -> int:
        """Always 0. When the client sets its limit, the next header block tells it so."""
        return 0

    @header_table_size.setter
    def header_table_size(self, value: int) -> None:
        self._table_size_update = _ZERO_TABLE_SIZE_UPDATE

    def encode(self, headers: Iterable[Any], huffman: bool = True) -> bytes:
        """Return a header block. Huffman coding is not worth its time."""
        update, self._table_size_update = self._table_size_update, b""
        return update + _encode(tuple(headers))


@lru_cache(CACHED_BLOCKS_MAX)
def _encode(headers: tuple[tuple[bytes, bytes], ...]) -> bytes:
    fields = [hpack.NeverIndexedHeaderTuple(*header) for header in headers]
    return hpack.Encoder().encode(fields, huffman=False)


class CachingDecoder(hpack.Decoder):
    """A decoder that caches the blocks that only refer to the table, until the table changes."""

    def __init__(self, max_header_list_size: int) -> None:
        super().__init__(max_header_list_size)
        self._cache: dict[bytes, Iterable[hpack.HeaderTuple]] = {}

    def decode(self, data: bytes, raw: bool = False) -> Iterable[hpack.HeaderTuple]:
        """Return the headers of a block."""
        headers = self._cache.get(data) if raw else None
        if headers is None:
            headers = super().decode(data, raw)
            if data.strip(_INDEXED_FIELD_BYTES) or len(self._cache) >= CACHED_BLOCKS_MAX:
                self._cache.clear()
            elif raw and len(data) <= CACHED_BLOCK_BYTES_MAX:
                self._cache[data] = headers
        return headers
