"""The replicated state that a typed machine keeps beside the user's: its outbox and its keys.

They are independent of the state class, so migrations keep them. In a snapshot they follow the
user's state, and only if they were used, which needs feature level 9.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any

from statemachines.common.snapshot_records import SnapshotDamaged, encode_chunks, read_records
from statemachines.typed.key_table import KeyTable
from statemachines.typed.outbox import Outbox

_SEPARATOR = b"\0\0\0\0side tables"  # any other chunk starts with its checksum


class SideTables:
    """An outbox and a key table, which are empty or hold the given snapshot records."""

    def __init__(self, records: Iterable[tuple[Any, ...]] = ()) -> None:
        self.outbox, self.keys = Outbox(), KeyTable()
        for record in records:
            (self.keys if record[0].startswith("key") else self.outbox).load(record)

    def capture(self) -> Iterator[tuple[Any, ...]]:
        """Return the current state as snapshot records, which are produced lazily."""
        return chain(self.outbox.capture(), self.keys.capture())

    def append_to(self, chunks: Iterable[bytes]) -> Iterable[bytes]:
        """Return the chunks of the whole snapshot, given those of the user's state."""
        if self.outbox.is_unused and self.keys.is_unused:
            return chunks
        return chain(chunks, [_SEPARATOR], encode_chunks(self.capture()))


class SnapshotReader:
    """The two parts of a snapshot, which must be read in order."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = iter(chunks)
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
            return SideTables(read_records(self._chunks) if self._has_tables else ())
        except SnapshotDamaged:
            raise
        except (AttributeError, TypeError, ValueError, IndexError, struct.error) as error:
            raise SnapshotDamaged("the snapshot has records in an unknown format") from error
