"""Validation of plain data against a schema, without the classes that the schema describes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from statemachines.typed.arms import (
    NONE,
    SCALAR_TYPES,
    TAG_KEY,
    Schema,
    arms_of,
    content_of,
    kind_of,
    literal_of,
    plain_types,
)
from statemachines.typed.encoding import Mismatch

_Defaults = dict[str, str] | None
_Check = Callable[[Any, str, _Defaults], None]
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


def _wrong_type(path: str) -> Mismatch:
    return Mismatch(f"{path} has a different type")


def _short_repr(value: str | bytes) -> str:
    return ascii(value[:_DISPLAY_LENGTH_MAX])  # repr() depends on the interpreter's Unicode version


def _compile(schema: Schema) -> _Check:
    kind, content = kind_of(schema), content_of(schema)
    if kind in ("optional", "union"):
        return _union(arms_of(schema))
    if kind in ("items", "set", "state_list"):
        return _items(_compile(content))
    if kind in ("map", "state_dict"):
        return _items(_tuple(content))
    if kind == "flags":
        return _items(_enum(content))
    return _COMPILERS[kind](content)


def _scalar(name: str) -> _Check:
    types = SCALAR_TYPES[name]

    def check(plain: Any, path: str, defaults: _Defaults) -> None:
        if type(plain) not in types:
            raise _wrong_type(path)

    return check


def _literal(encoded: Sequence[str]) -> _Check:
    values = [literal_of({"literal": [each]}) for each in encoded]
    allowed = [(type(value), value) for value in values]

    def check(plain: Any, path: str, defaults: _Defaults) -> None:
        if (type(plain), plain) not in allowed:
            raise Mismatch(f"{path} is not one of the allowed values")

    return check


def _enum(names: Sequence[str]) -> _Check:
    members = frozenset(names)

    def check(plain: Any, path: str, defaults: _Defaults) -> None:
        if type(plain) is not str:
            raise _wrong_type(path)
        if plain not in members:
            raise Mismatch(f"{path} has no member {_short_repr(plain)}")

    return check


def _items(inner: _Check) -> _Check:
    def check(plain: Any, path: str, defaults: _Defaults) -> None:
        if type(plain) is not tuple:
            raise _wrong_type(path)
        for item in plain:
            inner(item, path, defaults)

    return check


def _tuple(schemas: Sequence[Schema]) -> _Check:
    checks = [(_compile(each), f"[{position}]") for position, each in enumerate(schemas)]

    def check(plain: Any, path: str, defaults: _Defaults) -> None:
        if type(plain) is not tuple or len(plain) != len(checks):
            raise _wrong_type(path)
        for (inner, suffix), item in zip(checks, plain, strict=True):
            inner(item, path + suffix, defaults)

    return check


def _fields(fields: dict[str, Any]) -> _Check:
    # Sorted, so that the first error does not depend on the order of the fields in the source.
    checks = [(name, _compile(fields[name][0]), fields[name][1]) for name in sorted(fields)]

    def check(plain: Any, path: str, defaults: _Defaults) -> None:
        if type(plain) is not dict or TAG_KEY in plain:
            raise _wrong_type(path)
        for name in plain:
            if name not in fields:
                raise Mismatch(f"{path} has no field {_short_repr(name)}")
        for name, inner, default in checks:
            if name in plain:
                inner(plain[name], f"{path}.{name}", defaults)
            elif default is None:
                raise Mismatch(f"{path}.{name} is required, and the command has no such field")
            elif defaults is not None:
                defaults[f"{path}.{name}"] = default

    return check


def _tag_of(plain: Any) -> str | None:
    if type(plain) is dict and len(plain) == 1:
        match plain.get(TAG_KEY):
            case (str(tag), _):
                return tag
    return None


def _tagged(content: Sequence[Any]) -> _Check:
    return _union([{"tagged": content}])


def _union(arms: Sequence[Schema]) -> _Check:
    tagged: dict[str, _Check] = {}
    untagged: dict[type, list[_Check]] = {}
    for arm in arms:
        if kind_of(arm) == "tagged":
            tag, inner = content_of(arm)
            tagged[tag] = _compile(inner)
        else:
            compiled = _compile(arm)
            for kind in plain_types(arm):
                untagged.setdefault(kind, []).append(compiled)
    is_optional = NONE in arms

    def check(plain: Any, path: str, defaults: _Defaults) -> None:
        if plain is None and is_optional:
            return
        if (tag := _tag_of(plain)) is not None:
            if tag not in tagged:
                raise Mismatch(f"{path} has no alternative {_short_repr(tag)}")
            tagged[tag](plain[TAG_KEY][1], f"{path}<{tag}>", defaults)
            return
        candidates = untagged.get(type(plain), ())
        if len(candidates) == 1:
            candidates[0](plain, path, defaults)
            return
        for inner in candidates:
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
            else _wrong_type(path)
        )

    return check


_COMPILERS: dict[str, Callable[[Any], _Check]] = {
    "scalar": _scalar,
    "literal": _literal,
    "enum": _enum,
    "tuple": _tuple,
    "fields": _fields,
    "tagged": _tagged,
}
