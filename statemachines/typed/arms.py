"""Schemas as sets of alternatives ("arms"), and the canonical schema for a set of arms.

``statemachines.typed.schema`` describes the schema format.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Any

from statemachines.typed.encoding import SCALARS, from_bytes, to_bytes

Schema = str | dict[str, Any]

NONE = "NoneType"
SCALAR_TYPES = {scalar.__name__: types for scalar, types in SCALARS.items()}
"""The types of the values that each scalar schema accepts."""

TAG_KEY = ""
"""The only key of the map that holds a tagged value. No field has this name."""

_ARRAYS = ("items", "tuple", "set", "map", "flags")
_BOOLEANS: list[Schema] = [{"literal": [to_bytes(each).hex()]} for each in (False, True)]


def kind_of(schema: Schema) -> str:
    """Return ``"scalar"``, or the schema's only key."""
    return "scalar" if isinstance(schema, str) else next(iter(schema))


def content_of(schema: Schema) -> Any:
    """Return the scalar's name, or the value of the schema's only key."""
    return schema if isinstance(schema, str) else next(iter(schema.values()))


def arms_of(schema: Schema) -> list[Schema]:
    """Split a schema into its alternatives. Each value of a literal is an arm of its own."""
    match schema:
        case {"optional": inner}:
            return [*arms_of(inner), NONE]
        case {"union": inner}:
            return [arm for each in inner for arm in arms_of(each)]
        case {"literal": values}:
            return [{"literal": [value]} for value in values]
    return [schema]


def join(schemas: Iterable[Schema]) -> Schema | None:
    """Return the canonical schema that accepts any of the given ones, or None if there are none."""
    arms = [arm for each in schemas for arm in arms_of(each)]
    if all(each in arms for each in _BOOLEANS):
        arms.append("bool")
    arms = [arm for arm in arms if not any(arm != other and covers(other, arm) for other in arms)]
    values = sorted({content_of(arm)[0] for arm in arms if kind_of(arm) == "literal"})
    rest = [arm for arm in arms if arm != NONE and kind_of(arm) != "literal"]
    if values:
        rest.append({"literal": values})
    unique = {json.dumps(arm, sort_keys=True): arm for arm in rest}
    rest = [unique[key] for key in sorted(unique)]
    if not rest:
        return NONE if arms else None
    joined = rest[0] if len(rest) == 1 else {"union": rest}
    return {"optional": joined} if NONE in arms else joined


def is_plain(arm: Schema) -> bool:
    """Return whether the arm's values are their own plain data: a scalar or a literal."""
    return kind_of(arm) in ("scalar", "literal")


def literal_of(arm: Schema) -> Any:
    """Return the value of a literal arm."""
    return from_bytes(bytes.fromhex(content_of(arm)[0]))


def covers(wide: Schema, narrow: Schema) -> bool:
    """Return whether both arms are plain, and ``wide`` accepts every value of ``narrow``."""
    if not is_plain(narrow) or not isinstance(wide, str):
        return is_plain(narrow) and wide == narrow
    return all(each in SCALAR_TYPES[wide] for each in plain_types(narrow))


def plain_types(arm: Schema) -> tuple[type, ...]:
    """Return the types that the plain data of an arm can have."""
    kind = kind_of(arm)
    if isinstance(arm, str):
        return SCALAR_TYPES[arm]
    if kind == "literal":
        return (type(literal_of(arm)),)
    return (str,) if kind == "enum" else (tuple,) if kind in _ARRAYS else (dict,)


def overlap(a: Schema, b: Schema) -> bool:
    """Return False only if no plain data can match both arms.

    This decides which arms of a union are tagged, so it is part of the wire format.
    """
    if not any(each in plain_types(b) for each in plain_types(a)):
        return False
    kinds, first, second = (kind_of(a), kind_of(b)), content_of(a), content_of(b)
    if "tagged" in kinds:
        return kinds[0] == kinds[1] and first[0] == second[0]
    if kinds == ("fields", "fields"):
        return _has_required(first, second) and _has_required(second, first)
    if all(kind in ("enum", "literal") for kind in kinds):
        return any(value in _values(b) for value in _values(a))
    return True


def _has_required(fields: dict[str, Any], other: dict[str, Any]) -> bool:
    return all(name in fields for name, (_, default) in other.items() if default is None)


def _values(arm: Schema) -> list[Any]:
    return [literal_of(arm)] if kind_of(arm) == "literal" else list(content_of(arm))
