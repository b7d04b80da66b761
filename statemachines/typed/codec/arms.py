"""Schemas as sets of alternatives ("arms"), and the canonical schema for a set of arms.

``statemachines.typed.schema`` describes the schema format.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator
from typing import Any, cast

from statemachines.typed.values.encoding import SCALARS, Secret, from_bytes, to_bytes

Schema = str | dict[str, Any]

NONE_SCHEMA = "NoneType"
SCALAR_TYPES = {scalar.__name__: types for scalar, types in SCALARS.items()}
"""The types of the values that each scalar schema accepts."""

TAG_KEY = ""
"""The only key of the map that holds a tagged value. No field has this name."""

ANY_SCHEMA: Schema = {"json": None}

OPTIONAL_KEY = ""
"""Takes the place of the default for a key that a ``TypedDict`` may lack."""

SINGLE_ITEM_KINDS = ("items", "set", "state_list", "object")
MULTI_ITEM_KINDS = ("tuple", "map", "state_dict", "state_sorted")
RECORD_KINDS = ("fields", "typed_dict")
LEVEL_10_KINDS = {
    "recursive": "a recursive type",
    "json": "a JSON value",
    "object": "a JSON value",
    "typed_dict": "a TypedDict",
    "text": "a URL, path or IP address",
    "secret": "a secret",
}
"""The kinds that need feature level 10, and their names in errors."""

_WIRE_TYPES: dict[str, tuple[type, ...]] = {
    **dict.fromkeys(("items", "tuple", "set", "map", "flags"), (tuple,)),
    **dict.fromkeys(("enum", "text"), (str,)),
    "secret": (Secret,),
    "json": (*SCALARS, tuple, dict),
}
_BOOLEAN_LITERALS: list[Schema] = [{"literal": [to_bytes(each).hex()]} for each in (False, True)]


class Reference(dict[str, Any]):
    """The schema ``{"ref": index}`` of a definition that is still being built.

    Attributes:
        outline: As much of the definition as ``arms_overlap`` looks at.
    """

    def __init__(self, index: int, outline: Schema) -> None:
        super().__init__(ref=index)
        self.outline = outline


def schema_kind(schema: Schema) -> str:
    """Return ``"scalar"``, or the schema's only key."""
    return "scalar" if isinstance(schema, str) else next(iter(schema))


def schema_content(schema: Schema) -> Any:
    """Return the scalar's name, or the value of the schema's only key."""
    return schema if isinstance(schema, str) else next(iter(schema.values()))


def map_children(schema: Schema, convert: Callable[[Schema], Schema]) -> Schema:
    """Return a schema in which each schema that it directly contains is converted."""
    kind, content = schema_kind(schema), schema_content(schema)
    if kind in (*SINGLE_ITEM_KINDS, "optional"):
        return {kind: convert(content)}
    if kind in (*MULTI_ITEM_KINDS, "union"):
        return {kind: [convert(each) for each in content]}
    if kind in RECORD_KINDS:
        return {kind: {name: [convert(each), default] for name, (each, default) in content.items()}}
    if kind == "tagged":
        return {kind: [content[0], convert(content[1])]}
    if kind == "recursive":
        return {kind: [content[0], [convert(each) for each in content[1]]]}
    return schema


def children(schema: Schema) -> list[Schema]:
    """Return the schemas that a schema directly contains."""
    found: list[Schema] = []

    def collect(child: Schema) -> Schema:
        found.append(child)
        return child

    map_children(schema, collect)
    return found


def kinds_in(schema: Schema) -> Iterator[str]:
    """Yield the kind of a schema, and of each one within it."""
    yield schema_kind(schema)
    for each in [schema.outline] if isinstance(schema, Reference) else children(schema):
        yield from kinds_in(each)


def unfold(schema: Schema) -> Schema:
    """Return the definition of a recursive schema, with recursive schemas for its references."""
    if schema_kind(schema) != "recursive":
        return schema
    index, definitions = schema_content(schema)
    return close_references(definitions[index], definitions)


def close_references(schema: Schema, definitions: list[Any]) -> Schema:
    """Replace each reference with a recursive schema that has these definitions."""
    if schema_kind(schema) == "ref":
        return {"recursive": [schema_content(schema), definitions]}
    return map_children(schema, lambda each: close_references(each, definitions))


def outline_of(arm: Schema) -> Schema:
    """Return the definition of an arm, if it has one. Its references cannot be followed."""
    if schema_kind(arm) == "recursive":
        index, definitions = schema_content(arm)
        return cast("Schema", definitions[index])
    return arm.outline if isinstance(arm, Reference) else arm


def union_arms(schema: Schema) -> list[Schema]:
    """Split a schema into its alternatives. Each value of a literal is an arm of its own."""
    match schema:
        case {"optional": inner}:
            return [*union_arms(inner), NONE_SCHEMA]
        case {"union": inner}:
            return [arm for each in inner for arm in union_arms(each)]
        case {"literal": values}:
            return [{"literal": [value]} for value in values]
    return [schema]


def make_union(schemas: Iterable[Schema]) -> Schema | None:
    """Return the canonical schema that accepts any of the given ones, or None if there are none."""
    arms = [arm for each in schemas for arm in union_arms(each)]
    if all(each in arms for each in _BOOLEAN_LITERALS):
        arms.append("bool")
    arms = [
        arm for arm in arms if not any(arm != other and is_supertype(other, arm) for other in arms)
    ]
    values = sorted({schema_content(arm)[0] for arm in arms if schema_kind(arm) == "literal"})
    rest = [arm for arm in arms if arm != NONE_SCHEMA and schema_kind(arm) != "literal"]
    if values:
        rest.append({"literal": values})
    unique_arms = {json.dumps(arm, sort_keys=True): arm for arm in rest}
    rest = [unique_arms[key] for key in sorted(unique_arms)]
    if not rest:
        return NONE_SCHEMA if arms else None
    union = rest[0] if len(rest) == 1 else {"union": rest}
    return {"optional": union} if NONE_SCHEMA in arms else union


def is_scalar_or_literal(arm: Schema) -> bool:
    """Return whether the arm's values are their own plain data: a scalar or a literal."""
    return schema_kind(arm) in ("scalar", "literal")


def leaf_schemas(schema: Schema) -> list[Schema]:
    """Return the types in a schema, looking through unions and tuples."""
    leaves: list[Schema] = []
    for arm in union_arms(schema):
        if schema_kind(arm) == "items":
            leaves += leaf_schemas(schema_content(arm))
        elif schema_kind(arm) == "tuple":
            leaves += [leaf for each in schema_content(arm) for leaf in leaf_schemas(each)]
        else:
            leaves.append(arm)
    return leaves


def is_plain(schema: Schema) -> bool:
    """Return whether a schema has only scalars and sequences, which a state keeps unencoded."""
    return all(map(is_scalar_or_literal, leaf_schemas(schema)))


def literal_value(arm: Schema) -> Any:
    """Return the value of a literal arm."""
    return from_bytes(bytes.fromhex(schema_content(arm)[0]))


def is_supertype(supertype: Schema, subtype: Schema) -> bool:
    """Return whether both arms are plain, and ``supertype`` accepts every value of ``subtype``."""
    if not is_scalar_or_literal(subtype) or not isinstance(supertype, str):
        return is_scalar_or_literal(subtype) and supertype == subtype
    return all(each in SCALAR_TYPES[supertype] for each in wire_types(subtype))


def wire_types(arm: Schema) -> tuple[type, ...]:
    """Return the types that the plain data of an arm can have."""
    arm = outline_of(arm)
    kind = schema_kind(arm)
    if isinstance(arm, str):
        return SCALAR_TYPES[arm]
    if kind == "literal":
        return (type(literal_value(arm)),)
    return _WIRE_TYPES.get(kind, (dict,))


def arms_overlap(a: Schema, b: Schema) -> bool:
    """Return False only if no plain data can match both arms.

    This decides which arms of a union are tagged, so it is part of the wire format.
    """
    a, b = outline_of(a), outline_of(b)
    if not any(each in wire_types(b) for each in wire_types(a)):
        return False
    kinds = (schema_kind(a), schema_kind(b))
    first = schema_content(a)
    second = schema_content(b)
    if "tagged" in kinds:
        return kinds[0] == kinds[1] and first[0] == second[0]
    if kinds == ("fields", "fields"):
        return _has_required_fields(first, second) and _has_required_fields(second, first)
    if kinds == ("typed_dict", "typed_dict"):
        return _may_be_same_dict(first, second) and _may_be_same_dict(second, first)
    if all(kind in ("enum", "literal") for kind in kinds):
        return any(value in _allowed_values(b) for value in _allowed_values(a))
    return True


def _has_required_fields(fields: dict[str, Any], other: dict[str, Any]) -> bool:
    return all(name in fields for name, (_, default) in other.items() if default is None)


def _may_be_same_dict(keys: dict[str, Any], other: dict[str, Any]) -> bool:
    """Return False if ``keys`` lacks a required key of ``other``, or has other literals for it."""
    return _has_required_fields(keys, other) and all(
        any(each in schema_content(keys[name][0]) for each in schema_content(schema))
        for name, (schema, default) in other.items()
        if default is None and schema_kind(schema) == schema_kind(keys[name][0]) == "literal"
    )


def _allowed_values(arm: Schema) -> list[Any]:
    return [literal_value(arm)] if schema_kind(arm) == "literal" else list(schema_content(arm))
