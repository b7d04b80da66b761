"""Encoding of snapshot records as checksummed chunks.

The records are packed with msgpack, followed by their count, and split into chunks. Each chunk
starts with a running CRC-32 of all data up to the end of that chunk. A corrupt, missing, duplicated
or reordered chunk is therefore detected before iteration ends. The records themselves are opaque
here.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any

from msgpack import Packer, Unpacker, UnpackException

from paxos.core.state_machine import UNCOMPARED_PREFIX
from statemachines.common.fields import REQUEST_ARRAY_ITEMS_MAX

CHUNK_BYTES_MAX = 64 * 1024
"""The size of one chunk, including its checksum.

Chunks are small because encoding one blocks the node's event loop.
"""

_CHECKSUM_BYTES = 4

_ARRAY_ITEMS_MAX = 2 * REQUEST_ARRAY_ITEMS_MAX
"""The longest array that can be restored. The limit bounds the allocation for a corrupt length.

It follows from the limit for requests, so it holds however a state machine's own limits are set.
The longest array joins two of a request: the conditions and operations of an edge's pending write.
"""

PORTABLE_ARRAY_ITEMS_MAX = 64
"""The longest array that a peer at 1.0.0 can restore."""


class SnapshotDamaged(ValueError):
    """The chunks are not a valid snapshot. The message says where the corruption was detected."""


def encode_chunks(
    records: Iterable[tuple[Any, ...] | bytes], chunk_bytes_max: int | None = None
) -> Iterator[bytes]:
    """Encode records and yield them as chunks.

    Args:
        records: Tuples of values that msgpack can encode, or their encodings. Keep new arrays, at
            any depth, within ``PORTABLE_ARRAY_ITEMS_MAX`` items, so that a node can be downgraded.
        chunk_bytes_max: The chunk size; ``CHUNK_BYTES_MAX`` if None. Use a smaller size if records
            are slow to produce.
    """
    pack = Packer().pack
    body_size = (chunk_bytes_max or CHUNK_BYTES_MAX) - _CHECKSUM_BYTES
    pending = bytearray()
    checksum = count = 0
    for record in records:
        pending += record if type(record) is bytes else pack(record)
        count += 1
        if len(pending) < body_size:
            continue
        start = 0
        while len(pending) - start >= body_size:
            body = bytes(pending[start : start + body_size])
            start += body_size
            checksum = zlib.crc32(body, checksum)
            yield checksum.to_bytes(_CHECKSUM_BYTES, "big") + body
        del pending[:start]
    # The count marks the end. If it does not fit, it spills over into one more chunk.
    pending += pack(count)
    for start in range(0, len(pending), body_size):
        body = bytes(pending[start : start + body_size])
        checksum = zlib.crc32(body, checksum)
        yield checksum.to_bytes(_CHECKSUM_BYTES, "big") + body


def read_records(chunks: Iterable[bytes]) -> Iterator[tuple[Any, ...]]:
    """Yield the records in the chunks. They are complete only if iteration ends without an error.

    Raises:
        SnapshotDamaged: A chunk is corrupt, missing, duplicated or out of order.
    """
    unpacker = Unpacker(
        use_list=False, max_buffer_size=0, max_array_len=_ARRAY_ITEMS_MAX, max_map_len=0
    )
    checksum = count = chunk_number = 0
    has_ended = False
    for chunk_number, chunk in enumerate(chunks, 1):
        body = chunk[_CHECKSUM_BYTES:]
        checksum = zlib.crc32(body, checksum)
        if has_ended or not body or chunk[:_CHECKSUM_BYTES] != checksum.to_bytes(4, "big"):
            raise SnapshotDamaged(f"snapshot chunk {chunk_number} is corrupt or out of order")
        for record in _unpack_chunk(unpacker, body, chunk_number):
            if type(record) is tuple and not has_ended:
                count += 1
                yield record
            elif type(record) is int and record == count and not has_ended:
                has_ended = True
            else:
                raise SnapshotDamaged(
                    f"snapshot chunk {chunk_number} holds no record after {count}"
                )
    if not has_ended:
        raise SnapshotDamaged(f"the snapshot ends early, after chunk {chunk_number}")


def encode_uncompared(records: Iterable[tuple[Any, ...]]) -> Iterator[bytes]:
    """Encode records as chunks that digests leave out. They must be the last of a snapshot."""
    return (UNCOMPARED_PREFIX + chunk for chunk in encode_chunks(records))


class UncomparedSplitter:
    """The ordinary chunks of a snapshot and the uncompared ones, which must be read in order."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = iter(chunks)
        self._first_uncompared: bytes | None = None

    def ordinary_chunks(self) -> Iterator[bytes]:
        """Yield the chunks before the first uncompared one."""
        for chunk in self._chunks:
            if chunk.startswith(UNCOMPARED_PREFIX):
                self._first_uncompared = chunk
                return
            yield chunk

    def uncompared_records(self) -> Iterator[tuple[Any, ...]] | None:
        """Return the records of ``encode_uncompared``, or None if the snapshot has none."""
        if self._first_uncompared is None:
            return None
        chunks = chain([self._first_uncompared], self._chunks)
        return read_records(chunk.removeprefix(UNCOMPARED_PREFIX) for chunk in chunks)


def _unpack_chunk(unpacker: Unpacker, body: bytes, chunk_number: int) -> list[Any]:
    try:
        unpacker.feed(body)
        return list(unpacker)
    except (UnpackException, ValueError, TypeError, OverflowError, RecursionError) as error:
        raise SnapshotDamaged(f"snapshot chunk {chunk_number} holds no records") from error
