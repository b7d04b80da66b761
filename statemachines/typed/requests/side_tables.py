"""The replicated state that a typed machine keeps beside the user's: outbox, keys and marks.

They are independent of the state class, so migrations keep them. In a snapshot they follow the
user's state, and only if they were used.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any

from paxos.core.state_machine import UNCOMPARED_PREFIX
from statemachines.common.snapshot_records import (
    SnapshotDamaged,
    UncomparedSplitter,
    encode_chunks,
    encode_uncompared,
    read_records,
)
from statemachines.typed.requests.key_table import KeyTable
from statemachines.typed.requests.marks import MarkTable
from statemachines.typed.requests.outbox import Outbox

_SEPARATOR = b"\0\0\0\0side tables"  # any other chunk starts with its checksum

FEED_CHUNK_PREFIX = UNCOMPARED_PREFIX + b"\0\0\0\0feed"
"""Starts each chunk of a change feed's buffer. They come last, from feature level 13 on."""


class SideTables:
    """An outbox, a key table and a mark table, which are empty or hold the given records."""

    def __init__(self, records: Iterable[tuple[Any, ...]] = ()) -> None:
        self.outbox = Outbox()
        self.keys = KeyTable()
        self.marks = MarkTable()
        for record in records:
            if record[0].startswith("key"):
                self.keys.load(record)
            elif record[0].startswith("mark"):
                self.marks.load(record)
            else:
                self.outbox.load(record)

    def capture(self) -> Iterator[tuple[Any, ...]]:
        """Return the current state as records, which are produced lazily."""
        return chain(self.capture_for_queries(), self.keys.capture())

    def capture_for_queries(self) -> Iterator[tuple[Any, ...]]:
        """Like ``capture``, but without the keys, which may be many."""
        return chain(self.outbox.capture(), self.marks.capture(), self.marks.capture_reasons())

    def append_to(self, chunks: Iterable[bytes]) -> Iterable[bytes]:
        """Return the chunks of the whole snapshot, given those of the user's state."""
        if self.outbox.is_unused and self.keys.is_unused and self.marks.is_unused:
            return chunks
        records = chain(self.outbox.capture(), self.keys.capture(), self.marks.capture())
        # Replicas may word an error differently while new code is rolled out.
        reasons = self.marks.capture_reasons()
        uncompared_chunks = encode_uncompared(reasons) if reasons else ()
        return chain(chunks, [_SEPARATOR], encode_chunks(records), uncompared_chunks)


class SnapshotReader:
    """The parts of a snapshot, which must be read in order.

    Attributes:
        feed_chunks: The chunks of a change feed, once ``side_tables`` has returned.
    """

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self.feed_chunks: list[bytes] = []
        self._chunks = _divert_feed_chunks(chunks, self.feed_chunks)
        # Whether ``state_chunks`` has reached the separator. Without one, the tables are empty.
        self._has_tables = False

    def state_chunks(self) -> Iterator[bytes]:
        """Yield the chunks of the user's state."""
        for chunk in self._chunks:
            if chunk == _SEPARATOR:
                self._has_tables = True
                return
            yield chunk

    def side_tables(self) -> SideTables:
        """Read the rest."""
        try:
            return SideTables(self._table_records() if self._has_tables else ())
        except SnapshotDamaged:
            raise
        except (AttributeError, TypeError, ValueError, LookupError, struct.error) as error:
            raise SnapshotDamaged("the snapshot has records in an unknown format") from error

    def _table_records(self) -> Iterator[tuple[Any, ...]]:
        splitter = UncomparedSplitter(self._chunks)
        yield from read_records(splitter.ordinary_chunks())
        yield from splitter.uncompared_records() or ()


def _divert_feed_chunks(chunks: Iterable[bytes], feed_chunks: list[bytes]) -> Iterator[bytes]:
    for chunk in chunks:
        if chunk.startswith(FEED_CHUNK_PREFIX):
            feed_chunks.append(chunk)
        else:
            yield chunk
