"""The detection of changes in place to the records of a command that reads an index.

Nothing reports such a change, so each lookup compares the indexed fields of the records in use with
those that it saw last. That takes time for each of them. Skipping the records that the command no
longer refers to would need reference counts, on which a replicated result must not depend.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial
from itertools import compress
from operator import is_not
from typing import Any

from paxos.core.config import FEATURE_FROZEN_LOOKUPS
from statemachines.typed.checks.forcing import may_force_fields
from statemachines.typed.codec.serialization import classes_in
from statemachines.typed.indexes.index_spec import Attribute, IndexSpec
from statemachines.typed.store.table import Table
from statemachines.typed.values.access import Access

FROZEN_RECORDS_MAX = 1000
"""From feature level 12 on, frozen fields are compared only up to this many records.

Otherwise a large import would take quadratic time. A command that may get around ``frozen=True``
has no such limit, so it changes no result; see ``forcing``.
"""


class WatchedRecords:
    """The mutable records of one table that the running command may change, for one index."""

    def __init__(self, spec: IndexSpec, table: Table) -> None:
        self._table = table
        self._peek = partial(dict.get, table)  # unlike ``table[key]``, it logs nothing
        # The keys of the records. Each attribute has their values, with the keys in this order.
        self._keys: dict[Any, None] = {}
        self._values: dict[Attribute, dict[Any, Any]] = {each: {} for each in spec.attributes}
        self._is_over_limit = False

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
        if len(self._keys) > FROZEN_RECORDS_MAX and not self._is_over_limit:
            self._is_over_limit = True
            mutable = {each: seen for each, seen in self._values.items() if not each.is_frozen}
            if len(mutable) < len(self._values) and _keeps_frozen_fields(self._table._access):
                self._values = mutable


def _keeps_frozen_fields(call: Access) -> bool:
    command = type(call.arguments[0]) if call.arguments else object
    if call.level < FEATURE_FROZEN_LOOKUPS or not hasattr(command, "apply"):
        return False
    return not may_force_fields([command, *classes_in(command), *call.classes])


def _items_differ(new: list[Any], old: list[Any]) -> bool:
    return len(new) != len(old) or any(map(is_not, new, old))
