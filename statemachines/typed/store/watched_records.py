"""The detection of changes in place to the records of a command that reads an index.

Nothing reports such a change, so each lookup compares the indexed fields of the records in use with
those that it saw last. That takes time for each of them. Skipping the records that the command no
longer refers to would need reference counts, on which a replicated result must not depend. Frozen
fields are compared too: code can force them, or keep a list in a ``tuple`` field until it ends.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import compress
from operator import is_not
from typing import Any

from statemachines.typed.indexes.index_spec import Attribute, IndexSpec
from statemachines.typed.store.table import Table


class WatchedRecords:
    """The mutable records of one table that the running command may change, for one index."""

    def __init__(self, spec: IndexSpec, table: Table) -> None:
        self._table = table
        # Each attribute has the values of these records, with the keys in the same order.
        self._records: dict[Any, Any] = {}
        self._values: dict[Attribute, dict[Any, Any]] = {each: {} for each in spec.attributes}

    def find_changed(self) -> Iterator[Any]:
        """Yield the keys of the records that differ. ``forget`` deleted and replaced ones first."""
        for attribute, seen in self._values.items():
            differs = _items_differ if attribute.is_many else is_not
            current = map(attribute.read, self._records.values())
            yield from compress(self._records, map(differs, current, seen.values()))

    def forget(self, keys: Iterable[Any]) -> None:
        """Stop watching some records."""
        for key in keys:
            for each in (self._records, *self._values.values()):
                each.pop(key, None)

    def remember(self, keys: Iterable[Any]) -> None:
        """Note the current values of some loaded records, unless they were deleted."""
        for key in filter(self._table.__contains__, keys):
            self._records[key] = record = dict.get(self._table, key)  # ``table[key]`` would log it
            for attribute, seen in self._values.items():
                seen[key] = attribute.read(record)


def _items_differ(new: list[Any], old: list[Any]) -> bool:
    return len(new) != len(old) or any(map(is_not, new, old))
