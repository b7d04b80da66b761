"""Validation of plain data against a schema, without the classes that the schema describes."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Any

from statemachines.typed.codec.arms import (
    NONE_SCHEMA,
    RECORD_KINDS,
    SCALAR_TYPES,
    TAG_KEY,
    Schema,
    literal_value,
    schema_content,
    schema_kind,
    unfold,
    union_arms,
    wire_types,
)
from statemachines.typed.values.encoding import SCALARS, Mismatch, Secret
from statemachines.typed.values.nesting import call_with_stack

_Defaults = dict[str, str] | None
_Validator = Callable[[Any, str, _Defaults], None]
"""Validates plain data at a path. Adds the defaults of omitted fields to a dictionary, if given."""

_DISPLAY_LENGTH_MAX = 60  # characters of a name from a request that an error repeats


def validator(schema: Schema) -> Callable[[Any, str], None]:
    """Compile a schema to a function of plain data and its path.

    The function raises ``Mismatch`` if the data does not match. The message names the field, and
    depends only on the data and the schema.
    """
    check = _compile(schema)
    return lambda plain, path: check(plain, path, None)


def defaults_used(schema: Schema, plain: Any, path: str) -> dict[str, str]:
    """Validate plain data, and return the defaults of the fields that it omits, by path.

    Raises:
        Mismatch: The data does not match the schema.
    """
    defaults: dict[str, str] = {}
    _compile(schema)(plain, path, defaults)
    return defaults


def make_arm_filter(arm: Schema, marker: str = "") -> Callable[[Any], bool]:
    """Return a quick test that is False only for plain data that does not match an arm.

    Without it, a union would descend into each alternative, which takes exponential time in a
    recursive type. A key that starts with ``marker`` need not be a field.
    """
    arm = unfold(arm)
    if schema_kind(arm) == "tagged":
        return lambda plain: extract_tag(plain) == schema_content(arm)[0]
    if schema_kind(arm) not in RECORD_KINDS:
        types = wire_types(arm)
        return lambda plain: type(plain) in types
    fields = schema_content(arm)
    required = [name for name, (_, default) in fields.items() if default is None]
    literals = [
        (name, [literal_value(each) for each in union_arms(schema)])
        for name, (schema, _) in fields.items()
        if schema_kind(schema) == "literal"
    ]
    return lambda plain: (
        type(plain) is dict
        and all(name in plain or marker + name in plain for name in required)
        and all(key in fields or (marker and key[:1] == marker) for key in plain)
        and all(plain[name] in values for name, values in literals if name in plain)
    )


def _wrong_type_error(path: str) -> Mismatch:
    return Mismatch(f"{path} has a different type")


def _short_repr(value: str | bytes) -> str:
    return ascii(value[:_DISPLAY_LENGTH_MAX])  # repr() depends on the interpreter's Unicode version


def _compile(schema: Schema) -> _Validator:
    kind, content = schema_kind(schema), schema_content(schema)
    if kind in ("optional", "union"):
        return _compile_union(union_arms(schema))
    if kind in ("items", "set", "state_list"):
        return _compile_items(_compile(content))
    if kind in ("map", "state_dict", "state_sorted"):
        return _compile_items(_compile_tuple(content))
    if kind == "flags":
        return _compile_items(_compile_enum(content))
    return _COMPILERS[kind](content)


def _compile_scalar(name: str) -> _Validator:
    types = SCALAR_TYPES[name]

    def check(plain: Any, path: str, defaults: _Defaults) -> None:
        if type(plain) not in types:
            raise _wrong_type_error(path)

    return check


def _compile_literal(encoded: Sequence[str]) -> _Validator:
    values = [literal_value({"literal": [each]}) for each in encoded]
    allowed_values = [(type(value), value) for value in values]

    def check(plain: Any, path: str, defaults: _Defaults) -> None:
        if (type(plain), plain) not in allowed_values:
            raise Mismatch(f"{path} is not one of the allowed values")

    return check


def _compile_enum(names: Sequence[str]) -> _Validator:
    members = frozenset(names)

    def check(plain: Any, path: str, defaults: _Defaults) -> None:
        if type(plain) is not str:
            raise _wrong_type_error(path)
        if plain not in members:
            raise Mismatch(f"{path} has no member {_short_repr(plain)}")

    return check


def _compile_items(inner: _Validator) -> _Validator:
    def check(plain: Any, path: str, defaults: _Defaults) -> None:
        if type(plain) is not tuple:
            raise _wrong_type_error(path)
        for item in plain:
            inner(item, path, defaults)

    return check


def _compile_object(schema: Schema) -> _Validator:
    inner = _compile(schema)

    def check(plain: Any, path: str, defaults: _Defaults) -> None:
        if type(plain) is not dict or any(type(key) is not str for key in plain):
            raise _wrong_type_error(path)
        for item in plain.values():
            inner(item, path, defaults)

    return check


def _check_json(plain: Any, path: str, defaults: _Defaults) -> None:
    pending = [plain]
    for each in pending:
        if type(each) is tuple:
            pending += each
        elif type(each) is dict and all(type(key) is str for key in each):
            pending += each.values()
        elif type(each) not in SCALARS:
            raise _wrong_type_error(path)


def _compile_secret(name: str) -> _Validator:
    def check(plain: Any, path: str, defaults: _Defaults) -> None:
        if type(plain) is not Secret or type(plain.content).__name__ != name:
            raise _wrong_type_error(path)

    return check


def _compile_recursive(content: Any) -> _Validator:
    text = json.dumps({"recursive": content})
    return lambda *arguments: call_with_stack(_compile_recursive_validator(text), *arguments)


@lru_cache(1024)
def _compile_recursive_validator(text: str) -> _Validator:
    """Compile one level of a recursive schema, once a value has reached that level."""
    return _compile(unfold(json.loads(text)))


def _compile_tuple(schemas: Sequence[Schema]) -> _Validator:
    checks = [(_compile(each), f"[{position}]") for position, each in enumerate(schemas)]

    def check(plain: Any, path: str, defaults: _Defaults) -> None:
        if type(plain) is not tuple or len(plain) != len(checks):
            raise _wrong_type_error(path)
        for (inner, suffix), item in zip(checks, plain, strict=True):
            inner(item, path + suffix, defaults)

    return check


def _compile_fields(fields: dict[str, Any]) -> _Validator:
    # Sorted, so that the first error does not depend on the order of the fields in the source.
    checks = [(name, _compile(fields[name][0]), fields[name][1]) for name in sorted(fields)]

    def check(plain: Any, path: str, defaults: _Defaults) -> None:
        if type(plain) is not dict or (TAG_KEY in plain and TAG_KEY not in fields):
            raise _wrong_type_error(path)
        for name in plain:
            if name not in fields:
                raise Mismatch(f"{path} has no field {_short_repr(name)}")
        for name, inner, default in checks:
            if name in plain:
                inner(plain[name], f"{path}.{name}", defaults)
            elif default is None:
                raise Mismatch(f"{path}.{name} is required, and the command has no such field")
            elif defaults is not None and default:
                defaults[f"{path}.{name}"] = default

    return check


def extract_tag(plain: Any) -> str | None:
    """Return the tag of a union's plain data, or None if it has none."""
    if type(plain) is dict and len(plain) == 1:
        match plain.get(TAG_KEY):
            case (str(tag), _):
                return tag
    return None


def _compile_tagged(content: Sequence[Any]) -> _Validator:
    return _compile_union([{"tagged": content}])


def _compile_union(arms: Sequence[Schema]) -> _Validator:
    validators_by_tag: dict[str, _Validator] = {}
    validators_by_type: dict[type, list[tuple[_Validator, Callable[[Any], bool]]]] = {}
    for arm in arms:
        if schema_kind(arm) == "tagged":
            tag, inner = schema_content(arm)
            validators_by_tag[tag] = _compile(inner)
        else:
            candidate = _compile(arm), make_arm_filter(arm)
            for kind in wire_types(arm):
                validators_by_type.setdefault(kind, []).append(candidate)
    is_optional = NONE_SCHEMA in arms
    has_any_keys = any(schema_kind(unfold(each)) in ("json", "object") for each in arms)

    def check(plain: Any, path: str, defaults: _Defaults) -> None:
        if plain is None and is_optional:
            return
        tag = extract_tag(plain)
        if tag is not None and (tag in validators_by_tag or not has_any_keys):
            if tag not in validators_by_tag:
                raise Mismatch(f"{path} has no alternative {_short_repr(tag)}")
            validators_by_tag[tag](plain[TAG_KEY][1], f"{path}<{tag}>", defaults)
            return
        candidates = validators_by_type.get(type(plain), ())
        if len(candidates) == 1:
            candidates[0][0](plain, path, defaults)
            return
        for inner in (inner for inner, may_match in candidates if may_match(plain)):
            try:
                inner(plain, path, None)
            except Mismatch:
                continue
            if defaults is not None:
                inner(plain, path, defaults)
            return
        raise (
            Mismatch(f"{path} matches none of its alternatives")
            if candidates
            else _wrong_type_error(path)
        )

    return check


_COMPILERS: dict[str, Callable[[Any], _Validator]] = {
    "scalar": _compile_scalar,
    "literal": _compile_literal,
    "enum": _compile_enum,
    "tuple": _compile_tuple,
    "fields": _compile_fields,
    "tagged": _compile_tagged,
    "typed_dict": _compile_fields,
    "object": _compile_object,
    "json": lambda _: _check_json,
    "text": lambda _: _compile_scalar("str"),
    "secret": _compile_secret,
    "recursive": _compile_recursive,
}
