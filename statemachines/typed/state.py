"""Snapshot encoding of a typed machine's state.

A snapshot has one record per item of each top-level dictionary or list, and one for each other
field that differs from its default. All of those values are immutable, so a shallow copy of the
dictionaries and lists is a point-in-time snapshot.
"""

from __future__ import annotations

import copy
import dataclasses
from collections.abc import Callable, Iterable, Iterator
from operator import itemgetter
from typing import Any, Generic, NamedTuple, TypeVar, get_args, get_origin

from paxos.core.errors import ConfigurationInvalid
from statemachines.common.snapshot_records import cut_records, read_records
from statemachines.typed.arms import Schema
from statemachines.typed.encoding import Mismatch, from_bytes, to_bytes
from statemachines.typed.forms import Form, fixed_tuple
from statemachines.typed.names import declared_fields
from statemachines.typed.serialization import form_of, unwrapped

S = TypeVar("S")

CHUNK_BYTES_MAX = 16 * 1024
"""The size of a snapshot chunk. It is small because encoding a chunk blocks the event loop."""


class _Part(NamedTuple):
    """How one field of the state (a dictionary, a list or a single value) is snapshotted."""

    attribute: str
    schema: Schema
    form: Form
    """The serializer for the value, a list item, or a dictionary's (key, value) pair."""
    items: Callable[[Any], Iterable[Any]]
    """Returns the items to serialize for the field."""
    gather: Callable[[list[Any]], Any]
    """Rebuilds the field from its deserialized items."""
    default_bytes: bytes | None = None
    """The encoded default of a single value. A value equal to its default is not written."""


class StateCodec(Generic[S]):
    """Converts instances of a state dataclass to and from snapshots.

    Raises:
        TypeError: The class has a field that cannot be replicated.
    """

    def __init__(self, made: type[S]) -> None:
        self._made = made
        self._parts = _parts_of(made)

    def schema(self) -> Schema:
        """Describe the state; see ``statemachines.typed.schema.state_schema``."""
        return {
            "fields": {
                name: [part.schema, (part.default_bytes or to_bytes(())).hex()]
                for name, part in self._parts.items()
            }
        }

    def copy(self, state: S) -> S:
        """Return a copy of a state that shares only immutable values with it."""
        made = copy.copy(state)
        for part in self._parts.values():
            value = getattr(state, part.attribute)
            if isinstance(value, dict | list):
                object.__setattr__(made, part.attribute, value.copy())  # the class may be frozen
        return made

    def snapshot(self, state: S) -> Iterable[bytes]:
        """Capture a state, and return chunks that are encoded lazily."""
        values = [getattr(state, part.attribute) for part in self._parts.values()]
        copies = [value.copy() if isinstance(value, dict | list) else value for value in values]
        return cut_records(self._records(copies), CHUNK_BYTES_MAX)

    def _records(self, values: Iterable[Any]) -> Iterator[tuple[str, bytes]]:
        for (name, part), value in zip(self._parts.items(), values, strict=True):
            pack, default_bytes = part.form.pack, part.default_bytes
            try:
                for item in part.items(value):
                    data = to_bytes(pack(item))
                    if data != default_bytes:
                        yield name, data
            except Mismatch as fault:
                raise Mismatch(f"{self._made.__qualname__}.{part.attribute}: {fault}") from None

    def restore(self, chunks: Iterable[bytes]) -> S:
        """Return the state that a snapshot holds.

        Raises:
            ConfigurationInvalid: A field in the snapshot is missing from the state class, or has a
                different type there.
            SnapshotDamaged: The chunks are not a valid snapshot.
        """
        parts = self._parts
        found: dict[str, list[Any]] = {name: [] for name in parts}
        for name, data in read_records(chunks):
            try:
                found[name].append(parts[name].form.unpack(from_bytes(data)))
            except (KeyError, Mismatch):
                raise ConfigurationInvalid(
                    f"the snapshot's field {name!r} does not match {self._made.__qualname__}:"
                    " it was written by another version of the state machine"
                ) from None
        return self._made(
            **{parts[n].attribute: parts[n].gather(items) for n, items in found.items() if items}
        )


def _parts_of(new: Callable[[], Any]) -> dict[str, _Part]:
    """Validate a state class, and return a ``_Part`` for each field, by wire name."""
    state, twin = new(), new()
    made = type(state)
    if not dataclasses.is_dataclass(made):
        raise TypeError(f"{made.__qualname__} is not a dataclass")
    parts = {}
    for name, wire, annotation, *_ in declared_fields(made):
        try:
            part = parts[wire] = _part(name, unwrapped(annotation), getattr(state, name))
            default = part.default_bytes
            if default and default != to_bytes(part.form.pack(getattr(twin, name))):
                raise TypeError("its default would differ between replicas: set it in a command")
        except TypeError as error:
            raise TypeError(f"{made.__qualname__}.{name}: {error}") from None
    return parts


def _part(name: str, annotation: Any, value: Any) -> _Part:
    kind, inner = get_origin(annotation), get_args(annotation)
    if kind is set:
        raise TypeError(
            "a set's iteration order differs between replicas: use dict[X, None], which keeps"
            " insertion order"
        )
    if kind in (dict, list) and (type(value) is not kind or value):
        raise TypeError(f"declare it as field(default_factory={kind.__name__})")
    if kind is dict and len(inner) == 2:
        pair = [_immutable_form(each) for each in inner]
        schema = {"state_dict": [each.schema for each in pair]}
        return _Part(name, schema, fixed_tuple(pair), dict.items, dict)
    if kind is list and len(inner) == 1:
        form = _immutable_form(inner[0])
        return _Part(name, {"state_list": form.schema}, form, iter, list)
    form = _immutable_form(annotation)
    return _Part(name, form.schema, form, _one, itemgetter(0), to_bytes(form.pack(value)))


def _immutable_form(annotation: Any) -> Form:
    form = form_of(annotation)
    if form.mutable:
        name = annotation.__name__ if isinstance(annotation, type) else annotation
        raise TypeError(
            f"{name} cannot be replicated here, because it could change while a snapshot is"
            f" written; {form.mutable}"
        )
    return form


def _one(value: Any) -> Iterable[Any]:
    return (value,)
