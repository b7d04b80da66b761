"""The detection of changes in place to the records of a command that reads an index.

Nothing reports such a change, so each lookup compares the indexed fields of the records in use with
those that it saw last. To keep that from growing with every record of an import, a record is no
longer watched once only its table refers to it. The command can then change it only by asking the
table for it again, and the table logs that.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial
from itertools import compress
from operator import is_not
from sys import getrefcount
from typing import Any
from weakref import getweakrefcount

from paxos.core.config import FEATURE_RECORD_LOOKUPS
from statemachines.typed.index_spec import Attribute, IndexSpec
from statemachines.typed.long_reads import (
    UNUSED_REFERENCE_COUNT,
    find_children,
    has_used_attributes,
    has_used_part,
)
from statemachines.typed.table import Table

WATCHED_RECORDS_MIN = 32
"""Fewer records are compared faster than their references are counted."""


class WatchedRecords:
    """The mutable records of one table that the running command may change, for one index."""

    def __init__(self, spec: IndexSpec, table: Table) -> None:
        self._table = table
        self._peek = partial(dict.get, table)  # unlike ``table[key]``, it logs nothing
        # The keys of the records. Each attribute has their values, with the keys in this order.
        self._keys: dict[Any, None] = {}
        self._values: dict[Attribute, dict[Any, Any]] = {each: {} for each in spec.attributes}
        # Whether the index reads inside a record's parts, which the command may hold too.
        self._reads_parts = any(len(a.fields) != 1 or a.is_many for a in spec.attributes)
        # Compiled code can take a record from the table unnoticed, which release 0.9.0 would see.
        self._may_release = (
            table._access.level >= FEATURE_RECORD_LOOKUPS and not spec.decoding_runs_user_code
        )
        self._release_at = WATCHED_RECORDS_MIN

    def find_changed(self) -> Iterator[Any]:
        """Yield the keys of the records with other values. ``forget`` deleted ones first."""
        for attribute, seen in self._values.items():
            differs = _items_differ if attribute.is_many else is_not
            current = map(attribute.read, map(self._peek, self._keys))
            yield from compress(self._keys, map(differs, current, seen.values()))

    def forget(self, keys: Iterable[Any]) -> None:
        """Stop watching some records."""
        for key in keys:
            for each in (self._keys, *self._values.values()):
                each.pop(key, None)

    def remember(self, keys: Iterable[Any]) -> None:
        """Note the current values of some loaded records, unless they were deleted."""
        for key in filter(self._table.__contains__, keys):
            self._keys[key] = None
            for attribute, seen in self._values.items():
                seen[key] = attribute.read(self._peek(key))
        if self._may_release and len(self._keys) >= self._release_at:
            unused = list(filter(self._is_unused, self._keys))
            self.forget(unused)
            self._table._unwatched.update(dict.fromkeys(unused, True))
            # If the command holds on to its records, count each only a constant number of times.
            self._release_at = max(WATCHED_RECORDS_MIN, 2 * len(self._keys))

    def _is_unused(self, key: Any) -> bool:
        (count,) = map(getrefcount, map(self._peek, [key]))
        values = [self._peek(key)]
        if count != UNUSED_REFERENCE_COUNT or getweakrefcount(values[0]):
            return False
        if not self._reads_parts:
            return not has_used_attributes(values)
        try:
            return not (has_used_part(values) or _has_weakly_used_part(values))
        except AttributeError:  # the command has deleted a field, and may still assign it
            return False


def _has_weakly_used_part(values: list[Any]) -> bool:
    while values := find_children(values):
        if any(map(getweakrefcount, values)):
            return True
    return False


def _items_differ(new: list[Any], old: list[Any]) -> bool:
    return len(new) != len(old) or any(map(is_not, new, old))
