"""Serializers for JSON values: ``Any``, ``TypedDict``, and the dictionaries and unions of those.

Their plain data is the value itself, with tuples for lists. Stored tasks have their
arguments in this form, so it cannot change.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, get_args, get_origin

from statemachines.typed.codec.arms import (
    ANY_SCHEMA,
    OPTIONAL_KEY,
    TAG_KEY,
    Schema,
    arms_overlap,
    is_scalar_or_literal,
    kinds_in,
    make_union,
    outline_of,
    schema_kind,
    union_arms,
    wire_types,
)
from statemachines.typed.codec.compatibility import describe
from statemachines.typed.codec.serializers import Convert, Serializer, first_mutability_error
from statemachines.typed.codec.validation import extract_tag
from statemachines.typed.values.annotations import NESTING_MAX, alternatives
from statemachines.typed.values.dates import real_class, real_value
from statemachines.typed.values.encoding import SCALARS, Mismatch
from statemachines.typed.values.names import is_typed_dict
from statemachines.typed.values.nesting import call_with_stack, pack_within_limit
from statemachines.typed.values.switches import old_values


def is_json(annotation: Any, within: tuple[Any, ...] = ()) -> bool:
    """Whether lists, dictionaries and unions lead to ``Any``, a ``TypedDict`` or themselves."""
    for each in alternatives(annotation):
        kind = get_origin(each) or each
        if each is Any or is_typed_dict(kind) or each in within or len(within) > NESTING_MAX:
            return True
        if kind in (dict, list) and any(is_json(p, (*within, each)) for p in get_args(each)):
            return True
    return False


def _class_of(value: Any) -> Any:
    # A dictionary of the state only claims to be a ``dict``. The old rules refuse to enqueue it.
    return type(value) if old_values() else value.__class__


def _check_object(value: Any) -> None:
    if type(value) is not dict and _class_of(value) is not dict:
        hint = ": convert it with dict(...)" if isinstance(value, Mapping) else ""
        raise Mismatch(f"{value!r} is not a dict{hint}")
    for key in value:
        if type(key) is not str:
            raise Mismatch(f"the key {key!r} is not str: a JSON value has only str keys")


# --- Any ------------------------------------------------------------------------------------------


def _pack_any(value: Any) -> Any:
    if type(value) in SCALARS:
        return value
    kind = _class_of(value)
    if kind is list:
        return tuple([_pack_any(each) for each in value])
    if kind is dict:
        _check_object(value)
        return {key: _pack_any(each) for key, each in value.items()}
    if real_class(type(value)) in SCALARS:
        return real_value(value)
    raise Mismatch(
        f"this {kind.__name__} is not a scalar, a list or a dict with str keys, so it would not"
        " come back from Any: convert it, or name its type in the annotation"
    )


def _unpack_any(plain: Any) -> Any:
    if type(plain) in SCALARS:
        return plain
    if type(plain) is tuple:
        return [_unpack_any(each) for each in plain]
    _check_object(plain)
    return {key: _unpack_any(each) for key, each in plain.items()}


ANY_SERIALIZER = Serializer(
    lambda value: value if type(value) in SCALARS else pack_within_limit(_pack_any, value),
    lambda plain: plain if type(plain) in SCALARS else call_with_stack(_unpack_any, plain),
    ANY_SCHEMA,
    "Any can be a list or dict, which is mutable",
)


# --- dictionaries ---------------------------------------------------------------------------------


def object_serializer(item: Serializer) -> Serializer:
    """Return the serializer for ``dict[str, X]``, where ``X`` is a JSON type."""

    def convert_all(convert: Convert, value: Any) -> Any:
        _check_object(value)
        return {key: convert(each) for key, each in value.items()}

    return Serializer(
        partial(convert_all, item.pack),
        partial(convert_all, item.unpack),
        {"object": item.schema},
        "a dict is mutable: use tuple[tuple[K, V], ...]",
    )


def typed_dict_serializer(
    name: str, items: Mapping[str, Serializer], required: Collection[str]
) -> Serializer:
    """Return the serializer for a ``TypedDict``. A value keeps the order of its keys."""
    # Literals come first, so that a union does not descend into the wrong alternative.
    keys = sorted(items, key=lambda key: (schema_kind(items[key].schema) != "literal", key))

    def convert_all(converters: Mapping[str, Convert], value: Any) -> Any:
        _check_object(value)
        for key in (key for key in value if key not in converters):
            raise Mismatch(f"{name} has no key {key!r}")
        for key in (key for key in required if key not in value):
            raise Mismatch(f"{name} needs the key {key!r}")
        result = dict.fromkeys(value)
        for key, convert in converters.items():
            try:
                if key in result:
                    result[key] = convert(value[key])
            except Mismatch as error:
                raise Mismatch(f"{name}.{key}: {error}") from None
        return result

    return Serializer(
        partial(convert_all, {key: items[key].pack for key in keys}),
        partial(convert_all, {key: items[key].unpack for key in keys}),
        typed_dict_schema({key: each.schema for key, each in items.items()}, required),
        f"{name} is a TypedDict, which is mutable: use a frozen dataclass",
    )


def typed_dict_schema(items: Mapping[str, Schema], required: Collection[str]) -> Schema:
    """Return the schema of a ``TypedDict``, given that of each key."""
    return {
        "typed_dict": {
            k: [items[k], None if k in required else OPTIONAL_KEY] for k in sorted(items)
        }
    }


# --- unions ---------------------------------------------------------------------------------------


class Alternative(NamedTuple):
    """An alternative of a union that includes a JSON type."""

    name: str
    """Its tag, if it needs one."""
    cls: Any
    """The class of its values. None if they can have several."""
    serializer: Serializer
    has_json: bool


def sort_alternatives(arms: Sequence[Alternative]) -> list[Alternative]:
    """Return an order that is the same in every process, unlike that of the annotation."""

    def key(arm: Alternative) -> tuple[Any, ...]:
        schema = outline_of(arm.serializer.schema)
        return (
            not is_scalar_or_literal(schema),
            not arm.has_json,
            schema == ANY_SCHEMA,
            describe(schema),
            arm.name,
        )

    return sorted(arms, key=key)


def json_union_serializer(arms: Sequence[Alternative], text: str) -> Serializer:
    """Return the serializer for a union that includes a JSON type.

    Its alternatives can overlap, so the first one that matches decodes a value. A value that would
    come back as something else is tagged, such as the tuple in ``list[Any] | tuple[int, ...]``.
    """
    union = _JsonUnion(arms, text)
    schema = make_union(union.schemas)
    assert schema is not None
    mutable = first_mutability_error(each.serializer for each in arms)
    return Serializer(union.pack, union.unpack, schema, mutable)


class _JsonUnion:
    def __init__(self, arms: Sequence[Alternative], text: str) -> None:
        self._text = text
        self._packers: list[tuple[Alternative, bool, bool]] = []
        self._by_type: dict[type, list[Convert]] = {}
        self._by_tag: dict[str, Convert] = {}
        self.schemas: list[Schema] = []
        name_counts = Counter(each.name for each in arms)
        for position, arm in enumerate(arms):
            schema = arm.serializer.schema
            others = [*arms[:position], *arms[position + 1 :]]
            # Records need their defaults added, so the schema alone must identify them.
            needs_tag = "fields" in kinds_in(schema) and any(_overlaps(arm, e) for e in others)
            may_be_misread = any(_overlaps(arm, each) for each in arms[:position])
            if needs_tag and name_counts[arm.name] > 1:
                raise TypeError(
                    f"{text} has two {arm.name} types, whose values cannot be told apart: wrap each"
                    " in a frozen dataclass"
                )
            if (needs_tag or may_be_misread) and name_counts[arm.name] == 1:
                self._by_tag[arm.name] = arm.serializer.unpack
                self.schemas.append({"tagged": [arm.name, schema]})
            if not needs_tag:
                self.schemas.append(schema)
                for kind in dict.fromkeys(k for a in union_arms(schema) for k in wire_types(a)):
                    self._by_type.setdefault(kind, []).append(arm.serializer.unpack)
            self._packers.append((arm, needs_tag, may_be_misread))

    def pack(self, value: Any) -> Any:
        errors = []
        for arm, needs_tag, may_be_misread in self._packers:
            if arm.cls is not None and not isinstance(value, arm.cls):
                continue
            try:
                plain = arm.serializer.pack(value)
            except Mismatch as error:
                errors += [error] if arm.cls or arm.has_json else []
                continue
            is_doubtful = may_be_misread or extract_tag(plain) in self._by_tag
            if not needs_tag and (not is_doubtful or self._comes_back(arm, plain)):
                return plain
            if arm.name in self._by_tag:
                return {TAG_KEY: (arm.name, plain)}
            raise Mismatch(
                f"this {value.__class__.__name__} would come back as another alternative of"
                f" {self._text}: wrap each in a dataclass"
            )
        raise self._no_match_error(errors, value)

    def _comes_back(self, arm: Alternative, plain: Any) -> bool:
        if old_values():
            return True  # an enqueued task must have the bytes that it had in its log
        with suppress(Mismatch):
            values = self.unpack(plain), arm.serializer.unpack(plain)
            return call_with_stack(repr, values[0]) == call_with_stack(repr, values[1])
        return False

    def unpack(self, plain: Any) -> Any:
        if (tag := extract_tag(plain)) in self._by_tag:
            return self._by_tag[tag](plain[TAG_KEY][1])
        errors = []
        for unpack in self._by_type.get(type(plain), ()):
            try:
                return unpack(plain)
            except Mismatch as error:
                errors.append(error)
        raise self._no_match_error(errors, plain)

    def _no_match_error(self, errors: list[Mismatch], value: Any) -> Mismatch:
        if len(errors) == 1:
            return errors[0]
        reasons = f" ({'; '.join(map(str, errors))})" if errors else ""
        return Mismatch(f"this {value.__class__.__name__} is not {self._text}{reasons}")


def _overlaps(one: Alternative, other: Alternative) -> bool:
    """Whether the two could decode the same plain data to different values."""
    return any(
        arms_overlap(a, b) and not (_decodes_as_it_is(a, b) and _decodes_as_it_is(b, a))
        for a in union_arms(one.serializer.schema)
        for b in union_arms(other.serializer.schema)
    )


def _decodes_as_it_is(arm: Schema, other: Schema) -> bool:
    return is_scalar_or_literal(arm) or (arm == ANY_SCHEMA and is_scalar_or_literal(other))
