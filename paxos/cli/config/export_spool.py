"""A temporary file that holds the keys of an export until all of them have been read.

An export cannot print each page as it arrives. A slow reader of its output would outlast the
store's history, a listing may have to change keys that it has read, and a failure would leave a
part of a document in place of the previous export.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager

from paxos.cli.exits import CommandError, Exit
from statemachines.edge_config.client import KeyValue, Put

CACHE_KIB = 16 * 1024
"""An export up to about this size stays in memory, and needs no temporary directory."""


class ExportSpool:
    """An ``ItemTable`` in a temporary SQLite database, whose file has no name."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database
        database.execute(f"PRAGMA cache_size = -{CACHE_KIB}")
        database.execute("PRAGMA journal_mode = OFF")
        database.execute("CREATE TABLE items (key BLOB PRIMARY KEY, content_type TEXT, value BLOB)")

    def __len__(self) -> int:
        count: int = self._database.execute("SELECT count(*) FROM items").fetchone()[0]
        return count

    def __iter__(self) -> Iterator[Put]:
        """Yield the entries in key order. UTF-8 sorts like the code points that it encodes."""
        rows = self._database.execute("SELECT key, value, content_type FROM items ORDER BY key")
        return (Put(key.decode(), value, content_type) for key, value, content_type in rows)

    def update(self, items: Iterable[tuple[str, KeyValue]], /) -> None:
        """Add or replace items."""
        rows = ((key.encode(), item.content_type, item.value) for key, item in items)
        self._database.executemany("REPLACE INTO items VALUES (?, ?, ?)", rows)

    def pop(self, key: str, _default: None, /) -> None:
        """Remove a key, if it is there."""
        self._database.execute("DELETE FROM items WHERE key = ?", [key.encode()])

    def clear(self) -> None:
        """Remove all keys."""
        self._database.execute("DELETE FROM items")


@contextmanager
def open_spool() -> Iterator[ExportSpool]:
    """Create an empty spool.

    Raises:
        CommandError: The temporary file cannot be written.
    """
    try:
        with closing(sqlite3.connect("")) as database:
            yield ExportSpool(database)
    except sqlite3.OperationalError as error:
        raise CommandError(
            Exit.USAGE,
            f"the temporary file of the export cannot be written: {error}",
            "Set TMPDIR to a directory that has room for all exported keys and values.",
        ) from error
