"""The decoded entries of a configuration store that no node runs, as a replay has one.

A replay looks at the state after every command, so a look must not decode the whole store.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from statemachines.edge_config.json_client import plain
from statemachines.edge_config.machine import EdgeConfig
from statemachines.edge_config.mvcc import CONTENT_TYPE, VALUE, MvccStore


class DecodedEntries:
    """A view of a store's current keys and values."""

    def __init__(self, machine: EdgeConfig) -> None:
        self._machine = machine
        self._entries: dict[str, Any] = {}
        self._store: MvccStore | None = None  # which store and revision ``_entries`` shows
        self._revision = 0

    def read_stored(self, key: str) -> tuple[bytes, str] | None:
        """Return the bytes and the content type of one key, or None if it is absent."""
        version = self._machine._store.live_version(key)
        if version is None or (value := version[VALUE]) is None:
            return None
        return value, version[CONTENT_TYPE]

    def read_all(self) -> dict[str, Any]:
        """Return all entries. The next call updates this dictionary with the changed keys."""
        store = self._machine._store
        keys: Iterable[str]
        if store is self._store and store.oldest <= self._revision:
            revisions = range(self._revision + 1, store.revision + 1)
            keys = (key for each in revisions for key in store.changed_keys(each))
        else:
            self._entries, keys = {}, store.latest
        for key in keys:
            if stored := self.read_stored(key):
                self._entries[key] = plain(*stored)
            else:
                self._entries.pop(key, None)
        self._store, self._revision = store, store.revision
        return self._entries
