"""Serializers for scalars, enums, collections and unions.

They are closures, which are faster than methods, because they run for every request and for every
value in a snapshot.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from enum import Enum, Flag
from functools import partial
from typing import Any, NamedTuple

from statemachines.typed.arms import (
    TAG_KEY,
    Schema,
    arms_overlap,
    is_scalar_or_literal,
    make_union,
    union_arms,
    wire_types,
)
from statemachines.typed.encoding import SCALARS, Mismatch, to_bytes
from statemachines.typed.names import validate_name, wire_name

Convert = Callable[[Any], Any]


class Serializer(NamedTuple):
    """A serializer that converts values of one annotation to and from plain data."""

    pack: Convert
    """Converts a value to plain data, or raises ``Mismatch``."""
    unpack: Convert
    """Converts plain data to a value, or raises ``Mismatch``."""
    schema: Schema = ""
    """Describes the plain data that ``unpack`` accepts."""
    mutable: str = ""
    """Names a mutable type within the annotation, and its alternative. Empty if there is none."""


def first_mutability_error(serializers: Iterable[Serializer]) -> str:
    """Return the first non-empty ``Serializer.mutable``."""
    return next((serializer.mutable for serializer in serializers if serializer.mutable), "")


def _join_schemas(schemas: Iterable[Schema]) -> Schema:
    schema = make_union(schemas)
    if schema is None:
        raise TypeError("an empty union cannot be replicated")
    return schema


# --- single values --------------------------------------------------------------------------------


def scalar_serializer(kind: type) -> Serializer:
    """Return the serializer for a type in ``SCALARS``."""
    name, types = kind.__name__, SCALARS[kind]

    def check(value: Any) -> Any:
        if type(value) in types:
            return value
        raise Mismatch(f"{value!r} is not {name}")

    return Serializer(check, check, name)


def literal_serializer(values: Sequence[Any]) -> Serializer:
    """Return the serializer for a ``Literal`` of strings, bytes, integers and booleans."""
    # True == 1, but they are different values.
    allowed_values = [(type(value), value) for value in values]

    def check(value: Any) -> Any:
        if (type(value), value) in allowed_values:
            return value
        raise Mismatch(f"{value!r} is not one of {', '.join(map(repr, values))}")

    return Serializer(
        check, check, _join_schemas({"literal": [to_bytes(each).hex()]} for each in values)
    )


def enum_serializer(kind: type[Enum], members: Iterable[Enum]) -> Serializer:
    """Return the serializer for members of an enum, which are stored by name.

    Values are not stored, because inserting a member renumbers those that use ``auto()``.
    """
    by_name = {member.name: member for member in members}

    def pack(value: Any) -> Any:
        if type(value) is kind and value.name in by_name:
            return value.name
        raise Mismatch(f"{value!r} is not a member of {kind.__name__}: {', '.join(by_name)}")

    def unpack(plain: Any) -> Any:
        if type(plain) is str and plain in by_name:
            return by_name[plain]
        raise Mismatch(f"{plain!r} is not a member of {kind.__name__}")

    return Serializer(pack, unpack, {"enum": sorted(by_name)})


def flags_serializer(kind: type[Flag]) -> Serializer:
    """Return the serializer for a ``Flag``, which is stored as the sorted names of its bits."""
    bits = dict(sorted((str(member.name), member.value) for member in kind))
    mask = sum(bits.values())
    for name, member in kind.__members__.items():
        if member.value & ~mask:
            raise TypeError(f"{kind.__qualname__}.{name} includes a bit that has no member")

    def pack(value: Any) -> Any:
        if type(value) is kind and not value.value & ~mask:
            return tuple([name for name, bit in bits.items() if value.value & bit])
        raise Mismatch(f"{value!r} is not a combination of members of {kind.__name__}")

    def unpack(plain: Any) -> Any:
        if type(plain) is tuple and all(type(name) is str and name in bits for name in plain):
            return kind(sum({bits[name] for name in plain}))
        raise Mismatch(f"{plain!r} is not a combination of members of {kind.__name__}")

    return Serializer(pack, unpack, {"flags": list(bits)})


# --- collections ----------------------------------------------------------------------------------


def _convert_items(convert: Convert, value: Any) -> Any:
    if type(value) is tuple:
        return tuple(map(convert, value))
    raise Mismatch(f"{value!r} is not a tuple")


def variadic_tuple_serializer(item: Serializer) -> Serializer:
    """Return the serializer for ``tuple[X, ...]``."""
    schema = {"items": item.schema}
    return Serializer(
        partial(_convert_items, item.pack),
        partial(_convert_items, item.unpack),
        schema,
        item.mutable,
    )


def fixed_tuple_serializer(items: Sequence[Serializer]) -> Serializer:
    """Return the serializer for a fixed-length tuple."""

    def convert_all(converters: Sequence[Convert], value: Any) -> Any:
        if type(value) is tuple and len(value) == len(converters):
            return tuple([convert(item) for convert, item in zip(converters, value, strict=True)])
        raise Mismatch(f"{value!r} is not a tuple of {len(converters)} items")

    return Serializer(
        partial(convert_all, [item.pack for item in items]),
        partial(convert_all, [item.unpack for item in items]),
        {"tuple": [item.schema for item in items]},
        first_mutability_error(items),
    )


def list_serializer(item: Serializer) -> Serializer:
    """Return the serializer for ``list[X]``, which has the same encoding as ``tuple[X, ...]``."""

    def pack(value: Any) -> Any:
        if isinstance(value, list):
            return tuple(map(item.pack, value))
        raise Mismatch(f"{value!r} is not a list")

    return Serializer(
        pack,
        lambda plain: list(_convert_items(item.unpack, plain)),
        {"items": item.schema},
        "a list is mutable: use tuple[X, ...]",
    )


def set_serializer(kind: type[Any], item: Serializer) -> Serializer:
    """Return the serializer for a set or frozenset, whose items are sorted by their bytes."""
    if item.mutable:
        raise TypeError(f"the items of a set must be immutable, but {item.mutable}")

    def pack(value: Any) -> Any:
        if type(value) is kind:
            return tuple(sorted(map(item.pack, value), key=to_bytes))
        raise Mismatch(f"{value!r} is not a {kind.__name__}")

    return Serializer(
        pack,
        lambda plain: kind(_convert_items(item.unpack, plain)),
        {"set": item.schema},
        "a set is mutable: use frozenset[X]" if kind is set else "",
    )


def dict_serializer(key: Serializer, item: Serializer) -> Serializer:
    """Return the serializer for ``dict[K, V]``, which is stored as pairs in insertion order."""
    if key.mutable:
        raise TypeError(f"the keys of a dict must be immutable, but {key.mutable}")
    pack_key, pack_item, pair = key.pack, item.pack, fixed_tuple_serializer([key, item])

    def pack(value: Any) -> Any:
        if isinstance(value, dict):
            return tuple([(pack_key(k), pack_item(v)) for k, v in value.items()])
        raise Mismatch(f"{value!r} is not a dict")

    return Serializer(
        pack,
        lambda plain: dict(_convert_items(pair.unpack, plain)),
        {"map": [key.schema, item.schema]},
        "a dict is mutable: use tuple[tuple[K, V], ...], or a top-level dict with tuples as keys",
    )


# --- unions ---------------------------------------------------------------------------------------


def optional_serializer(serializer: Serializer) -> Serializer:
    """Return the serializer for ``X | None``."""
    pack, unpack = serializer.pack, serializer.unpack
    return Serializer(
        lambda value: None if value is None else pack(value),
        lambda plain: None if plain is None else unpack(plain),
        _join_schemas([serializer.schema, "NoneType"]),
        serializer.mutable,
    )


def union_serializer(
    scalars: Sequence[Serializer], classes: dict[type, Serializer], text: str
) -> Serializer:
    """Return the serializer for a union.

    A value is encoded as it would be outside the union, so adding an arm keeps stored data
    readable. Only an arm that could be mistaken for another one is tagged with its class's wire
    name. The order of the arms has no effect: ``typing`` caches ``A | B`` and ``B | A`` as one.

    Args:
        scalars: The serializers for the scalar and literal arms, which are never tagged.
        classes: The serializer for each other arm, by the class of its values.
        text: Names the union in errors.
    """
    plain_arms = [
        arm
        for serializer in scalars
        for arm in union_arms(serializer.schema)
        if is_scalar_or_literal(arm)
    ]
    packers: dict[type, list[Convert]] = {}
    unpackers: dict[type, list[Convert]] = {}
    unpackers_by_tag: dict[str, Convert] = {}
    schemas = list(plain_arms)
    for serializer in scalars:
        for kind in dict.fromkeys(
            wire_type for arm in union_arms(serializer.schema) for wire_type in wire_types(arm)
        ):
            packers.setdefault(kind, []).append(serializer.pack)
            unpackers.setdefault(kind, []).append(serializer.unpack)
    for kind, serializer in classes.items():
        other_schemas = [
            *plain_arms,
            *(each.schema for k, each in classes.items() if k is not kind),
        ]
        if any(arms_overlap(serializer.schema, other) for other in other_schemas):
            tag = validate_name(wire_name(kind))
            if tag in unpackers_by_tag:
                raise TypeError(f"{text} has two classes named {tag}: set __wire_name__ in one")
            unpackers_by_tag[tag] = serializer.unpack
            packers[kind] = [partial(_pack_tagged, tag, serializer.pack)]
            schemas.append({"tagged": [tag, serializer.schema]})
        else:
            packers[kind] = [serializer.pack]
            unpackers.setdefault(wire_types(serializer.schema)[0], []).append(serializer.unpack)
            schemas.append(serializer.schema)

    def convert_first_match(converters: Sequence[Convert], value: Any) -> Any:
        if len(converters) == 1:
            return converters[0](value)  # its error names the field that is wrong
        for convert in converters:
            try:
                return convert(value)
            except Mismatch:
                continue
        raise Mismatch(f"{value!r} is not {text}")

    def pack(value: Any) -> Any:
        kind = type(value)
        if kind not in packers and isinstance(value, dict | list):
            kind = dict if isinstance(value, dict) else list
        return convert_first_match(packers.get(kind, ()), value)

    def unpack(plain: Any) -> Any:
        if type(plain) is dict and len(plain) == 1 and TAG_KEY in plain:
            match plain[TAG_KEY]:
                case (str(tag), inner) if tag in unpackers_by_tag:
                    return unpackers_by_tag[tag](inner)
        return convert_first_match(unpackers.get(type(plain), ()), plain)

    return Serializer(
        pack, unpack, _join_schemas(schemas), first_mutability_error(classes.values())
    )


def _pack_tagged(tag: str, pack: Convert, value: Any) -> Any:
    return {TAG_KEY: (tag, pack(value))}


# Names from earlier releases.
Form = Serializer
