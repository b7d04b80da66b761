"""A mapping in key order, for the large sequences of a state: logs, queues, timers and indexes."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, MutableMapping
from typing import Any, TypeVar

from statemachines.common.key_index import KeyIndex

K = TypeVar("K")
V = TypeVar("V")


class SortedMap(MutableMapping[K, V]):
    """A mapping whose keys are sorted. Each operation takes logarithmic time.

    As a field of a ``State``, it costs a command only what the command reads and changes. The keys
    are numbers, strings, bytes, UUIDs, dates, times or tuples of those. The map may be changed
    during an iteration, which continues with the key that now follows the last one.

    Args:
        items: The initial items, as for ``dict``.
    """

    def __init__(self, items: Mapping[K, V] | Iterable[tuple[K, V]] = ()) -> None:
        self._values: dict[K, V] = dict(items)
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
        return self._keys(None, None, reverse=False)

    def __reversed__(self) -> Iterator[K]:
        return self._keys(None, None, reverse=True)

    def __repr__(self) -> str:
        return f"SortedMap({dict(self.scan())!r})"

    def __reduce__(self) -> tuple[Any, ...]:
        return SortedMap, (list(self.scan()),)

    def copy(self) -> SortedMap[K, V]:
        """Return a shallow copy."""
        return SortedMap(self.scan())

    def scan(
        self, start: Any = None, stop: Any = None, *, reverse: bool = False
    ) -> Iterator[tuple[K, V]]:
        """Yield the items with ``start <= key < stop``, in order.

        Args:
            start: The lower bound, or None. For tuples it can be a prefix, such as ``(user,)``.
            stop: The upper bound, which is excluded, or None.
            reverse: Whether to begin with the greatest key.
        """
        return ((key, self[key]) for key in self._keys(start, stop, reverse=reverse))

    def first(self) -> tuple[K, V] | None:
        """Return the item with the smallest key, or None if the map is empty."""
        return next(self.scan(), None)

    def last(self) -> tuple[K, V] | None:
        """Return the item with the greatest key, or None if the map is empty."""
        return next(self.scan(reverse=True), None)

    def popitem(self) -> tuple[K, V]:
        """Remove and return the item with the smallest key. Raise KeyError if there is none."""
        for key in self:
            return key, self.pop(key)
        raise KeyError("popitem(): the map is empty")

    def _keys(self, start: Any, stop: Any, *, reverse: bool) -> Iterator[K]:
        # Each step searches again, so the map may change in between.
        if reverse:
            key = self._index.before(stop)
            while key is not None and (start is None or key >= start):
                yield key
                key = self._index.before(key)
        else:
            key = next(self._index.scan(start), None)
            while key is not None and (stop is None or key < stop):
                yield key
                key = self._index.after(key)

    def _add_key(self, key: Any) -> None:
        self._index.add(_check_ordered(key))

    def _remove_key(self, key: Any) -> None:
        self._index.remove(key)


def _check_ordered(key: Any) -> Any:
    if not all(each is not None and each == each for each in _flatten(key)):
        raise ValueError(f"{key!r} cannot be a key of a SortedMap, because it has no order")
    return key


def _flatten(key: Any) -> list[Any]:
    return [leaf for each in key for leaf in _flatten(each)] if type(key) is tuple else [key]
