"""The recorder of the rows that commits change, for a change feed."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from statemachines.typed.codec.stored_keys import pack_stored_key
from statemachines.typed.store.cells import Cell, Change, DictCell
from statemachines.typed.store.effects import EXACT_TYPES, find_removed_keys, is_unchanged

type Row = tuple[str, Any] | tuple[str, Any, Any]
"""A field's wire name, the plain data of a key, and the stored value unless it was deleted."""


class Recorder:
    """Collects the changes of some cells. A store calls it after validating, and before storing.

    It never raises. A command that failed here would fail on this replica alone.

    Attributes:
        names: The wire name of each recorded cell.
        commits: The rows of each command or timer. The feed adds switches, and empties the list.
        error: Why ``commits`` is incomplete, or None.
    """

    def __init__(self) -> None:
        self.names: dict[Cell, str] = {}
        self.commits: list[Any] = []
        self.error: str | None = None
        self._rows: list[Row] = []  # of the commit in progress

    def add_assignments(self, cells: Mapping[str, Cell], changes: Mapping[str, Change]) -> None:
        """Record the fields that a commit replaces as a whole. ``end_commit`` must follow."""
        try:
            for attribute, (_, new, _) in changes.items():
                cell = cells[attribute]
                if cell not in self.names:
                    continue
                if isinstance(cell, DictCell):
                    self._add_items(cell, new, find_removed_keys(cell.stored, new))
                elif not is_unchanged(cell.stored, new):
                    self._rows.append((self.names[cell], None, new))
        except Exception as error:  # noqa: BLE001 - the feed reports it, and drops its buffer
            self.error = type(error).__name__

    def end_commit(self, tables: Sequence[tuple[DictCell, tuple[dict[Any, Any], int]]]) -> None:
        """Record the dictionaries that a commit changes item by item, and finish the commit."""
        try:
            for cell, (items, _) in tables:
                if cell in self.names:
                    self._add_items(cell, items, cell.table._removed)
            if self._rows:
                self.commits.append(self._rows)
                self._rows = []
        except Exception as error:  # noqa: BLE001 - the feed reports it, and drops its buffer
            self.error = type(error).__name__

    def _add_items(self, cell: DictCell, new: Mapping[Any, Any], removed: Collection[Any]) -> None:
        name, old, rows = self.names[cell], cell.stored, self._rows
        # This runs for every command, so the common cases take no call.
        own_forms = () if cell.field.key_form.load else EXACT_TYPES
        for key in removed:
            if key not in new:
                rows.append((name, key if type(key) in own_forms else plain_key(cell, key)))
        for key, value in new.items():
            # A key that was deleted and added again has moved, so a copy in progress may miss it.
            if key in old and key not in removed:
                before = old[key]
                if before == value and is_unchanged(before, value):
                    continue
            rows.append((name, key if type(key) in own_forms else plain_key(cell, key), value))

    def clear(self) -> None:
        """Discard everything that was recorded."""
        self.commits, self._rows, self.error = [], [], None


def plain_key(cell: DictCell, key: Any) -> Any:
    """Return the plain data of the key that a dictionary has, or is about to get, for ``key``."""
    form = cell.field.key_form
    if type(key) in EXACT_TYPES and form.load is None:
        return key
    return pack_stored_key(form.pack_key, cell.stored, key)
