"""The store of a ``State``, which runs each call as a transaction.

Dictionaries and lists validate and journal their own changes. The other fields are ordinary
attributes, which are compared with their committed values after each call. So is a container that
the call assigned: it stays the caller's own object until then.

A snapshot has one record for each single value that differs from its default, as in a plain state.
The items of a container are in batches: a record of the field, the concatenated encodings of the
stored keys and values, and their number. Restoring a batch takes one msgpack call.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, compress, count, islice
from operator import attrgetter, is_not
from typing import Any, TypeVar

from statemachines.common.snapshot_records import encode_chunks, read_records
from statemachines.typed.containers import StateDict, StateList
from statemachines.typed.encoding import Mismatch, from_bytes, packer, to_bytes
from statemachines.typed.layout import CHUNK_BYTES_MAX, StateField, StateLayout
from statemachines.typed.plain_store import snapshot_serializer
from statemachines.typed.state import StateError, WriteGuard

R = TypeVar("R")

_CONTAINER_ERROR_PATTERN = re.compile(
    r"must be (list), not StateList|type (list|dict) is not JSON serializable"
)
"""The errors of ``heapq`` and ``json``, which are written in C and accept only real containers."""

_VALUES_PER_GROUP = 14  # the most whole pairs in an array whose header is one byte
_ARRAY_32_HEADER = b"\xdd"  # msgpack's header of an array with a length of four bytes


class TransactionalStore:
    """Holds a state whose changes are validated, and undone if the call fails.

    Args:
        layout: The state class.
        source: The instance whose values are copied.

    Raises:
        StateError: A value has the wrong type, or an attribute is not a field.
    """

    def __init__(self, layout: StateLayout, source: Any) -> None:
        self.layout = layout
        self.state = state = layout.factory()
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

    def copy(self) -> TransactionalStore:
        """Return a copy that shares only immutable values with this store."""
        return TransactionalStore(self.layout, self.state)

    def with_layout(self, layout: StateLayout) -> TransactionalStore:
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
            raise StateError(
                f"{self.layout.cls.__qualname__}.{name} is not a field: declare it with a type"
                " annotation, or correct its spelling"
            )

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
            if field.kind is list:
                yield from _encode_batches(name, iter(value))
            elif field.kind is dict:
                keys = value if field.key.load is None else map(field.key.serializer.pack, value)
                pairs = zip(keys, value.values(), strict=True)
                yield from _encode_batches(name, chain.from_iterable(pairs))
            elif (data := to_bytes(field.value.serializer.pack(value))) != field.default_bytes:
                yield name, data

    @classmethod
    def restore(cls, layout: StateLayout, chunks: Iterable[bytes]) -> TransactionalStore:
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
                    _restore_batch(field, decoded[name], data, batch[0])
                    continue
                value = unpackers[name](from_bytes(data))
            except (KeyError, TypeError):
                raise layout.mismatch_error(name) from None
            if field.kind is dict:
                decoded[name][value[0]] = field.value.store(value[1])
            elif field.kind is list:
                decoded[name].append(field.value.store(value))
            else:
                decoded[name] = value
        store = cls(layout, layout.factory())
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


def _encode_batches(name: str, values: Iterator[Any]) -> Iterator[tuple[str, bytes, int]]:
    pack, batch, length = packer(), bytearray(), 0
    while group := tuple(islice(values, _VALUES_PER_GROUP)):
        batch += memoryview(pack(group))[1:]  # without the header of the array
        length += len(group)
        if len(batch) >= CHUNK_BYTES_MAX:
            yield name, bytes(batch), length
            batch, length = bytearray(), 0
    if length:
        yield name, bytes(batch), length


def _restore_batch(field: StateField, items: Any, data: bytes, length: int) -> None:
    values = from_bytes(_ARRAY_32_HEADER + length.to_bytes(4, "big") + data)
    # The schema in force vouches for the rest, and decoding every item is what a batch avoids.
    (field.value.load or field.value.serializer.unpack)(values[-1])
    if field.kind is list:
        items += values
        return
    field.key.serializer.unpack(values[0])
    keys = values[::2] if field.key.load is None else map(field.key.serializer.unpack, values[::2])
    items.update(zip(keys, values[1::2], strict=True))
