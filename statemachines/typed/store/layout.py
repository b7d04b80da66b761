"""The fields of a state class: their types, defaults and stored forms."""

from __future__ import annotations

import dataclasses
import decimal
import warnings
from collections import Counter, defaultdict
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple, get_args, get_origin
from zlib import crc32

from paxos.core.errors import ConfigurationInvalid
from statemachines.typed.codec.arms import (
    SCALAR_TYPES,
    Schema,
    is_plain,
    leaf_schemas,
    schema_content,
    schema_kind,
)
from statemachines.typed.codec.serialization import (
    annotation_of_default,
    encode_default,
    form_of,
    unwrap_annotation,
)
from statemachines.typed.codec.serializers import Convert, Serializer
from statemachines.typed.codec.stored import StoredForm
from statemachines.typed.indexes.entries import StoredIndex
from statemachines.typed.indexes.index import find_indexes
from statemachines.typed.store.constants import SharedConstants
from statemachines.typed.values.dates import Real
from statemachines.typed.values.decimal_context import settings_of
from statemachines.typed.values.encoding import from_bytes, to_bytes
from statemachines.typed.values.names import declared_fields
from statemachines.typed.values.records import Decoding
from statemachines.typed.values.sorted_map import SortedMap
from statemachines.typed.values.state import State, StateError
from statemachines.typed.values.zones import ZoneError, split_zones, without_zones

CHUNK_BYTES_MAX = 16 * 1024
"""The size of a snapshot chunk. It is small because encoding a chunk blocks the event loop."""

_LOSSY_SCALAR_NAMES = ("Decimal", "time", "datetime")  # the plain store keeps only an offset

_CONTAINER_KINDS: dict[Any, type] = {
    list: list,
    dict: dict,
    defaultdict: dict,
    SortedMap: SortedMap,
}
_CONTAINER_SCHEMAS: dict[type, str] = {
    list: "state_list",
    dict: "state_dict",
    SortedMap: "state_sorted",
}


class ValueCodec(NamedTuple):
    """How the plain store keeps the values of one annotation, and how snapshots hold keys.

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
    """``dict``, ``list``, ``SortedMap``, or None for a single value."""
    schema: Schema
    key: ValueCodec
    """The keys of a dictionary."""
    value: ValueCodec
    key_form: StoredForm
    """The same two for ``ObjectStore``."""
    value_form: StoredForm
    indexes: list[StoredIndex]
    """The indexes that its store keeps up to date."""
    default_bytes: bytes | None = None
    """The encoded default, unless it is an empty container. A snapshot omits an equal value."""
    needs_object_store: str = ""
    """Why only ``ObjectStore`` can hold the field, or empty."""
    checksum_seed: int = 0
    """Identifies the field in effects."""
    by_item: StateField | None = None
    """For a ``Counter``, the field as a dictionary, which is how it is held."""


class StateLayout:
    """A validated state class.

    Args:
        factory: The class.

    Attributes:
        factory: Creates the initial state.
        cls: The class of its instances.
        is_transactional: Whether the class derives from ``State``.
        fields: The fields by wire name.
        attributes: The names of the fields in the source.
        needs_object_store: Whether a field has a type that only ``ObjectStore`` can hold.
        has_sets: Whether a field can hold a ``set``.
        caches_sets: Whether a key or list item can hold a set. Those stay decoded between calls.
        depends_on_switch: Whether its store is built differently under ``old_values``.
        zoned_defaults: The fields whose default has a time zone that the initial state lacks. That
            state is not in the log, so it must be the same at every feature level.
        constants: The mutable constants that its commands may store, if the scan has found any.
        decimal_context: The context in which it was created.
        decimal_settings: The context that the program asks for, which a new cluster records. It
            differs if a node's thread has called the factory; see ``paxos.cluster.machines``.

    Raises:
        TypeError: The class has a field that cannot be replicated.
    """

    def __init__(self, factory: Callable[..., Any]) -> None:
        state = factory()
        other = factory()
        self.factory = factory
        self.cls = cls = type(state)
        self.is_transactional = isinstance(state, State)
        if not dataclasses.is_dataclass(cls):
            raise TypeError(f"{cls.__qualname__} is not a dataclass: add @dataclass")
        self.constants: SharedConstants | None = None
        self.decimal_context = decimal.getcontext().copy()
        self.decimal_settings = settings_of(self.decimal_context)
        self.fields: dict[str, StateField] = {}
        errors = []
        for name, wire_name, annotation, *_ in declared_fields(cls):
            path = f"{cls.__qualname__}.{name}"
            try:
                if not hasattr(state, name):
                    raise TypeError("it needs a default")
                values = getattr(state, name), getattr(other, name)
                field = _build_state_field(name, path, annotation, *values)
                field = field._replace(checksum_seed=crc32(wire_name.encode()))
                self.fields[wire_name] = field._replace(by_item=_describe_by_item(field))
                if field.needs_object_store and not self.is_transactional:
                    raise TypeError(
                        f"derive {cls.__qualname__} from typed.State. Otherwise this field could"
                        f" change while a snapshot is written; {field.needs_object_store}"
                    )
            except TypeError as error:
                errors.append(f"{path}: {error}")
        if errors:
            raise TypeError("\n".join(errors))
        self._add_own_indexes()
        self.attributes = tuple(field.attribute for field in self.fields.values())
        self.needs_object_store = any(each.needs_object_store for each in self.fields.values())
        forms = [form for f in self.fields.values() for form in (f.key_form, f.value_form)]
        self.classes: tuple[type, ...] = (cls, *(each for form in forms for each in form.classes))
        """The state class, and then the classes that it can hold."""
        self.has_sets = any(set in each.value_form.classes for each in self.fields.values())
        self.caches_sets = any(
            f.kind and frozenset in f.key_form.classes for f in self.fields.values()
        )
        self.depends_on_switch = self.caches_sets or any(f.by_item for f in self.fields.values())
        self.zoned_defaults = [
            each
            for each in self.fields.values()
            if self.is_transactional and _has_zones(each, getattr(state, each.attribute))
        ]
        if self.zoned_defaults:
            self.factory = partial(_create_without_zones, factory, self.zoned_defaults)

    def initial_state(self) -> Any:
        """Return a new state. A snapshot omits defaults, so a computed one must never vary."""
        with decimal.localcontext(self.decimal_context):
            return self.factory()

    def _add_own_indexes(self) -> None:
        for spec in find_indexes(self.cls):
            if not self.is_transactional:
                raise TypeError(
                    f"the index {spec.label} needs a state that derives from typed.State. Without"
                    " it, every lookup would sort the records"
                )
            field = next(f for f in self.fields.values() if f.attribute == spec.field)
            if field.kind is None:
                raise TypeError(
                    f"the index {spec.label}: {field.attribute} is stored as a whole, so it cannot"
                    " have one: make it a dict, defaultdict or typed.SortedMap"
                )
            for each in (c for a in (*spec.attributes, spec.key) for c in a.custom_orders):
                # Not an error, because the program may not depend on that order.
                warnings.warn(
                    f"the index {spec.label} sorts {each.__qualname__} by its fields, and never"
                    " calls its __lt__: use @dataclass(order=True) instead, or index the fields to"
                    " sort by",
                    stacklevel=2,
                )
            field.indexes.append(StoredIndex(spec, field.key_form, field.value_form))

    def add_indexes_of(self, successor: StateLayout) -> None:
        """Also keep the indexes of the next version, which takes over the items as they are.

        A node then builds them when it starts. At the switch, all nodes would pause for it at once.
        """
        for name, field in self.fields.items():
            if (new := successor.fields.get(name)) is not None and shares_items(field, new):
                known = [each.spec for each in field.indexes]
                field.indexes.extend(each for each in new.indexes if each.spec not in known)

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

    def undeclared_attribute_error(self, name: str) -> StateError:
        """Return the error for an attribute that a call has set, and that is not a field."""
        return StateError(
            f"{self.cls.__qualname__}.{name} is not a field: declare it with a type annotation, or"
            " correct its spelling"
        )

    def mismatch_error(self, name: str) -> ConfigurationInvalid:
        """Return the error for a snapshot whose field this class lacks, or cannot decode."""
        return ConfigurationInvalid(
            f"the snapshot's field {name!r} does not match {self.cls.__qualname__}:"
            " it was written by another version of the state machine"
        )


def shares_items(old: StateField, new: StateField) -> bool:
    """Whether a compatible dictionary has the same stored keys and values in both classes."""
    is_same_form = old.value_form.is_encoded == new.value_form.is_encoded
    return old.kind is not None and is_same_form and not (old.key.load or new.key.load)


def _describe_by_item(field: StateField) -> StateField | None:
    if get_origin(field.annotation) is not Counter:
        return None
    key_form = StoredForm(get_args(field.annotation)[0], is_key=True)
    return field._replace(kind=dict, key_form=key_form, value_form=StoredForm(int))


def _has_zones(field: StateField, value: Any) -> bool:
    if Real.DATETIME not in (*field.key_form.classes, *field.value_form.classes):
        return False
    try:
        return bool(split_zones(form_of(field.annotation, default=value).pack(value))[1])
    except ZoneError:
        return True


def _create_without_zones(
    factory: Callable[..., Any], fields: list[StateField], **values: Any
) -> Any:
    state = factory(**values)
    for field in (each for each in fields if each.attribute not in values):
        value = getattr(state, field.attribute)
        serializer = form_of(field.annotation, (), Decoding.STORED | Decoding.FIELDS_SET, value)
        setattr(state, field.attribute, serializer.unpack(without_zones(serializer.pack(value))))
    return state


def _build_state_field(name: str, path: str, annotation: Any, value: Any, other: Any) -> StateField:
    """Describe a field, given its values in two new states."""
    annotation = unwrap_annotation(annotation_of_default(annotation, value))
    origin, inner = get_origin(annotation), get_args(annotation)
    serializer = form_of(annotation, default=value)
    kind = _CONTAINER_KINDS.get(origin)
    if kind and value.__class__ is not origin:
        factory = "lambda: defaultdict(...)" if origin is defaultdict else kind.__name__
        raise TypeError(f"declare it as field(default_factory={factory})")
    # This refuses what only a request can hold.
    form_of(annotation, decoding=Decoding.STATE, default=value).pack(value)
    default = encode_default(serializer.pack(value))
    if default != encode_default(serializer.pack(other)):
        raise TypeError("its default would differ between replicas: set it in a command")
    item = key = _build_value_codec(inner[-1] if kind else annotation)
    form = key_form = StoredForm(inner[-1] if kind else annotation)
    if kind in (dict, SortedMap):
        key = _build_value_codec(inner[0])
        key_form = StoredForm(inner[0], is_key=True)
    if origin is defaultdict:
        form.encode(value.default_factory())
    schema = item.serializer.schema
    if kind is not None:
        content = schema if kind is list else [key.serializer.schema, schema]
        schema = {_CONTAINER_SCHEMAS[kind]: content}
    reason = item.serializer.mutable
    if kind and (value or origin not in (dict, list)):
        reason = "use an empty dict or list"
    default_bytes = default if kind is None or value else None
    return StateField(
        name, path, annotation, kind, schema, key, item, key_form, form, [], default_bytes, reason
    )


def _build_value_codec(annotation: Any) -> ValueCodec:
    serializer = form_of(annotation)
    pack = serializer.pack
    unpack = serializer.unpack

    def encode(value: Any) -> bytes:
        return to_bytes(pack(value))

    def decode(data: bytes) -> Any:
        return unpack(from_bytes(data))

    def round_trip(value: Any) -> Any:
        return decode(encode(value))

    leaves = leaf_schemas(serializer.schema)
    if not is_plain(serializer.schema):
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
