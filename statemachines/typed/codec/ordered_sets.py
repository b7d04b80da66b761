"""The sets that a command gets from the state and from its request, which iterate in sorted order.

The order of a built-in set follows its hashes and its history, which differ between replicas. That
of these subclasses depends only on their items, so it is part of the replicated behavior, and can
change only with a feature level. What their operators and methods return is ordered too.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag
from heapq import heappop, heappush
from typing import Any
from uuid import UUID

from statemachines.typed.codec.text_values import as_plain
from statemachines.typed.values.access import sees_old_lookups
from statemachines.typed.values.caching import cache_by_class
from statemachines.typed.values.dates import Real, real_class
from statemachines.typed.values.names import declared_fields, is_ordered, is_record, wire_name
from statemachines.typed.values.reports import short_in_reports
from statemachines.typed.values.sort_keys import sort_key
from statemachines.typed.values.switches import old_values

_SELF_ORDERING_TYPES = (str, int, bytes, UUID, Real.DATE, timedelta)

_DERIVING_METHODS = (
    "__and__",
    "__or__",
    "__sub__",
    "__xor__",
    "__rand__",
    "__ror__",
    "__rsub__",
    "__rxor__",
    "copy",
    "difference",
    "intersection",
    "symmetric_difference",
    "union",
)
_ADDING_METHODS = ("__init__", "__ior__", "__ixor__", "symmetric_difference_update", "update")


def _order_key(item: Any) -> tuple[Any, ...]:
    """Return a key that orders any two items, by nothing that a compatible edit could change."""
    kind: Any = type(item)
    if kind in _SELF_ORDERING_TYPES:
        return kind.__name__, item
    if isinstance(item, Flag):
        return "enum", sorted(str(each.name) for each in item), wire_name(kind)
    if isinstance(item, Enum):  # members can be reordered and renumbered
        return "enum", [item.name], wire_name(kind)
    if isinstance(item, int | float | Decimal):
        if item != item:
            return "nan", repr(item)
        return "Decimal" if isinstance(item, Decimal) else "int", item
    if isinstance(item, datetime):
        offset = item.utcoffset()
        elapsed = item.replace(tzinfo=None) - item.min - (offset or timedelta())  # cannot overflow
        return "datetime", offset is None, elapsed, item.isoformat(), str(item.tzinfo)
    if real_class(kind) is Real.DATE:
        return "date", item
    if isinstance(item, time):
        return "time", item.isoformat()
    if isinstance(item, tuple):
        return "tuple", [*map(_order_key, item)]
    if isinstance(item, frozenset):
        return "frozenset", sorted(map(_order_key, frozenset.__iter__(item)))
    if is_record(kind):
        fields = [(wire, _order_key(getattr(item, name))) for wire, name in _sorted_fields(kind)]
        if _is_ordered(kind) and not sees_old_lookups():
            return "record in order", sort_key(item), fields
        return "record", fields, wire_name(kind)
    if (plain := as_plain(item)) is not item:  # the ``repr`` of every secret is the same
        return "text", repr(getattr(plain, "content", plain)), kind.__name__
    return "other", repr(item)  # None, or something that a command has added and cannot store


_is_ordered = cache_by_class(is_ordered)


@cache_by_class
def _sorted_fields(cls: type) -> list[tuple[str, str]]:
    return sorted((each.wire_name, each.name) for each in declared_fields(cls))


def _sort(items: Iterator[Any]) -> list[Any]:
    result = list(items)
    kinds = dict.fromkeys(map(type, result))
    is_uniform = len(kinds) == 1 and type(result[0]) in _SELF_ORDERING_TYPES
    result.sort(key=None if is_uniform else _order_key)
    return result


@short_in_reports
class OrderedFrozenSet(frozenset[Any]):
    """A ``frozenset`` that iterates in sorted order."""

    __slots__ = ()

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return frozenset

    def __iter__(self) -> Iterator[Any]:
        return iter(_sort(frozenset.__iter__(self)))

    def __repr__(self) -> str:
        return f"frozenset({{{repr([*self])[1:-1]}}})" if self else "frozenset()"

    def __reduce_ex__(self, protocol: Any) -> Any:
        return _restore, (frozenset, [*self])


@short_in_reports
class OrderedSet(set[Any]):
    """A ``set`` that iterates in sorted order, and whose ``pop`` returns the first item."""

    __slots__ = ("_heap",)

    _heap: list[tuple[Any, Any]] | None
    """From the first ``pop`` on: every item with its key, and some that were removed since."""

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return set

    def __iter__(self) -> Iterator[Any]:
        return self._iterate(_sort(set.__iter__(self)))

    def _iterate(self, items: list[Any]) -> Iterator[Any]:
        for item in items:
            if len(self) != len(items):
                break
            yield item
        if len(self) != len(items):
            raise RuntimeError("Set changed size during iteration")

    def __repr__(self) -> str:
        return f"{{{repr([*self])[1:-1]}}}" if self else "set()"

    def __reduce_ex__(self, protocol: Any) -> Any:
        return _restore, (set, [*self])

    def add(self, item: Any, /) -> None:
        """Like ``set.add``."""
        if self._heap and item not in self:
            heappush(self._heap, (_order_key(item), item))
        set.add(self, item)

    def pop(self) -> Any:
        """Remove and return the first item. Raise KeyError if there is none."""
        while self:
            if not self._heap:
                self._heap = [(_order_key(each), each) for each in self]  # sorted, so it is a heap
            if (item := heappop(self._heap)[1]) in self:
                self.remove(item)
                return item
        return set.pop(self)


ORDERED_CLASSES: dict[type, type] = {set: OrderedSet, frozenset: OrderedFrozenSet}


def _restore(kind: type, items: list[Any]) -> Any:
    return ORDERED_CLASSES[kind](items)


def make_ordered(value: Any) -> Any:
    """Return an ordered copy of a built-in set, and any other value as it is."""
    cls = ORDERED_CLASSES.get(type(value))
    return value if cls is None or old_values() else cls(value)


def _derive_ordered(kind: type, name: str) -> Callable[..., Any]:
    method = getattr(kind, name)

    def derive(self: Any, /, *others: Any) -> Any:
        return make_ordered(method(self, *others))

    return derive


def _discard_heap(name: str) -> Callable[..., Any]:
    method = getattr(set, name)

    def change(self: OrderedSet, /, *others: Any) -> Any:
        self._heap = None
        return method(self, *others)

    return change


for _kind, _cls in ORDERED_CLASSES.items():
    _cls.__name__ = _kind.__name__  # for the messages of errors, which a result may quote
    for _name in _DERIVING_METHODS:
        setattr(_cls, _name, _derive_ordered(_kind, _name))
for _name in _ADDING_METHODS:
    setattr(OrderedSet, _name, _discard_heap(_name))
