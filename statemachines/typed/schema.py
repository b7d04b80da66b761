"""JSON schemas of typed commands, which are used to detect incompatible code changes.

A node stores the schema of its commands. When the code changes, the stored schema shows which
commands in the log the previous code could decode, and therefore applied.

A schema is the name of a scalar type, or an object with one member: ``optional`` or ``items`` (a
schema), ``tuple`` (a list of schemas), or ``fields``. ``fields`` maps each field name to a pair:
the field's schema, and its encoded default in hex (null if it has no default). A schema accepts
exactly the values that ``statemachines.typed.serialization.form_of`` decodes.
"""

from __future__ import annotations

from collections.abc import Iterator
from types import NoneType
from typing import Any, get_args, get_origin

from statemachines.typed.serialization import SCALARS, Mismatch, annotations_of, fields_of

Schema = str | dict[str, Any]

_SCALARS_BY_NAME = {scalar.__name__: types for scalar, types in SCALARS.items()}


def schema_of(annotation: Any) -> Schema:
    """Describe an annotation that ``form_of`` accepts."""
    if annotation in SCALARS:
        return str(annotation.__name__)
    inner = get_args(annotation)
    if get_origin(annotation) is tuple:
        if inner[-1] is Ellipsis:
            return {"items": schema_of(inner[0])}
        return {"tuple": [schema_of(each) for each in inner]}
    if inner:
        return {"optional": schema_of(inner[0] if inner[1] is NoneType else inner[1])}
    annotations = annotations_of(annotation)
    return {
        "fields": {
            name: [schema_of(annotations[name]), None if default is None else default.hex()]
            for name, _, _, default in fields_of(annotation)
        }
    }


def defaults_used(schema: Schema, plain: Any, path: str) -> dict[str, str]:
    """Validate a decoded msgpack value, and return the defaults of the fields that it omits.

    Raises:
        Mismatch: The value does not match the schema. The message gives the field's path, starting
            with ``path``.
    """
    return dict(_defaults(schema, plain, path))


def _defaults(schema: Schema, plain: Any, path: str) -> Iterator[tuple[str, str]]:
    match schema:
        case str() if type(plain) in _SCALARS_BY_NAME[schema]:
            pass
        case {"optional": inner}:
            if plain is not None:
                yield from _defaults(inner, plain, path)
        case {"items": inner} if type(plain) is tuple:
            for item in plain:
                yield from _defaults(inner, item, path)
        case {"tuple": inner} if type(plain) is tuple and len(plain) == len(inner):
            for position, item in enumerate(plain):
                yield from _defaults(inner[position], item, f"{path}[{position}]")
        case {"fields": dict(fields)} if type(plain) is dict:
            for name in plain:
                if name not in fields:
                    raise Mismatch(f"{path} has no field {name!r}")
            for name, (inner, default) in fields.items():
                if name in plain:
                    yield from _defaults(inner, plain[name], f"{path}.{name}")
                elif default is None:
                    raise Mismatch(f"{path}.{name} is required, and the command has no such field")
                else:
                    yield f"{path}.{name}", default
        case _:
            raise Mismatch(f"{path} has a different type")
