"""The fields of a state class: their types, defaults and stored forms."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import Any, NamedTuple, get_args, get_origin

from paxos.core.errors import ConfigurationInvalid
from statemachines.typed.arms import (
    SCALAR_TYPES,
    Schema,
    is_scalar_or_literal,
    schema_content,
    schema_kind,
    union_arms,
)
from statemachines.typed.encoding import from_bytes, to_bytes
from statemachines.typed.names import declared_fields
from statemachines.typed.serialization import form_of, unwrap_annotation
from statemachines.typed.serializers import Convert, Serializer
from statemachines.typed.state import State

CHUNK_BYTES_MAX = 16 * 1024
"""The size of a snapshot chunk. It is small because encoding a chunk blocks the event loop."""

_LOSSY_SCALAR_NAMES = ("Decimal", "time", "datetime")  # a time zone becomes an offset


class ValueCodec(NamedTuple):
    """How a transactional state keeps the values of one annotation.

    Scalars and tuples of them are kept as they are. Records are kept encoded, which saves memory
    and makes snapshots cheap. Either way, a value reads the same before and after a restart.
    """

    serializer: Serializer
    normalize: Convert
    """Validates a value, and returns it as it would come back from a snapshot."""
    store: Convert
    """Validates a value, and returns its stored form."""
    load: Convert | None
    """Converts a stored form to the value. None if they are the same."""


class StateField(NamedTuple):
    """One field of the state."""

    attribute: str
    path: str
    """Names the field in errors."""
    annotation: Any
    kind: type | None
    """``dict``, ``list``, or None for a single value."""
    schema: Schema
    key: ValueCodec
    """The keys of a dictionary."""
    value: ValueCodec
    default_bytes: bytes | None = None
    """The encoded default of a single value. A snapshot omits a value that equals it."""


class StateLayout:
    """A validated state class.

    Args:
        factory: The class.

    Attributes:
        factory: The constructor argument.
        cls: The class of its instances.
        is_transactional: Whether the class derives from ``State``.
        fields: The fields by wire name.
        attributes: The names of the fields in the source.

    Raises:
        TypeError: The class has a field that cannot be replicated.
    """

    def __init__(self, factory: Callable[..., Any]) -> None:
        state, other = factory(), factory()
        self.factory = factory
        self.cls = cls = type(state)
        self.is_transactional = isinstance(state, State)
        if not dataclasses.is_dataclass(cls):
            raise TypeError(f"{cls.__qualname__} is not a dataclass: add @dataclass")
        self.fields: dict[str, StateField] = {}
        for name, wire_name, annotation, *_ in declared_fields(cls):
            path = f"{cls.__qualname__}.{name}"
            try:
                if not hasattr(state, name):
                    raise TypeError("it needs a default")
                field = _build_state_field(
                    name, path, unwrap_annotation(annotation), getattr(state, name)
                )
                default = field.default_bytes
                if default and default != to_bytes(
                    field.value.serializer.pack(getattr(other, name))
                ):
                    raise TypeError(
                        "its default would differ between replicas: set it in a command"
                    )
            except TypeError as error:
                raise TypeError(f"{path}: {error}") from None
            self.fields[wire_name] = field
        self.attributes = tuple(field.attribute for field in self.fields.values())

    def schema(self) -> Schema:
        """Describe the state; see ``statemachines.typed.schema.state_schema``."""
        return {
            "fields": {
                name: [field.schema, (field.default_bytes or to_bytes(())).hex()]
                for name, field in self.fields.items()
            }
        }

    def undeclared_attributes(self, state: object) -> list[str]:
        """Return the attributes of an instance that are not fields."""
        return [name for name in getattr(state, "__dict__", ()) if name not in self.attributes]

    def mismatch_error(self, name: str) -> ConfigurationInvalid:
        """Return the error for a snapshot whose field this class lacks, or cannot decode."""
        return ConfigurationInvalid(
            f"the snapshot's field {name!r} does not match {self.cls.__qualname__}:"
            " it was written by another version of the state machine"
        )


def _build_state_field(name: str, path: str, annotation: Any, value: Any) -> StateField:
    kind, inner = get_origin(annotation), get_args(annotation)
    if kind is set:
        raise TypeError(
            "a set's iteration order differs between replicas: use dict[X, None], which keeps"
            " insertion order"
        )
    if kind in (dict, list) and (type(value) is not kind or value):
        raise TypeError(f"declare it as field(default_factory={kind.__name__})")
    if kind is dict and len(inner) == 2:
        key, item = map(_build_value_codec, inner)
        schema = {"state_dict": [key.serializer.schema, item.serializer.schema]}
        return StateField(name, path, annotation, dict, schema, key, item)
    if kind is list and len(inner) == 1:
        item = _build_value_codec(inner[0])
        return StateField(
            name, path, annotation, list, {"state_list": item.serializer.schema}, item, item
        )
    item = _build_value_codec(annotation)
    default = to_bytes(item.serializer.pack(value))
    return StateField(name, path, annotation, None, item.serializer.schema, item, item, default)


def _build_value_codec(annotation: Any) -> ValueCodec:
    serializer = form_of(annotation)
    if serializer.mutable:
        name = annotation.__name__ if isinstance(annotation, type) else annotation
        raise TypeError(
            f"{name} cannot be replicated here, because it could change while a snapshot is"
            f" written; {serializer.mutable}"
        )
    pack, unpack = serializer.pack, serializer.unpack

    def encode(value: Any) -> bytes:
        return to_bytes(pack(value))

    def decode(data: bytes) -> Any:
        return unpack(from_bytes(data))

    def round_trip(value: Any) -> Any:
        return decode(encode(value))

    leaves = _leaf_schemas(serializer.schema)
    if not all(map(is_scalar_or_literal, leaves)):
        return ValueCodec(serializer, round_trip, encode, decode)
    normalize = round_trip if any(each in _LOSSY_SCALAR_NAMES for each in leaves) else pack
    if schema_kind(serializer.schema) == "tuple" and normalize is pack:
        normalize = _make_tuple_validator(schema_content(serializer.schema), pack)
    return ValueCodec(serializer, normalize, normalize, None)


def _make_tuple_validator(schemas: list[Schema], pack: Convert) -> Convert:
    """Return a faster ``pack`` for a tuple whose items have exactly the annotated scalar types."""
    types = [SCALAR_TYPES[each][0] if isinstance(each, str) else None for each in schemas]
    return lambda value: (
        value if type(value) is tuple and [*map(type, value)] == types else pack(value)
    )


def _leaf_schemas(schema: Schema) -> list[Schema]:
    """Return the types in a schema, looking through unions and tuples."""
    leaves: list[Schema] = []
    for arm in union_arms(schema):
        if schema_kind(arm) == "items":
            leaves += _leaf_schemas(schema_content(arm))
        elif schema_kind(arm) == "tuple":
            leaves += [leaf for each in schema_content(arm) for leaf in _leaf_schemas(each)]
        else:
            leaves.append(arm)
    return leaves
