"""The dictionaries and lists of a transactional state, which validate writes and can undo them.

They do not derive from ``dict`` and ``list``, because C code would then bypass their methods. Like
other proxies, they pass ``isinstance`` through ``__class__``. Their copies and slices are plain.
"""

from __future__ import annotations

import sys
from collections.abc import (
    Callable,
    ItemsView,
    Iterable,
    Iterator,
    KeysView,
    MutableMapping,
    MutableSequence,
    ValuesView,
)
from copy import deepcopy
from itertools import chain, filterfalse, islice
from operator import index as as_index
from operator import setitem
from traceback import walk_stack
from typing import Any, ClassVar, Self

from statemachines.typed.encoding import Mismatch
from statemachines.typed.layout import StateField
from statemachines.typed.serializers import Convert
from statemachines.typed.state import StateError, WriteGuard

_MISSING: Any = object()


class Container:
    """The parts that the two containers share.

    Attributes:
        field: The field of the state that this container is the value of.
    """

    __slots__ = ("_decode_value", "_encode_value", "_guard", "_items", "_normalize_key", "field")
    __hash__: ClassVar[None] = None  # type: ignore[assignment]
    _builtin_type: ClassVar[type]
    _items: Any
    _guard: WriteGuard
    _normalize_key: Convert
    _encode_value: Convert
    _decode_value: Convert | None
    field: StateField

    def __new__(cls, *arguments: Any) -> Any:
        """Return a plain container, for code like ``dataclasses.asdict`` that calls ``type(x)``."""
        return cls._builtin_type(*arguments)

    @classmethod
    def wrap(cls, field: StateField, guard: WriteGuard, stored: Any) -> Self:
        """Return a container that takes over ``stored``, whose values are in their stored form."""
        self = object.__new__(cls)
        self.field, self._guard, self._items = field, guard, stored
        self._encode_value, self._decode_value = field.value.store, field.value.load
        self._normalize_key = field.key.normalize
        self.discard_pending()
        return self

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return self._builtin_type

    def __repr__(self) -> str:
        # ``json.dumps(field, default=str)`` would silently write this text instead of the items.
        callers = islice(walk_stack(sys._getframe(1)), 3)
        if any(frame.f_globals.get("__name__") == "json.encoder" for frame, _ in callers):
            raise TypeError(
                f"Object of type {self._builtin_type.__name__} is not JSON serializable"
            )
        return repr(self.copy())

    def __eq__(self, other: object) -> bool:
        return bool(self.copy() == (other.copy() if isinstance(other, Container) else other))

    def __reduce__(self) -> tuple[Any, ...]:
        return self._builtin_type, (self.copy(),)

    def __deepcopy__(self, memo: dict[int, Any]) -> Any:
        # In newer Pythons, ``asdict`` and ``astuple`` ignore ``__class__``, and would copy the
        # items without converting them. A command must get the same result in every version.
        caller = sys._getframe(1).f_back
        if caller and caller.f_code.co_name in ("_asdict_inner", "_astuple_inner"):
            factory = caller.f_locals[caller.f_code.co_varnames[1]]
            return caller.f_globals[caller.f_code.co_name](self.copy(), factory)
        return deepcopy(self.copy(), memo)

    def copy(self) -> Any:
        """Return the items in a plain container."""
        raise NotImplementedError

    def discard_pending(self) -> None:
        """Forget the changes that wait for the commit."""

    def _decode_all(self, stored: Iterator[Any]) -> Iterator[Any]:
        return stored if self._decode_value is None else map(self._decode_value, stored)


class StateDict(Container, MutableMapping[Any, Any]):
    """A ``dict`` field. A rollback also restores the order of its keys.

    A deleted key cannot be put back in its old position. So it stays in ``_items`` until the commit
    and is listed in ``_removed_keys``. From then on, new keys wait in ``_added_items``.
    """

    __slots__ = ("_added_items", "_is_copy", "_removed_keys")
    _builtin_type = dict

    def __len__(self) -> int:
        return len(self._items) - len(self._removed_keys) + len(self._added_items)

    def __contains__(self, key: object) -> bool:
        if self._removed_keys and (key in self._removed_keys or key in self._added_items):
            return key in self._added_items
        return key in self._items

    def __iter__(self) -> Iterator[Any]:
        return self._iter_keys(iter)

    def __reversed__(self) -> Iterator[Any]:
        return self._iter_keys(reversed)

    def __getitem__(self, key: Any) -> Any:
        stored = (self._backing_dict(key) if self._removed_keys else self._items)[key]
        return stored if self._decode_value is None else self._decode_value(stored)

    def __setitem__(self, key: Any, value: Any) -> None:
        guard = self._guard
        if not guard.is_writing:
            guard.check(self.field.attribute)
        items = self._backing_dict(key) if self._removed_keys else self._items
        try:
            stored = self._encode_value(value)
            if key in items:
                guard.undo_log.append((setitem, items, key, items[key]))
            else:
                key = self._normalize_key(key)
                guard.undo_log.append((dict.pop, items, key, None))
        except Mismatch as error:
            raise StateError(f"{self.field.path}[{key!r}]: {error}") from None
        items[key] = stored

    def __delitem__(self, key: Any) -> None:
        self.pop(key)

    def __or__(self, other: Any) -> Any:
        return self.copy() | other

    def __ror__(self, other: Any) -> Any:
        return other | self.copy()

    def __ior__(self, other: Any) -> Self:
        self.update(other)
        return self

    def get(self, key: Any, default: Any = None) -> Any:
        """Like ``dict.get``."""
        items = self._backing_dict(key) if self._removed_keys else self._items
        if self._decode_value is None:
            return items.get(key, default)
        return self._decode_value(items[key]) if key in items else default

    def pop(self, key: Any, default: Any = _MISSING) -> Any:
        """Like ``dict.pop``."""
        items = self._backing_dict(key) if self._removed_keys else self._items
        if default is not _MISSING and key not in items:
            return default
        stored, guard = items[key], self._guard
        if not guard.is_writing:
            guard.check(self.field.attribute)
        if self._is_copy or items is self._added_items:
            del items[key]
        else:
            if not self._removed_keys:
                guard.dirty_dicts.append(self)
            self._removed_keys[key] = None
        return stored if self._decode_value is None else self._decode_value(stored)

    def popitem(self) -> tuple[Any, Any]:
        """Like ``dict.popitem``."""
        for key in reversed(self):
            return key, self.pop(key)
        raise KeyError("popitem(): dictionary is empty")

    def clear(self) -> None:
        """Like ``dict.clear``."""
        self._guard.check(self.field.attribute)
        self._switch_to_copy({})

    def keys(self) -> KeysView[Any]:
        """Like ``dict.keys``."""
        return _KeysView(self)

    def values(self) -> ValuesView[Any]:
        """Like ``dict.values``."""
        return _ValuesView(self)

    def items(self) -> ItemsView[Any, Any]:
        """Like ``dict.items``."""
        return _ItemsView(self)

    fromkeys = dict.fromkeys

    def copy(self) -> dict[Any, Any]:
        """Return the items in a plain dictionary."""
        return self.stored() if self._decode_value is None else dict(self.items())

    def stored(self, in_place: bool = False) -> dict[Any, Any]:
        """Return the items in their stored form. Between transactions, they need not be copied."""
        return self._apply_pending(self._items if in_place else self._items.copy())

    def commit(self) -> None:
        """Make the changes that have waited."""
        self._apply_pending(self._items)
        self.discard_pending()

    def discard_pending(self) -> None:
        """Forget the changes that wait for the commit."""
        self._added_items: dict[Any, Any] = {}
        self._removed_keys: dict[Any, None] = {}
        self._is_copy = False

    def _apply_pending(self, items: dict[Any, Any]) -> dict[Any, Any]:
        for key in self._removed_keys:
            del items[key]
        items |= self._added_items
        return items

    def _backing_dict(self, key: Any) -> Any:
        """Return the dictionary that has a key or would get it, while deletions are pending."""
        return (
            self._items
            if key in self._items and key not in self._removed_keys
            else self._added_items
        )

    def _switch_to_copy(self, items: dict[Any, Any]) -> None:
        """Keep ``_items`` for a rollback, and use a copy whose keys can be deleted at once."""
        self._guard.undo_log.append((setattr, self, "_items", self._items))
        self._guard.dirty_dicts.append(self)
        self.discard_pending()
        self._items, self._is_copy = items, True

    def _iter_keys(self, order: Callable[[Any], Iterator[Any]]) -> Iterator[Any]:
        # Each iteration skips the removed keys, so draining a queue would take quadratic time.
        if len(self._removed_keys) ** 2 > len(self._items):
            self._switch_to_copy(self.stored())
        if not self._removed_keys:
            return order(self._items)
        old, new = (
            filterfalse(self._removed_keys.__contains__, order(self._items)),
            order(self._added_items),
        )
        return chain(old, new) if order is iter else chain(new, old)

    def _iter_values(self) -> Iterator[Any]:
        if self._removed_keys:
            return map(self.__getitem__, self)
        return self._decode_all(iter(self._items.values()))


class _KeysView(KeysView[Any]):
    _mapping: StateDict

    def __iter__(self) -> Iterator[Any]:
        return iter(self._mapping)

    def __reversed__(self) -> Iterator[Any]:
        return reversed(self._mapping)


class _ValuesView(ValuesView[Any]):
    _mapping: StateDict

    def __iter__(self) -> Iterator[Any]:
        return self._mapping._iter_values()

    def __reversed__(self) -> Iterator[Any]:
        return map(self._mapping.__getitem__, reversed(self._mapping))


class _ItemsView(ItemsView[Any, Any]):
    _mapping: StateDict

    def __iter__(self) -> Iterator[tuple[Any, Any]]:
        return zip(self._mapping, self._mapping._iter_values(), strict=False)

    def __reversed__(self) -> Iterator[tuple[Any, Any]]:
        return ((key, self._mapping[key]) for key in reversed(self._mapping))


class StateList(Container, MutableSequence[Any]):
    """A ``list`` field. Every change replaces a slice, and records what was there."""

    __slots__ = ()
    _builtin_type = list

    def __len__(self) -> int:
        return len(self._items)

    def __iter__(self) -> Iterator[Any]:
        return self._decode_all(iter(self._items))

    def __reversed__(self) -> Iterator[Any]:
        return self._decode_all(reversed(self._items))

    def __getitem__(self, index: Any) -> Any:
        stored = self._items[index]
        if self._decode_value is None:
            return stored
        return (
            list(map(self._decode_value, stored))
            if type(index) is slice
            else self._decode_value(stored)
        )

    def __setitem__(self, index: Any, value: Any) -> None:
        if type(index) is not slice:
            self._replace_slice(self._index_to_slice(index), self._validate_items([value]))
        elif index.step in (None, 1):
            self._replace_slice(index, self._validate_items(value))
        else:
            items = self._items.copy()
            items[index] = self._validate_items(value)
            self._replace_slice(slice(None), items)

    def __delitem__(self, index: Any) -> None:
        if type(index) is not slice:
            self._replace_slice(self._index_to_slice(index), [])
        elif index.step in (None, 1):
            self._replace_slice(index, [])
        else:
            items = self._items.copy()
            del items[index]
            self._replace_slice(slice(None), items)

    def __add__(self, other: Any) -> Any:
        return self.copy() + other

    def __radd__(self, other: Any) -> Any:
        return other + self.copy()

    def __mul__(self, times: int) -> list[Any]:
        return self.copy() * times

    __rmul__ = __mul__

    def __imul__(self, times: int) -> Self:
        self._replace_slice(slice(None), self._items * times)
        return self

    def __lt__(self, other: Any) -> Any:
        return self.copy() < other

    def __le__(self, other: Any) -> Any:
        return self.copy() <= other

    def __gt__(self, other: Any) -> Any:
        return self.copy() > other

    def __ge__(self, other: Any) -> Any:
        return self.copy() >= other

    def insert(self, index: int, value: Any) -> None:
        """Like ``list.insert``."""
        self._replace_slice(slice(as_index(index), index), self._validate_items([value]))

    def extend(self, values: Iterable[Any]) -> None:
        """Like ``list.extend``."""
        self._replace_slice(slice(len(self._items), None), self._validate_items(values))

    def clear(self) -> None:
        """Like ``list.clear``."""
        self._replace_slice(slice(None), [])

    def reverse(self) -> None:
        """Like ``list.reverse``."""
        self._replace_slice(slice(None), self._items[::-1])

    def sort(self, *, key: Callable[[Any], Any] | None = None, reverse: bool = False) -> None:
        """Like ``list.sort``."""
        keys = self.copy() if key is None else list(map(key, self))
        order = sorted(range(len(keys)), key=keys.__getitem__, reverse=reverse)
        self._replace_slice(slice(None), list(map(self._items.__getitem__, order)))

    def copy(self) -> list[Any]:
        """Return the items in a plain list."""
        return list(self)

    def stored(self, in_place: bool = False) -> list[Any]:
        """Return the items in their stored form: a copy, unless ``in_place``."""
        items: list[Any] = self._items
        return items if in_place else items.copy()

    def _index_to_slice(self, index: int) -> slice:
        start = range(len(self._items))[index]  # raises IndexError
        return slice(start, start + 1)

    def _validate_items(self, values: Iterable[Any]) -> list[Any]:
        try:
            return list(map(self._encode_value, values))
        except Mismatch as error:
            raise StateError(f"{self.field.path}[]: {error}") from None

    def _replace_slice(self, span: slice, stored: list[Any]) -> None:
        self._guard.check(self.field.attribute)
        items = self._items
        start = span.indices(len(items))[0]
        self._guard.undo_log.append(
            (setitem, items, slice(start, start + len(stored)), items[span])
        )
        items[span] = stored
