"""Parameters and results whose annotations include ``Any`` or a ``TypedDict``.

Typed state machines refuse those, because their schemas cannot describe them. A task needs no
schema, so it accepts what JSON can hold, and the other scalars.
"""

from __future__ import annotations

from functools import cache, partial
from types import UnionType
from typing import Any, NotRequired, Required, Union, get_args, get_origin, get_type_hints

from statemachines.typed.encoding import SCALARS, Mismatch
from statemachines.typed.serialization import form_of, unwrap_annotation
from statemachines.typed.serializers import Serializer

_hints_of = cache(get_type_hints)


def json_serializer(annotation: Any) -> Serializer | None:
    """Return the serializer for such an annotation, or None for any other."""
    if not _is_loose(annotation):
        return None
    _check_annotation(annotation, set())
    return Serializer(
        partial(_convert, annotation, list), partial(_convert, annotation, tuple), "json"
    )


def _is_typed_dict(annotation: Any) -> bool:
    return hasattr(annotation, "__required_keys__")  # also that of typing_extensions


@cache
def _required_keys(cls: Any) -> frozenset[str]:
    """Like ``__required_keys__``, which misses the markers in postponed annotations."""
    markers = {n: get_origin(each) for n, each in get_type_hints(cls, include_extras=True).items()}
    return frozenset(
        name
        for name, marker in markers.items()
        if marker is Required or (name in cls.__required_keys__ and marker is not NotRequired)
    )


def _is_loose(annotation: Any) -> bool:
    annotation = unwrap_annotation(annotation)
    if annotation in (Any, dict, list) or _is_typed_dict(annotation):
        return True
    return get_origin(annotation) in (dict, list, Union, UnionType) and any(
        map(_is_loose, get_args(annotation))
    )


def _check_annotation(annotation: Any, seen: set[Any]) -> None:
    annotation = unwrap_annotation(annotation)
    if annotation in seen:
        return
    seen.add(annotation)
    inner = get_args(annotation)
    if not _is_loose(annotation):
        if "{'fields': {" in repr(_strict(annotation).schema):
            raise TypeError(
                f"{annotation} cannot be mixed with Any or a TypedDict: use a dataclass for all"
            )
        return
    if get_origin(annotation) is dict and inner and inner[0] is not str:
        raise TypeError(f"the keys of {annotation} must be str")
    for each in _hints_of(annotation).values() if _is_typed_dict(annotation) else inner:
        _check_annotation(each, seen)


_strict = cache(form_of)


def _convert(annotation: Any, sequence: Any, value: Any) -> Any:
    """Validate and copy a value, whose lists are of the type ``sequence``: tuples if decoded."""
    annotation = unwrap_annotation(annotation)
    kind, inner = get_origin(annotation) or annotation, get_args(annotation)
    if not _is_loose(annotation):
        return (_strict(annotation).pack if sequence is list else _strict(annotation).unpack)(value)
    if kind in (Union, UnionType):
        for each in inner:
            try:
                return _convert(each, sequence, value)
            except Mismatch:
                continue
    elif _is_typed_dict(kind):
        hints = _hints_of(kind)
        if type(value) is dict and _required_keys(kind) <= value.keys() <= hints.keys():
            return {key: _convert(hints[key], sequence, item) for key, item in value.items()}
    elif kind in (Any, dict) and type(value) is dict and all(type(key) is str for key in value):
        return {key: _convert((Any, *inner)[-1], sequence, item) for key, item in value.items()}
    elif kind in (Any, list) and type(value) is sequence:
        return [_convert((Any, *inner)[-1], sequence, item) for item in value]
    elif kind is Any and type(value) in SCALARS:
        return value
    expected = "a scalar, a list or a dict with str keys" if kind is Any else annotation
    raise Mismatch(f"{value!r} is not {expected}")
