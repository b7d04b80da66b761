"""Typed Python values as msgpack: an annotation says what may be written, and what is read back.

Owns which types there are. It guards that whatever is read is equal to what was written, of the
same type, and cannot be changed in place: so a reference to it may be kept while others go on. It
knows neither commands nor state machines.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Sequence
from functools import cache, partial
from types import NoneType, UnionType
from typing import Any, NamedTuple, Union, get_args, get_origin, get_type_hints

from msgpack import ExtType, Packer, UnpackException, packb, unpackb

ITEMS_MAX = 10_000
"""Of a tuple that comes from outside. msgpack reserves memory for a tuple before it has its items,
and does so again for each of up to 1,024 in each other: 80 MB at worst."""

_BIG_INT = 1  # msgpack's own integers have 64 bits

SCALARS: dict[type, tuple[type, ...]] = {
    NoneType: (NoneType,),
    bool: (bool,),
    int: (int, bool),  # as type checkers have it: and what was True stays True
    float: (float, int, bool),
    str: (str,),
    bytes: (bytes,),
}

_ALLOWED = "None, bool, int, float, str, bytes, tuples, frozen dataclasses of these, and X | None"


class Mismatch(TypeError):
    """A value is not what its annotation says."""


class Form(NamedTuple):
    """How the values of one annotation are written, as something that msgpack knows, and read."""

    pack: Callable[[Any], Any]
    """Returns what msgpack is given for a value, or raises ``Mismatch``."""
    unpack: Callable[[Any], Any]
    """Returns the value for what msgpack gave, or raises ``Mismatch``."""


@cache
def form_of(annotation: Any, within: tuple[type, ...] = ()) -> Form:
    """Return the form of an annotation.

    Args:
        annotation: The annotation itself, not its text.
        within: The dataclasses that it stands in.

    Raises:
        TypeError: It allows values that are not among those of this module.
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
    raise TypeError(f"{annotation} cannot be replicated; these can: {_ALLOWED}")


# Functions in functions, since these run for every value of a snapshot, and methods take longer.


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
    """Return the form of tuples of any length."""

    def each(convert: Callable[[Any], Any], value: Any) -> Any:
        if type(value) is tuple:
            return tuple(map(convert, value))
        raise Mismatch(f"{value!r} is not a tuple")

    return Form(partial(each, form.pack), partial(each, form.unpack))


def _tuple(forms: Sequence[Form]) -> Form:
    """Return the form of tuples that have an item of each form."""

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
    """Return the form of a dataclass: its fields by name, without those equal to their defaults.

    So a field that has one may be added: who does not use it writes what was written before.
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
            # The bytes decide: True is equal to 1 in Python, and is not the same.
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
        raise TypeError(f"{name} holds others of its kind: there would be no end to its depth")
    if not made.__dataclass_params__.frozen:  # type: ignore[attr-defined]
        raise TypeError(f"{name} can be changed in place: make it @dataclass(frozen=True)")
    annotations = annotations_of(made)
    fields = []
    for field in dataclasses.fields(made):
        if field.default_factory is not dataclasses.MISSING or not field.init:
            # A function could give something else on each replica.
            raise TypeError(f"{name}.{field.name}: give it a plain default, or none")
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
    """Return the annotations of a dataclass's fields, those in quotation marks too.

    Raises:
        TypeError: One names what cannot be found from the top of its module.
    """
    try:
        return get_type_hints(made)
    except NameError as error:
        raise TypeError(f"{made.__qualname__}: {error} at the top of its module") from None


# --- bytes ----------------------------------------------------------------------------------------


def packer() -> Callable[[Any], bytes]:
    """Return a ``to_bytes`` for one thread, which takes half as long."""
    pack: Callable[[Any], bytes] = Packer(**_PACKING).pack
    return pack


def to_bytes(plain: Any) -> bytes:
    """Return what a form has packed as bytes."""
    data: bytes = packb(plain, **_PACKING)
    return data


def from_bytes(data: bytes, items_max: int | None = None) -> Any:
    """Return what ``to_bytes`` was given.

    Args:
        data: The bytes.
        items_max: Longer tuples are refused; None allows as many as there is memory for.

    Raises:
        Mismatch: They are something else.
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
