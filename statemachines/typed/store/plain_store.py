"""The store of a plain dataclass state, which requests change directly and without rollback.

A snapshot has one record per item of each top-level dictionary or list, and one for each other
field that differs from its default. All of those values are immutable, so a shallow copy of the
dictionaries and lists is a point-in-time snapshot.
"""

from __future__ import annotations

import copy
import dataclasses
import inspect
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property
from typing import Any, TypeVar

from statemachines.common.snapshot_records import encode_chunks, read_records
from statemachines.typed.codec.record_serializers import DATA_TYPES
from statemachines.typed.codec.serializers import Convert
from statemachines.typed.store.layout import CHUNK_BYTES_MAX, StateLayout
from statemachines.typed.store.snapshots import snapshot_serializer
from statemachines.typed.values.encoding import Mismatch, from_bytes, to_bytes
from statemachines.typed.values.switches import Switched, old_values

R = TypeVar("R")


class PlainStore:
    """Holds a state as an ordinary instance of its class.

    Args:
        layout: The state class.
        state: The instance, which the store takes over.
    """

    def __init__(self, layout: StateLayout, state: Any) -> None:
        self.layout = layout
        self.state = state
        for name in layout.attributes:
            value = getattr(state, name)
            if value.__class__ in (dict, list) and type(value) is not value.__class__:  # a State's
                object.__setattr__(state, name, value.copy())

    def write(self, function: Callable[..., R], *arguments: Any) -> R:
        """Call a function with the state."""
        return function(self.state, *arguments)

    read = write

    def dry_run(self, function: Callable[[Any], R]) -> R:
        """Call a function that may change the state, and discard its changes."""
        return function(self.copy().state)

    def dictionary_sizes(self) -> dict[str, int]:
        """Return the number of items in each top-level dictionary."""
        # A command may have deleted a field, which must not fail a status request.
        values = {name: getattr(self.state, name, None) for name in self.layout.attributes}
        return {name: len(each) for name, each in values.items() if isinstance(each, dict)}

    def copy(self) -> PlainStore:
        """Return a copy that shares only immutable values with this store."""
        state = copy.copy(self.state)
        for name, value in self._field_values().items():
            object.__setattr__(state, name, value)  # the class may be frozen
        return PlainStore(self.layout, state)

    def _field_values(self, in_place: bool = False) -> dict[str, Any]:
        values = {name: getattr(self.state, name) for name in self.layout.attributes}
        return values if in_place else {name: _shallow_copy(each) for name, each in values.items()}

    def snapshot(self, in_place: bool = False, keep_set_fields: bool = False) -> Iterable[bytes]:
        """Return chunks that are encoded lazily. Unless ``in_place``, capture the state first.

        With ``keep_set_fields``, pydantic models are written with the fields that were set.

        Raises:
            Mismatch: The state has data that a restore would lose.
        """
        self._check_extra_attributes()
        return encode_chunks(
            self._snapshot_records(self._field_values(in_place), keep_set_fields), CHUNK_BYTES_MAX
        )

    def _check_extra_attributes(self) -> None:
        state = self.state
        cls = self.layout.cls
        names = [
            name
            for name in self.layout.undeclared_attributes(state)
            if _is_data_attribute(name, getattr(state, name))
            and not isinstance(getattr(cls, name, None), cached_property)
        ]
        if not names:
            return
        # ``__post_init__`` may derive them.
        restored_state = _build_state(self.layout, self._field_values())
        for name in names:
            if not hasattr(restored_state, name) or getattr(restored_state, name) != getattr(
                state, name
            ):
                raise Mismatch(
                    f"{cls.__qualname__}.{name} is not a field, so a restart would lose it:"
                    " declare it with a type annotation in a new version, or correct its spelling."
                    " If it is only a cache, start its name with an underscore"
                )

    def _snapshot_records(
        self, values: dict[str, Any], keep_set_fields: bool
    ) -> Iterator[tuple[str, bytes]]:
        for name, field in self.layout.fields.items():
            value = values[field.attribute]
            pack = snapshot_serializer(field, keep_set_fields).pack
            try:
                if field.kind is not None and not isinstance(value, field.kind):
                    raise Mismatch(f"{value!r} is not a {field.kind.__name__}")
                if field.kind is dict:
                    items = value.items()
                else:
                    items = value if field.kind else (value,)
                for item in items:
                    data = _encode_item(pack, item)
                    if data != field.default_bytes:
                        yield name, data
            except Mismatch as error:
                raise Mismatch(f"{field.path}: {error}") from None

    @classmethod
    def restore(cls, layout: StateLayout, chunks: Iterable[bytes]) -> PlainStore:
        """Return the store that a snapshot holds.

        Raises:
            ConfigurationInvalid: The class lacks a field of the snapshot, or its type differs.
            SnapshotDamaged: The chunks are not a valid snapshot.
        """
        unpackers = {
            name: snapshot_serializer(field).unpack for name, field in layout.fields.items()
        }
        decoded: dict[str, list[Any]] = {name: [] for name in unpackers}
        for name, data, *batch in read_records(chunks):
            try:
                decoded[name].append(unpackers[name](from_bytes(data)))
            except KeyError, Mismatch:
                raise layout.mismatch_error(name) from None
            if batch:
                raise layout.mismatch_error(name)
        values = {
            field.attribute: field.kind(decoded[name]) if field.kind else decoded[name][0]
            for name, field in layout.fields.items()
            if decoded[name]
        }
        return cls(layout, _build_state(layout, values))


def _encode_item(pack: Convert, item: Any) -> bytes:
    try:
        return to_bytes(pack(item))
    except Mismatch:
        if old_values():
            raise
    # It is too late to refuse a zone without a key: the command is acknowledged. Keep its offset.
    with Switched(old_values=True, old_lookups=True):
        return to_bytes(pack(item))


def _shallow_copy(value: Any) -> Any:
    return value.copy() if isinstance(value, dict | list) else value


def _is_data_attribute(name: str, value: object) -> bool:
    """Whether an undeclared attribute holds data, and not a cache, a lock or a logger."""
    if name.startswith("_"):
        return type(value) is int
    return isinstance(value, DATA_TYPES) or dataclasses.is_dataclass(value)


def _build_state(layout: StateLayout, values: dict[str, Any]) -> Any:
    """Return a state with exactly these values, whatever its constructor does to its arguments."""
    state = layout.initial_state()
    if hasattr(state, "__post_init__") or layout.undeclared_attributes(state):
        # The constructor may derive other attributes from the fields, such as an index.
        defaults = {name: getattr(state, name) for name in layout.attributes}
        parameters = inspect.signature(layout.factory).parameters
        accepts_kwargs = any(each.kind is each.VAR_KEYWORD for each in parameters.values())
        kwargs = {
            n: _shallow_copy(v) for n, v in values.items() if accepts_kwargs or n in parameters
        }
        try:
            state = layout.factory(**kwargs)
        except Exception:
            if layout.undeclared_attributes(state):
                raise  # otherwise it only validates, and a stored state is not validated again
        values = defaults | values
    for name, value in values.items():
        current = getattr(state, name)
        if type(current) is type(value) is dict:  # in place, because an index may refer to it
            current.clear()
            current.update(value)
        elif type(current) is type(value) is list:
            current[:] = value
        else:
            object.__setattr__(state, name, value)
    return state
