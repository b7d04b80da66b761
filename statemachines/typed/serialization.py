"""Annotation-driven serialization for typed state machines.

``form_of`` builds a serializer from a type annotation, and defines which types are supported. A
decoded value equals the original and has the same type. Decoding creates a new object for every
mutable value, so a request shares none with the state or with another request.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterator, Sequence
from enum import Enum, Flag
from functools import cache, partial
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, NamedTuple, NewType, Union, get_args, get_origin

from statemachines.typed import serializers
from statemachines.typed.encoding import ITEMS_MAX, SCALARS, Mismatch, from_bytes, packer, to_bytes
from statemachines.typed.names import (
    DeclaredField,
    annotations_of,
    declared_fields,
    is_named_tuple,
    is_pydantic_model,
    is_record,
)
from statemachines.typed.records import Decoding, make_record_factory
from statemachines.typed.serializers import Serializer

__all__ = [
    "ITEMS_MAX",
    "SCALARS",
    "Mismatch",
    "Serializer",
    "annotations_of",
    "form_of",
    "from_bytes",
    "packer",
    "record_fields",
    "record_serializer",
    "to_bytes",
    "unwrap_annotation",
]

_SUPPORTED_TYPES_TEXT = (
    "None, bool, int, float, str, bytes, Decimal, UUID, date, time, datetime, timedelta, enums,"
    " Literal, frozen dataclasses and pydantic models, named tuples, unions, tuple[X, ...],"
    " tuple[X, Y], frozenset[X], and outside the state list[X], set[X] and dict[K, V]"
)
_EMPTY_FACTORIES = (list, dict, set, frozenset, tuple)
_NESTING_MAX = 64  # only a recursive type alias gets this deep

Within = tuple[Any, ...]


def unwrap_annotation(annotation: Any) -> Any:
    """Strip ``Annotated``, ``Final``, ``NewType`` and type aliases, which have no encoding."""
    for _ in range(_NESTING_MAX):
        if get_origin(annotation) in (Annotated, Final):
            annotation = get_args(annotation)[0]
        elif isinstance(annotation, NewType):
            annotation = annotation.__supertype__
        elif type(annotation).__name__ == "TypeAliasType":  # not in typing before Python 3.12
            annotation = annotation.__value__
        else:
            break
    return NoneType if annotation is None else annotation


def form_of(
    annotation: Any, within: Within = (), decoding: Decoding = Decoding.STORED
) -> Serializer:
    """Return the serializer for an annotation.

    Args:
        annotation: The evaluated annotation, not a string.
        within: The enclosing annotations, which are used to detect recursive types.
        decoding: What the constructors of records may do to decoded values.

    Raises:
        TypeError: The annotation includes an unsupported type.
    """
    annotation = unwrap_annotation(annotation)
    kind, inner = get_origin(annotation), get_args(annotation)
    if kind is None and isinstance(annotation, type):
        return _class_serializer(annotation, within, decoding)
    if len(within) > _NESTING_MAX:
        raise TypeError(f"{annotation} is recursive, which is not supported")
    within = (*within, annotation)
    build = partial(form_of, within=within, decoding=decoding)
    if kind in (Union, UnionType, Literal):
        return _union_serializer(annotation, build)
    if kind is tuple and inner:
        if inner[-1] is Ellipsis:
            return serializers.variadic_tuple_serializer(build(inner[0]))
        return serializers.fixed_tuple_serializer([build(each) for each in inner])
    if kind is list and len(inner) == 1:
        return serializers.list_serializer(build(inner[0]))
    if kind in (set, frozenset) and len(inner) == 1:
        return serializers.set_serializer(kind, build(inner[0]))
    if kind is dict and len(inner) == 2:
        return serializers.dict_serializer(build(inner[0]), build(inner[1]))
    raise _unsupported_type_error(annotation)


def _unsupported_type_error(annotation: Any) -> TypeError:
    return TypeError(f"{annotation} cannot be replicated; supported types: {_SUPPORTED_TYPES_TEXT}")


def _class_serializer(cls: type, enclosing_types: Within, decoding: Decoding) -> Serializer:
    if cls in SCALARS:
        return serializers.scalar_serializer(cls)
    if issubclass(cls, Flag):
        return serializers.flags_serializer(cls)
    if issubclass(cls, Enum):
        return serializers.enum_serializer(cls, cls)
    if is_record(cls):
        return _build_record_serializer(
            cls, record_fields(cls, enclosing_types, decoding), decoding
        )
    raise _unsupported_type_error(cls)


# --- unions ---------------------------------------------------------------------------------------


def _flatten_union(annotation: Any) -> Iterator[Any]:
    annotation = unwrap_annotation(annotation)
    if get_origin(annotation) in (Union, UnionType):
        for each in get_args(annotation):
            yield from _flatten_union(each)
    else:
        yield annotation


def _union_serializer(annotation: Any, build: Callable[[Any], Serializer]) -> Serializer:
    """Return the serializer for a union, or for a ``Literal``, which is a union of values."""
    alternatives = list(_flatten_union(annotation))
    values = [v for each in alternatives if get_origin(each) is Literal for v in get_args(each)]
    types = [each for each in alternatives if get_origin(each) is not Literal]
    is_optional = NoneType in types or None in values
    plain: list[Serializer] = []
    classes: dict[type, Serializer] = {}
    for each in (each for each in types if each is not NoneType):
        serializer, kind = build(each), get_origin(each) or each
        if kind in SCALARS:
            plain.append(serializer)
        elif classes.setdefault(kind, serializer).schema != serializer.schema:
            raise TypeError(
                f"{annotation} has two {kind.__name__} types, whose values cannot be told apart:"
                " wrap each in a frozen dataclass"
            )
    members = [value for value in values if isinstance(value, Enum)]
    for kind in dict.fromkeys(type(member) for member in members):
        if issubclass(kind, Flag):
            raise TypeError(f"{annotation} cannot be replicated: use {kind.__name__} itself")
        classes.setdefault(
            kind, serializers.enum_serializer(kind, [m for m in members if type(m) is kind])
        )
    if constants := [v for v in values if v is not None and not isinstance(v, Enum)]:
        if any(type(value) not in (str, bytes, int, bool) for value in constants):
            raise _unsupported_type_error(annotation)
        plain.append(serializers.literal_serializer(constants))
    arms = [*plain, *classes.values()]
    if not arms:
        return serializers.scalar_serializer(NoneType)
    serializer = (
        arms[0] if len(arms) == 1 else serializers.union_serializer(plain, classes, str(annotation))
    )
    return serializers.optional_serializer(serializer) if is_optional else serializer


# --- records --------------------------------------------------------------------------------------


class _Field(NamedTuple):
    name: str
    wire_name: str
    serializer: Serializer
    default: Any = None
    default_bytes: bytes | None = None
    """None if there is no default."""


@cache
def record_serializer(cls: type, decoding: Decoding = Decoding.CONVERTING) -> Serializer:
    """Return the cached serializer for a request class."""
    if not dataclasses.is_dataclass(cls):
        raise TypeError(f"{cls.__qualname__} is not a dataclass: add @dataclass(frozen=True)")
    return form_of(cls, (), decoding)


def _build_record_serializer(cls: type, fields: Sequence[_Field], decoding: Decoding) -> Serializer:
    """Return the serializer for a dataclass: a map of the fields that differ from their defaults.

    Adding a field with a default is therefore backward compatible: the encoding is unchanged as
    long as the field is not used.
    """
    packers = [
        (name, wire_name, serializer.pack, default, encoded)
        for name, wire_name, serializer, default, encoded in fields
    ]
    unpackers = {field.wire_name: (field.name, field.serializer.unpack) for field in fields}
    required_names = frozenset(field.wire_name for field in fields if field.default_bytes is None)
    # A mutable default is decoded for each value, because ``apply`` could modify a shared one.
    mutable_defaults = {
        field.wire_name: from_bytes(field.default_bytes)
        for field in fields
        if field.serializer.mutable and field.default_bytes is not None
    }
    defaults = {field.name: field.default for field in fields if field.default_bytes is not None}
    build = make_record_factory(
        cls, defaults, decoding, is_mutable=any(f.serializer.mutable for f in fields)
    )

    def pack(value: Any) -> Any:
        if type(value) is not cls:
            raise Mismatch(f"{value!r} is not {cls.__name__}")
        packed = {}
        for name, wire_name, pack_field, default, default_bytes in packers:
            item = getattr(value, name)
            try:
                plain = pack_field(item)
                # Compare the bytes too: True == 1 in Python, but they encode differently.
                if default_bytes is None or to_bytes(plain) != default_bytes or item != default:
                    packed[wire_name] = plain
            except Mismatch as error:
                raise Mismatch(f"{cls.__name__}.{name}: {error}") from None
        return packed

    def unpack(plain: Any) -> Any:
        if type(plain) is not dict or not required_names <= plain.keys() <= unpackers.keys():
            raise Mismatch(f"{plain!r} does not have the fields of {cls.__name__}")
        values = {}
        for wire_name, each in (mutable_defaults | plain if mutable_defaults else plain).items():
            name, unpack_field = unpackers[wire_name]
            values[name] = unpack_field(each)
        return build(values)

    schema = {
        wire_name: [serializer.schema, None if default_bytes is None else default_bytes.hex()]
        for _, wire_name, serializer, _, default_bytes in fields
    }
    mutability_errors = (
        f"in {cls.__name__}.{f.name}, {f.serializer.mutable}"
        for f in fields
        if f.serializer.mutable
    )
    return Serializer(pack, unpack, {"fields": schema}, next(mutability_errors, ""))


def record_fields(
    cls: type, enclosing_types: Within = (), decoding: Decoding = Decoding.STORED
) -> list[_Field]:
    """Return the fields of a record class, or raise TypeError if it cannot be replicated."""
    name = cls.__qualname__
    if cls in enclosing_types:
        raise TypeError(f"{name} is recursive, which is not supported")
    if is_pydantic_model(cls):
        _check_pydantic_model(cls)
    elif not is_named_tuple(cls) and not cls.__dataclass_params__.frozen:  # type: ignore[attr-defined]
        raise TypeError(f"{name} is mutable: declare it with @dataclass(frozen=True)")
    fields = []
    for declared_field in declared_fields(cls):
        try:
            fields.append(_build_field(cls, declared_field, (*enclosing_types, cls), decoding))
        except TypeError as error:
            raise TypeError(f"{name}.{declared_field.name}: {error}") from None
    return fields


def _check_pydantic_model(cls: Any) -> None:
    name = cls.__qualname__
    if not cls.model_config.get("frozen"):
        raise TypeError(f"{name} is mutable: declare it as class {name}(BaseModel, frozen=True)")
    if cls.model_config.get("extra") == "allow" or cls.__private_attributes__:
        raise TypeError(f"{name} has extra or private attributes, which would be lost: use fields")
    if cls.__pydantic_root_model__:
        raise TypeError(f"{name} is a RootModel, which is not supported: use the type of its root")


def _build_field(
    cls: type, declared_field: DeclaredField, enclosing_types: Within, decoding: Decoding
) -> _Field:
    name, wire_name, annotation, default, factory, init = declared_field
    if not init:
        raise TypeError("init=False is not supported: use a property")
    serializer = form_of(annotation, enclosing_types, decoding)
    if (get_origin(factory) or factory) in _EMPTY_FACTORIES:
        default = factory()
    elif factory is not dataclasses.MISSING and not getattr(cls, "__sent_by_clients__", False):
        # In a request, the factory runs once, in the client, and the value is always sent. Other
        # records may be created by ``apply``, where it could return a different value per replica.
        raise TypeError("use a plain default, or an empty collection as default_factory")
    if default is dataclasses.MISSING:
        return _Field(name, wire_name, serializer)
    plain = serializer.pack(default)
    return _Field(
        name,
        wire_name,
        serializer,
        serializer.unpack(plain) if serializer.mutable else default,
        to_bytes(plain),
    )
