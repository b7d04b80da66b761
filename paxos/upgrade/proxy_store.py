"""The store of a ``State`` below feature level 9. Do not correct it: old logs need its results.

Its dictionaries and lists are proxies that validate and journal their own changes. They pass
``isinstance`` through ``__class__``. A call that needs a real one is repeated on a copy. The other
fields are ordinary attributes, which are compared with their committed values after each call. So
is a container that the call assigned: it stays the caller's own object until then.
"""

from __future__ import annotations

import re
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
from itertools import chain, compress, count, filterfalse, islice
from operator import attrgetter, is_not, setitem
from operator import index as as_index
from traceback import walk_stack
from typing import Any, ClassVar, Self, TypeVar

from statemachines.common.snapshot_records import encode_chunks, read_records
from statemachines.typed.codec.serializers import Convert
from statemachines.typed.qualified_names import report_as
from statemachines.typed.store.layout import CHUNK_BYTES_MAX, StateField, StateLayout
from statemachines.typed.store.snapshots import encode_batches, restore_batch, snapshot_serializer
from statemachines.typed.values.encoding import Mismatch, from_bytes, to_bytes
from statemachines.typed.values.reports import short_in_reports
from statemachines.typed.values.state import StateError, read_only_error

R = TypeVar("R")

_CONTAINER_ERROR_PATTERN = re.compile(
    r"must be (list), not StateList|type (list|dict) is not JSON serializable"
)
"""The errors of ``heapq`` and ``json``, which are written in C and accept only real containers."""

_MISSING: Any = object()


class WriteGuard:
    """Tracks whether a state may be changed now, and how to undo the current command.

    Attributes:
        undo_log: For each change of a container, a function that reverses it, and its arguments.
        dirty_dicts: The dictionaries whose deletions wait for the commit.
    """

    __slots__ = ("dirty_dicts", "is_writing", "state", "undo_log")

    def __init__(self, state: object) -> None:
        self.state = state
        self.is_writing = False
        self.undo_log: list[tuple[Any, ...]] = []
        self.dirty_dicts: list[Any] = []

    def __reduce__(self) -> tuple[Any, ...]:
        """Become None in a deep copy of the state, which is an ordinary dataclass."""
        return type(None), ()

    def check(self, name: str) -> None:
        """Raise StateError unless a command, timer or migration is running."""
        if not self.is_writing:
            raise read_only_error(f"{type(self.state).__qualname__}.{name}")


@short_in_reports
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
        old = filterfalse(self._removed_keys.__contains__, order(self._items))
        new = order(self._added_items)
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


class ProxyStore:
    """Holds a state whose changes are validated, and undone if the call fails.

    Args:
        layout: The state class.
        source: The instance whose values are copied.

    Raises:
        StateError: A value has the wrong type, or an attribute is not a field.
    """

    def __init__(self, layout: StateLayout, source: Any) -> None:
        self.layout = layout
        self.state = state = layout.initial_state()
        self._guard = WriteGuard(state)
        self._fields = tuple(layout.fields.values())
        # With two more names, the getter returns a tuple for any number of fields.
        self._get_field_values = attrgetter(*layout.attributes, "__guard__", "__class__")
        self._attribute_count = len(vars(state))
        self._check_extra_attributes(source)
        object.__setattr__(state, "__guard__", self._guard)
        self._set_fields(
            (f, _to_stored_value(f, getattr(source, f.attribute))) for f in self._fields
        )

    def _set_fields(self, stored: Iterable[tuple[StateField, Any]]) -> None:
        for field, value in stored:
            if field.kind is not None:
                kind = StateDict if field.kind is dict else StateList
                value = kind.wrap(field, self._guard, value)
            object.__setattr__(self.state, field.attribute, value)
        self._committed_values: tuple[Any, ...] = self._get_field_values(self.state)

    def dictionary_sizes(self) -> dict[str, int]:
        """Return the number of items in each top-level dictionary."""
        values = self._committed_values
        return {each.field.attribute: len(each) for each in values if isinstance(each, StateDict)}

    def copy(self) -> ProxyStore:
        """Return a copy that shares only immutable values with this store."""
        return ProxyStore(self.layout, self.state)

    def with_layout(self, layout: StateLayout) -> ProxyStore:
        """Return this state as an instance of a compatible class. Do not change both stores.

        The result is that of a snapshot and a restore. But the containers share their items, which
        do not depend on the class unless their keys are records or only one class encodes them.
        """
        values, shared_containers = list(self._committed_values), []
        for position, (name, old) in enumerate(self.layout.fields.items()):
            if old.kind is not None:
                new, values[position] = layout.fields[name], values[position].stored(in_place=True)
                if new.value.load and not old.value.load:  # a union has gained a record
                    items, encode = values[position], new.value.store
                    values[position] = (
                        list(map(encode, items))
                        if old.kind is list
                        else {key: encode(value) for key, value in items.items()}
                    )
                if old.kind is list or not (old.key.load or new.key.load):
                    shared_containers.append((new, values[position]))
                    values[position] = old.kind()
        store = self.restore(layout, encode_chunks(self._snapshot_records(values)))
        store._set_fields(shared_containers)
        return store

    # --- transactions ---

    def write(self, function: Callable[..., R], *arguments: Any, is_writable: bool = True) -> R:
        """Call a function with the state. Keep its changes if it returns and they are valid."""
        state, guard = self.state, self._guard
        copies: dict[str, Any] = {}
        guard.is_writing = is_writable
        try:
            while True:
                try:
                    result = function(state, *arguments)
                    if len(state.__dict__) != self._attribute_count or any(
                        map(is_not, self._get_field_values(state), self._committed_values)
                    ):
                        self._commit_assignments(copies)
                    break
                except BaseException as error:
                    self._rollback()
                    if isinstance(error, Mismatch):  # the result has the wrong type
                        raise StateError(str(error)) from None
                    if type(error) is not TypeError or not self._use_plain_copy(str(error), copies):
                        raise
        finally:
            guard.is_writing = False
        guard.undo_log.clear()
        while guard.dirty_dicts:
            guard.dirty_dicts.pop().commit()
        return result

    def read(self, function: Callable[..., R], *arguments: Any) -> R:
        """Call a function with the state, and raise StateError if it changes anything."""
        return self.write(function, *arguments, is_writable=False)

    def dry_run(self, function: Callable[[Any], R]) -> R:
        """Call a function that may change the state, and discard its changes."""
        return self.copy().write(function)

    def _rollback(self) -> None:
        guard = self._guard
        while guard.dirty_dicts:
            guard.dirty_dicts.pop().discard_pending()
        while guard.undo_log:
            undo, *arguments = guard.undo_log.pop()
            undo(*arguments)
        vars(self.state).clear()
        self._reset_attributes()

    def _reset_attributes(self) -> None:
        for name, value in zip(self.layout.attributes, self._committed_values, strict=False):
            object.__setattr__(self.state, name, value)

    def _use_plain_copy(self, error: str, copies: dict[str, Any]) -> bool:
        """Prepare to repeat a call that needs a real list or dictionary, if that was its error.

        The error does not tell which field it was. Each attempt replaces one more container with a
        plain copy, smallest first, so that a small heap does not cost a copy of a large table.
        """
        match = _CONTAINER_ERROR_PATTERN.search(error)
        if match is None:
            return False
        kind = dict if match[2] == "dict" else list
        containers = [
            each for each in self._committed_values if isinstance(each, StateDict | StateList)
        ]
        candidates = [
            c for c in containers if c.field.kind is kind and c.field.attribute not in copies
        ]
        if not candidates:
            return False
        smallest_container = min(candidates, key=len)
        copies[smallest_container.field.attribute] = smallest_container.copy()
        for name, items in copies.items():
            object.__setattr__(self.state, name, items.copy())
        return True

    def _commit_assignments(self, copies: dict[str, Any]) -> None:
        """Validate the fields that a call assigned, and make them the committed values."""
        state = self.state
        self._check_extra_attributes(state)
        new_values = list(self._committed_values)
        assignments = []
        for position, field in enumerate(self._fields):
            if not hasattr(state, field.attribute):
                raise StateError(f"{field.path} cannot be deleted")
            value = getattr(state, field.attribute)
            if value is new_values[position]:
                continue
            if field.kind is None:
                self._guard.check(field.attribute)
                new_values[position] = _to_stored_value(field, value)
            else:  # copy them all first, because the call may have swapped two containers
                assignments.append((new_values[position], _require_container(field, value).copy()))
        for container, items in assignments:
            _replace_items(container, items, copies.get(container.field.attribute))
        self._committed_values = tuple(new_values)
        self._reset_attributes()

    def _check_extra_attributes(self, state: object) -> None:
        for name in self.layout.undeclared_attributes(state):
            raise self.layout.undeclared_attribute_error(name)

    # --- snapshots ---

    def snapshot(self, in_place: bool = False) -> Iterable[bytes]:
        """Return chunks that are encoded lazily. Unless ``in_place``, capture the state first."""
        values = [
            each.stored(in_place) if isinstance(each, StateDict | StateList) else each
            for each in self._committed_values
        ]
        return encode_chunks(self._snapshot_records(values), CHUNK_BYTES_MAX)

    def _snapshot_records(self, values: list[Any]) -> Iterator[tuple[Any, ...]]:
        for (name, field), value in zip(self.layout.fields.items(), values, strict=False):
            if field.kind is not None:
                yield from encode_batches(name, field.key, value)
            elif (data := to_bytes(field.value.serializer.pack(value))) != field.default_bytes:
                yield name, data

    @classmethod
    def restore(cls, layout: StateLayout, chunks: Iterable[bytes]) -> ProxyStore:
        """Return the store that a snapshot holds. It may be the snapshot of a plain state.

        Raises:
            ConfigurationInvalid: The class lacks a field of the snapshot, or its type differs.
            SnapshotDamaged: The chunks are not a valid snapshot.
        """
        fields = layout.fields
        unpackers = {name: snapshot_serializer(field).unpack for name, field in fields.items()}
        decoded: dict[str, Any] = {
            name: field.kind() for name, field in fields.items() if field.kind
        }
        for name, data, *batch in read_records(chunks):
            try:
                field = fields[name]
                if batch:
                    restore_batch(field.key, field.value, decoded[name], data, batch[0])
                    continue
                value = unpackers[name](from_bytes(data))
            except KeyError, TypeError:
                raise layout.mismatch_error(name) from None
            if field.kind is dict:
                decoded[name][value[0]] = field.value.store(value[1])
            elif field.kind is list:
                decoded[name].append(field.value.store(value))
            else:
                decoded[name] = value
        store = cls(layout, layout.initial_state())
        store._set_fields((fields[name], value) for name, value in decoded.items())
        return store


def _require_container(field: StateField, value: Any) -> Any:
    assert field.kind is not None
    if not isinstance(value, field.kind):
        raise StateError(f"{field.path}: {value!r} is not a {field.kind.__name__}")
    return value


def _to_stored_value(field: StateField, value: Any) -> Any:
    """Validate the value of a field. Return a container's items in their stored form."""
    if isinstance(value, StateDict | StateList) and value.field.annotation == field.annotation:
        return value.stored()
    key, store = field.key.normalize, field.value.store
    try:
        if field.kind is dict:
            return {key(k): store(v) for k, v in _require_container(field, value).items()}
        if field.kind is list:
            return list(map(store, _require_container(field, value)))
        return field.value.normalize(value)
    except Mismatch as error:
        raise StateError(f"{field.path}: {error}") from None


def _replace_items(container: Any, items: Any, original: Any) -> None:
    """Replace a container's items. ``original`` is its plain copy, if the call was given one."""
    if isinstance(items, dict):
        new, old = (chain(each, each.values()) for each in (items, original or {}))
        if original is None or len(items) != len(original) or any(map(is_not, new, old)):
            container.clear()
            container.update(items)
    elif original is None:
        container[:] = items
    else:
        for position in compress(count(), map(is_not, items, original)):
            container[position] = items[position]
        if len(items) != len(original):
            container[min(len(items), len(original)) :] = items[len(original) :]


report_as(__name__, "legacy")
