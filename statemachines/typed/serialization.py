"""Annotation-driven msgpack serialization for typed state machines.

``form_of`` builds a serializer from a type annotation, and defines which types are supported. A
decoded value equals the original and has the same type. All supported types are immutable, so a
snapshot can keep references to values while commands continue to run.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Sequence
from functools import cache, partial
from types import NoneType, UnionType
from typing import Any, NamedTuple, Union, get_args, get_origin, get_type_hints

from msgpack import ExtType, Packer, UnpackException, packb, unpackb

ITEMS_MAX = 10_000
"""The maximum length of a tuple in a request.

msgpack allocates memory for a tuple before reading its items, at each of up to 1,024 nesting
levels. This limit caps that allocation at about 80 MB.
"""

_BIG_INT = 1  # extension type for integers beyond msgpack's 64 bits

SCALARS: dict[type, tuple[type, ...]] = {
    NoneType: (NoneType,),
    bool: (bool,),
    int: (int, bool),  # as in type checkers; True still decodes as True
    float: (float, int, bool),
    str: (str,),
    bytes: (bytes,),
}

_ALLOWED = "None, bool, int, float, str, bytes, tuples, frozen dataclasses of these, and X | None"


class Mismatch(TypeError):
    """A value does not match its annotation."""


class Form(NamedTuple):
    """A serializer that converts values of one annotation to and from msgpack-compatible data."""

    pack: Callable[[Any], Any]
    """Converts a value to msgpack-compatible data, or raises ``Mismatch``."""
    unpack: Callable[[Any], Any]
    """Converts decoded msgpack data to a value, or raises ``Mismatch``."""


@cache
def form_of(annotation: Any, within: tuple[type, ...] = ()) -> Form:
    """Return the serializer for an annotation.

    Args:
        annotation: The evaluated annotation, not a string.
        within: The enclosing dataclasses, which are used to detect recursive types.

    Raises:
        TypeError: The annotation includes an unsupported type.
    """
    if annotation in SCALARS:
        return _scalar(annotation.__name__, SCALARS[annotation])
    kind, inner = get_origin(annotation), get_args(annotation)
    if kind is tuple and inner:
        if inner[-1] is Ellipsis:
            return _row(form_of(inner[0], within))
        return _tuple([form_of(each, within) for each in inner])
    if kind in (Union, UnionType) and len(inner) == 2 and NoneType in inner:
        return _optional(form_of(inner[0] if inner[1] is NoneType else inner[1], within))
    if isinstance(annotation, type) and dataclasses.is_dataclass(annotation):
        return _record(annotation, fields_of(annotation, within))
    raise TypeError(f"{annotation} cannot be replicated; supported types: {_ALLOWED}")


# These use closures, which are faster than methods, because they run for every snapshot value.


def _scalar(name: str, types: tuple[type, ...]) -> Form:
    def check(value: Any) -> Any:
        if type(value) in types:
            return value
        raise Mismatch(f"{value!r} is not {name}")

    return Form(check, check)


def _optional(form: Form) -> Form:
    return Form(
        lambda value: None if value is None else form.pack(value),
        lambda plain: None if plain is None else form.unpack(plain),
    )


def _row(form: Form) -> Form:
    """Return the serializer for ``tuple[X, ...]``."""

    def each(convert: Callable[[Any], Any], value: Any) -> Any:
        if type(value) is tuple:
            return tuple(map(convert, value))
        raise Mismatch(f"{value!r} is not a tuple")

    return Form(partial(each, form.pack), partial(each, form.unpack))


def _tuple(forms: Sequence[Form]) -> Form:
    """Return the serializer for a fixed-length tuple."""

    def each(converts: Sequence[Callable[[Any], Any]], value: Any) -> Any:
        if type(value) is tuple and len(value) == len(converts):
            return tuple([convert(item) for convert, item in zip(converts, value, strict=True)])
        raise Mismatch(f"{value!r} is not a tuple of {len(converts)} items")

    return Form(
        partial(each, [form.pack for form in forms]), partial(each, [form.unpack for form in forms])
    )


# --- dataclasses ----------------------------------------------------------------------------------


class _Field(NamedTuple):
    name: str
    form: Form
    default: Any = None
    default_bytes: bytes | None = None
    """None if there is no default."""


def _record(made: type, fields: Sequence[_Field]) -> Form:
    """Return the serializer for a dataclass: a map of the fields that differ from their defaults.

    Adding a field with a default is therefore backward compatible: the encoding is unchanged as
    long as the field is not used.
    """
    packs = [(name, form.pack, default, known) for name, form, default, known in fields]
    unpacks = {field.name: field.form.unpack for field in fields}
    needed = frozenset(field.name for field in fields if field.default_bytes is None)

    def pack(value: Any) -> Any:
        if type(value) is not made:
            raise Mismatch(f"{value!r} is not {made.__name__}")
        packed = {}
        for name, pack_field, default, default_bytes in packs:
            given = getattr(value, name)
            try:
                plain = pack_field(given)
            except Mismatch as fault:
                raise Mismatch(f"{made.__name__}.{name}: {fault}") from None
            # Compare the bytes too: True == 1 in Python, but they encode differently.
            if given != default or to_bytes(plain) != default_bytes:
                packed[name] = plain
        return packed

    def unpack(plain: Any) -> Any:
        if type(plain) is dict and needed <= plain.keys() <= unpacks.keys():
            return made(**{name: unpacks[name](each) for name, each in plain.items()})
        raise Mismatch(f"{plain!r} has not the fields of {made.__name__}")

    return Form(pack, unpack)


def fields_of(made: type, within: tuple[type, ...] = ()) -> list[_Field]:
    """Return the fields of a dataclass, or raise TypeError if it cannot be replicated."""
    name = made.__qualname__
    if made in within:
        raise TypeError(f"{name} is recursive, which is not supported")
    if not made.__dataclass_params__.frozen:  # type: ignore[attr-defined]
        raise TypeError(f"{name} is mutable: declare it with @dataclass(frozen=True)")
    annotations = annotations_of(made)
    fields = []
    for field in dataclasses.fields(made):
        if field.default_factory is not dataclasses.MISSING or not field.init:
            # A factory could return a different value on each replica.
            raise TypeError(
                f"{name}.{field.name}: use a plain default, not default_factory or init=False"
            )
        try:
            form = form_of(annotations[field.name], (*within, made))
            if field.default is dataclasses.MISSING:
                fields.append(_Field(field.name, form))
            else:
                default_bytes = to_bytes(form.pack(field.default))
                fields.append(_Field(field.name, form, field.default, default_bytes))
        except TypeError as error:
            raise TypeError(f"{name}.{field.name}: {error}") from None
    return fields


def annotations_of(made: type) -> dict[str, Any]:
    """Return the evaluated annotations of a dataclass's fields, including string annotations.

    Raises:
        TypeError: An annotation uses a name that is not defined at module level.
    """
    try:
        return get_type_hints(made)
    except NameError as error:
        raise TypeError(f"{made.__qualname__}: {error} at module level") from None


# --- bytes ----------------------------------------------------------------------------------------


def packer() -> Callable[[Any], bytes]:
    """Return a faster ``to_bytes`` that reuses one packer. It is not thread-safe."""
    pack: Callable[[Any], bytes] = Packer(**_PACKING).pack
    return pack


def to_bytes(plain: Any) -> bytes:
    """Encode the output of ``Form.pack`` as bytes."""
    data: bytes = packb(plain, **_PACKING)
    return data


def from_bytes(data: bytes, items_max: int | None = None) -> Any:
    """Decode the output of ``to_bytes``.

    Args:
        data: The encoded value.
        items_max: The maximum length of a tuple, or None for no limit.

    Raises:
        Mismatch: The data is malformed, or a tuple is too long.
    """
    most = len(data) if items_max is None else min(len(data), items_max)
    try:
        return unpackb(
            data,
            use_list=False,
            max_array_len=most,
            ext_hook=_unpack_big_int,
            unicode_errors="surrogatepass",
        )
    except (UnpackException, ValueError, TypeError, OverflowError, RecursionError):
        raise Mismatch("these bytes hold no values") from None


def _pack_big_int(value: Any) -> ExtType:
    if type(value) is not int:
        raise Mismatch(f"{value!r} cannot be replicated")
    return ExtType(_BIG_INT, value.to_bytes(value.bit_length() // 8 + 1, "big", signed=True))


def _unpack_big_int(code: int, data: bytes) -> int:
    if code != _BIG_INT:
        raise ValueError("not an integer")
    return int.from_bytes(data, "big", signed=True)


_PACKING: dict[str, Any] = {"default": _pack_big_int, "unicode_errors": "surrogatepass"}
