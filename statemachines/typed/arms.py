"""Schemas as sets of alternatives ("arms"), and the canonical schema for a set of arms.

``statemachines.typed.schema`` describes the schema format.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Any

from statemachines.typed.encoding import SCALARS, from_bytes, to_bytes

Schema = str | dict[str, Any]

NONE_SCHEMA = "NoneType"
SCALAR_TYPES = {scalar.__name__: types for scalar, types in SCALARS.items()}
"""The types of the values that each scalar schema accepts."""

TAG_KEY = ""
"""The only key of the map that holds a tagged value. No field has this name."""

_ARRAY_KINDS = ("items", "tuple", "set", "map", "flags")
_BOOLEAN_LITERALS: list[Schema] = [{"literal": [to_bytes(each).hex()]} for each in (False, True)]


def schema_kind(schema: Schema) -> str:
    """Return ``"scalar"``, or the schema's only key."""
    return "scalar" if isinstance(schema, str) else next(iter(schema))


def schema_content(schema: Schema) -> Any:
    """Return the scalar's name, or the value of the schema's only key."""
    return schema if isinstance(schema, str) else next(iter(schema.values()))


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
    kind = schema_kind(arm)
    if isinstance(arm, str):
        return SCALAR_TYPES[arm]
    if kind == "literal":
        return (type(literal_value(arm)),)
    return (str,) if kind == "enum" else (tuple,) if kind in _ARRAY_KINDS else (dict,)


def arms_overlap(a: Schema, b: Schema) -> bool:
    """Return False only if no plain data can match both arms.

    This decides which arms of a union are tagged, so it is part of the wire format.
    """
    if not any(each in wire_types(b) for each in wire_types(a)):
        return False
    kinds, first, second = (schema_kind(a), schema_kind(b)), schema_content(a), schema_content(b)
    if "tagged" in kinds:
        return kinds[0] == kinds[1] and first[0] == second[0]
    if kinds == ("fields", "fields"):
        return _has_required_fields(first, second) and _has_required_fields(second, first)
    if all(kind in ("enum", "literal") for kind in kinds):
        return any(value in _allowed_values(b) for value in _allowed_values(a))
    return True


def _has_required_fields(fields: dict[str, Any], other: dict[str, Any]) -> bool:
    return all(name in fields for name, (_, default) in other.items() if default is None)


def _allowed_values(arm: Schema) -> list[Any]:
    return [literal_value(arm)] if schema_kind(arm) == "literal" else list(schema_content(arm))
