"""A mapping in key order, for the large sequences of a state: logs, queues and timers."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, MutableMapping
from typing import Any, TypeVar

from statemachines.common.key_index import KeyIndex
from statemachines.typed.values.access import CURRENT_CALL, sees_old_lookups
from statemachines.typed.values.encoding import from_bytes, to_bytes
from statemachines.typed.values.ranges import Parts, Ranges, invalid_cursor_error
from statemachines.typed.values.selection import Entries
from statemachines.typed.values.state import StateError
from statemachines.typed.values.switches import old_values
from statemachines.typed.values.template_items import ItemFirstMethod

K = TypeVar("K")
V = TypeVar("V")


class SortedMap(Ranges[K, V], MutableMapping[K, V]):
    """A mapping whose keys are sorted. Each operation takes logarithmic time.

    As a field of a ``State``, it costs a command only what the command reads and changes. The keys
    are numbers, strings, bytes, UUIDs, dates, times or tuples of those. The map may be changed
    during an iteration, which continues with the key that now follows the last one.

    It has the lookups of ``BoundIndex``, with the parts of its keys in place of the attributes. For
    example, ``sales.count(store, start=january)`` works on keys such as ``(store, time, id)``. A
    value that cannot be compared with the keys raises ``TypeError``, and NaN is refused as
    ``start`` or ``stop``. A map that is not a field of the state has no name, so all such maps
    accept each other's cursors, and none accepts a field's.

    In a Jinja template, ``stats.count`` is the item ``"count"``, and ``stats.count()`` works unless
    the map has that key. The same holds for ``counts``, ``find``, ``find_keys`` and ``page``.

    Args:
        items: The initial items, as for ``dict``.
    """

    def __init__(self, items: Mapping[K, V] | Iterable[tuple[K, V]] = ()) -> None:
        self._values: dict[K, V] = dict(items)
        # Exactly the keys of ``_values``, in sorted order.
        self._index: KeyIndex[Any] = KeyIndex(sorted(map(_check_ordered, self._values)))

    def __len__(self) -> int:
        return len(self._values)

    def __contains__(self, key: object) -> bool:
        return key in self._values

    def __getitem__(self, key: K) -> V:
        return self._values[key]

    def __setitem__(self, key: K, value: V) -> None:
        if key not in self._values:
            self._add_key(key)
        self._values[key] = value

    def __delitem__(self, key: K) -> None:
        del self._values[key]
        self._remove_key(key)

    def __iter__(self) -> Iterator[K]:
        return self._keys(None, None, None, reverse=False)

    def __reversed__(self) -> Iterator[K]:
        return self._keys(None, None, None, reverse=True)

    def __repr__(self) -> str:
        return f"SortedMap({dict(self.scan())!r})"

    def __reduce__(self) -> tuple[Any, ...]:
        return SortedMap, (list(self.scan()),)

    def copy(self) -> SortedMap[K, V]:
        """Return a shallow copy."""
        return SortedMap(self.scan())

    def scan(
        self, start: Any = None, stop: Any = None, *, prefix: Any = None, reverse: bool = False
    ) -> Iterator[tuple[K, V]]:
        """Yield the items with ``start <= key < stop``, in order.

        Args:
            start: The lower bound, or None. For tuples it can be their first items, or just one.
            stop: The upper bound, which is excluded, or None.
            prefix: What the keys begin with: a text, or for tuples their first items.
            reverse: Whether to begin with the greatest key.
        """
        return ((key, self[key]) for key in self._keys(start, stop, prefix, reverse))

    def popitem(self) -> tuple[K, V]:
        """Remove and return the item with the smallest key. Raise KeyError if there is none."""
        for key in self:
            return key, self.pop(key)
        raise KeyError("popitem(): the map is empty")

    def _keys(self, start: Any, stop: Any, prefix: Any, reverse: bool) -> Iterator[K]:
        start, stop, prefix = self._as_bounds(start, stop, prefix)
        if self._parts_of_any_key() and not old_values():
            start, stop = (x if x is None or isinstance(x, tuple) else (x,) for x in (start, stop))
        if prefix is not None and self:
            low, high = self._bounds(self._index, (), None, None, prefix)
            start = low if start is None or (low is not None and start < low) else start
            stop = high if stop is None or (high is not None and not stop < high) else stop
        call = CURRENT_CALL.get()
        stop_points = call.stop_points if call else None
        # Each step searches again, so the map may change in between.
        if reverse:
            key = self._index.before(stop)
            while key is not None and (start is None or key >= start):
                if stop_points:
                    stop_points.check()
                yield key
                key = self._index.before(key)
        else:
            key = next(self._index.scan(start), None)
            while key is not None and (stop is None or key < stop):
                if stop_points:
                    stop_points.check()
                yield key
                key = self._index.after(key)

    def _add_key(self, key: Any) -> None:
        self._index.add(_check_ordered(key))

    def _remove_key(self, key: Any) -> None:
        self._index.remove(key)

    # --- ``Ranges``, whose entries are the keys ---

    def _intervals(
        self, entries: Entries, values: Parts, start: Any, stop: Any, prefix: Any
    ) -> list[tuple[Any, Any]]:
        start, stop, prefix, *fixed = self._as_bounds(start, stop, prefix, *values)
        return [self._bounds(entries, tuple(fixed), start, stop, prefix)]

    def _as_bounds(self, start: Any, stop: Any, *others: Any) -> Parts:
        """Return the arguments of a lookup in the form that compares correctly with the keys."""
        is_limited = start is not None or stop is not None
        is_checked = is_limited and not sees_old_lookups()
        if is_checked and any(each != each for each in _flatten((start, stop))):
            raise StateError("NaN has no order, so it cannot be the start or stop of a SortedMap")
        return start, stop, *others

    def _entries(self) -> KeyIndex[Any]:
        return self._index

    def _key_of(self, entry: K) -> K:
        return entry

    def _record_of(self, key: K) -> V:
        return self[key]

    def _parts_of_any_key(self) -> Parts | None:
        """Return the items of a key, or None if the keys are not tuples."""
        key = self._index.first()
        if key is None:
            return ()
        return key if type(key) is tuple else None

    def _holds_tuples(self, position: int) -> bool:
        parts = self._parts_of_any_key() or ()
        return position < len(parts) and type(parts[position]) is tuple

    def _next_value(self, entry: Any, values: Parts) -> Any:
        parts = entry if type(entry) is tuple else (entry,)
        if len(values) >= len(parts):
            raise StateError(f"the key {entry!r} has nothing to count after {values!r}")
        return parts[len(values)]

    def _bound(self, entries: Entries, parts: Parts) -> Any:
        if self._parts_of_any_key() is not None:
            return parts
        if len(parts) > 1:
            raise StateError(f"too many values for keys that are not tuples: {parts!r}")
        return parts[0]

    def _bound_after(self, parts: Parts, *, is_start: bool = False) -> Any:
        last = _After(parts[-1], is_start)
        return last if self._parts_of_any_key() is None else (*parts[:-1], last)

    def _cursor_data(self, entry: K) -> bytes:
        return to_bytes(entry)

    def _locate(self, entries: Entries, cursor_data: bytes) -> tuple[int, int]:
        try:
            key = from_bytes(cursor_data)
            return entries.rank(key), entries.rank(_After(key, False))
        except TypeError:  # it belongs to a map with other keys
            raise invalid_cursor_error() from None


# Templates read items of these names, and logged commands must keep their results.
for _name in ("count", "counts", "find", "find_keys", "page"):
    setattr(SortedMap, _name, ItemFirstMethod(getattr(Ranges, _name)))


class _After:
    """Is just greater than a value, or with ``is_start`` than all values that begin with it."""

    def __init__(self, value: Any, is_start: bool) -> None:
        self._value = value
        self._is_start = is_start

    def __gt__(self, other: Any) -> bool:
        return bool((other[: len(self._value)] if self._is_start else other) <= self._value)


def _check_ordered(key: Any) -> Any:
    if not all(each is not None and each == each for each in _flatten(key)):
        raise ValueError(f"{key!r} cannot be a key of a SortedMap, because it has no order")
    return key


def _flatten(key: Any) -> list[Any]:
    return [leaf for each in key for leaf in _flatten(each)] if type(key) is tuple else [key]
