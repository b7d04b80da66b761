"""What a table's ``keys``, ``values`` and ``items`` return. The built-in views would not decode."""

from __future__ import annotations

from collections.abc import ItemsView, Iterator, KeysView, ValuesView
from typing import TYPE_CHECKING, Any

from statemachines.typed.values.reports import short_in_reports

if TYPE_CHECKING:
    from statemachines.typed.store.table import Table


@short_in_reports
class TableKeys(KeysView[Any]):
    """Like ``dict_keys``."""

    _mapping: Table

    def __iter__(self) -> Iterator[Any]:
        return iter(self._mapping)

    def __reversed__(self) -> Iterator[Any]:
        return reversed(self._mapping)

    def __repr__(self) -> str:
        return f"dict_keys({list(self)!r})"


@short_in_reports
class TableValues(ValuesView[Any]):
    """Like ``dict_values``."""

    _mapping: Table

    def __iter__(self) -> Iterator[Any]:
        table = self._mapping
        if table._load is None:
            return table._guard(iter(dict.values(table)))
        return table._scan()

    def __reversed__(self) -> Iterator[Any]:
        return map(self._mapping.__getitem__, reversed(self._mapping))

    def __repr__(self) -> str:
        return f"dict_values({list(self)!r})"


@short_in_reports
class TableItems(ItemsView[Any, Any]):
    """Like ``dict_items``."""

    _mapping: Table

    def __iter__(self) -> Iterator[tuple[Any, Any]]:
        table = self._mapping
        if table._load is None:
            return table._guard(iter(dict.items(table)))
        if table._access.long_reads is not None:
            return zip(table, table._scan(), strict=True)
        return ((key, table[key]) for key in table)

    def __reversed__(self) -> Iterator[tuple[Any, Any]]:
        return ((key, self._mapping[key]) for key in reversed(self._mapping))

    def __contains__(self, item: Any) -> bool:
        is_pair = isinstance(item, tuple) and len(item) == 2
        return is_pair and item[0] in self._mapping and super().__contains__(item)

    def __repr__(self) -> str:
        return f"dict_items({list(self)!r})"
