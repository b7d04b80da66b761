"""Annotation-driven serialization for typed state machines.

``form_of`` builds a serializer from a type annotation, and defines which types are supported. A
decoded value equals the original and has the same type. Decoding creates a new object for every
mutable value, so a request shares none with the state or with another request.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterator, Sequence
from enum import Enum, Flag
from functools import cache, partial
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, NamedTuple, NewType, Union, get_args, get_origin

from statemachines.typed import forms
from statemachines.typed.encoding import ITEMS_MAX, SCALARS, Mismatch, from_bytes, packer, to_bytes
from statemachines.typed.forms import Form
from statemachines.typed.names import (
    Declared,
    annotations_of,
    declared_fields,
    is_model,
    is_named_tuple,
    is_record,
)
from statemachines.typed.records import Decoding, builder

__all__ = [
    "ITEMS_MAX",
    "SCALARS",
    "Form",
    "Mismatch",
    "annotations_of",
    "fields_of",
    "form_of",
    "from_bytes",
    "packer",
    "record_form",
    "to_bytes",
    "unwrapped",
]

_ALLOWED = (
    "None, bool, int, float, str, bytes, Decimal, UUID, date, time, datetime, timedelta, enums,"
    " Literal, frozen dataclasses and pydantic models, named tuples, unions, tuple[X, ...],"
    " tuple[X, Y], frozenset[X], and outside the state list[X], set[X] and dict[K, V]"
)
_EMPTY_FACTORIES = (list, dict, set, frozenset, tuple)
_NESTING_MAX = 64  # only a recursive type alias gets this deep

Within = tuple[Any, ...]


def unwrapped(annotation: Any) -> Any:
    """Strip ``Annotated``, ``Final``, ``NewType`` and type aliases, which have no encoding."""
    for _ in range(_NESTING_MAX):
        if get_origin(annotation) in (Annotated, Final):
            annotation = get_args(annotation)[0]
        elif isinstance(annotation, NewType):
            annotation = annotation.__supertype__
        elif type(annotation).__name__ == "TypeAliasType":  # not in typing before Python 3.12
            annotation = annotation.__value__
        else:
            break
    return NoneType if annotation is None else annotation


def form_of(annotation: Any, within: Within = (), decoding: Decoding = Decoding.STORED) -> Form:
    """Return the serializer for an annotation.

    Args:
        annotation: The evaluated annotation, not a string.
        within: The enclosing annotations, which are used to detect recursive types.
        decoding: What the constructors of records may do to decoded values.

    Raises:
        TypeError: The annotation includes an unsupported type.
    """
    annotation = unwrapped(annotation)
    kind, inner = get_origin(annotation), get_args(annotation)
    if kind is None and isinstance(annotation, type):
        return _class_form(annotation, within, decoding)
    if len(within) > _NESTING_MAX:
        raise TypeError(f"{annotation} is recursive, which is not supported")
    within = (*within, annotation)
    of = partial(form_of, within=within, decoding=decoding)
    if kind in (Union, UnionType, Literal):
        return _union_form(annotation, of)
    if kind is tuple and inner:
        if inner[-1] is Ellipsis:
            return forms.row(of(inner[0]))
        return forms.fixed_tuple([of(each) for each in inner])
    if kind is list and len(inner) == 1:
        return forms.list_of(of(inner[0]))
    if kind in (set, frozenset) and len(inner) == 1:
        return forms.set_of(kind, of(inner[0]))
    if kind is dict and len(inner) == 2:
        return forms.dict_of(of(inner[0]), of(inner[1]))
    raise _unsupported(annotation)


def _unsupported(annotation: Any) -> TypeError:
    return TypeError(f"{annotation} cannot be replicated; supported types: {_ALLOWED}")


def _class_form(made: type, within: Within, decoding: Decoding) -> Form:
    if made in SCALARS:
        return forms.scalar(made)
    if issubclass(made, Flag):
        return forms.flags(made)
    if issubclass(made, Enum):
        return forms.enum(made, made)
    if is_record(made):
        return _record(made, fields_of(made, within, decoding), decoding)
    raise _unsupported(made)


# --- unions ---------------------------------------------------------------------------------------


def _alternatives(annotation: Any) -> Iterator[Any]:
    annotation = unwrapped(annotation)
    if get_origin(annotation) in (Union, UnionType):
        for each in get_args(annotation):
            yield from _alternatives(each)
    else:
        yield annotation


def _union_form(annotation: Any, of: Callable[[Any], Form]) -> Form:
    """Return the serializer for a union, or for a ``Literal``, which is a union of values."""
    alternatives = list(_alternatives(annotation))
    values = [v for each in alternatives if get_origin(each) is Literal for v in get_args(each)]
    types = [each for each in alternatives if get_origin(each) is not Literal]
    is_optional = NoneType in types or None in values
    plain: list[Form] = []
    classes: dict[type, Form] = {}
    for each in (each for each in types if each is not NoneType):
        form, kind = of(each), get_origin(each) or each
        if kind in SCALARS:
            plain.append(form)
        elif classes.setdefault(kind, form).schema != form.schema:
            raise TypeError(
                f"{annotation} has two {kind.__name__} types, whose values cannot be told apart:"
                " wrap each in a frozen dataclass"
            )
    members = [value for value in values if isinstance(value, Enum)]
    for kind in dict.fromkeys(type(member) for member in members):
        if issubclass(kind, Flag):
            raise TypeError(f"{annotation} cannot be replicated: use {kind.__name__} itself")
        classes.setdefault(kind, forms.enum(kind, [m for m in members if type(m) is kind]))
    if constants := [v for v in values if v is not None and not isinstance(v, Enum)]:
        if any(type(value) not in (str, bytes, int, bool) for value in constants):
            raise _unsupported(annotation)
        plain.append(forms.literal(constants))
    arms = [*plain, *classes.values()]
    if not arms:
        return forms.scalar(NoneType)
    form = arms[0] if len(arms) == 1 else forms.union(plain, classes, str(annotation))
    return forms.optional(form) if is_optional else form


# --- records --------------------------------------------------------------------------------------


class _Field(NamedTuple):
    name: str
    wire_name: str
    form: Form
    default: Any = None
    default_bytes: bytes | None = None
    """None if there is no default."""


@cache
def record_form(made: type, decoding: Decoding = Decoding.CONVERTING) -> Form:
    """Return the cached serializer for a request class."""
    if not dataclasses.is_dataclass(made):
        raise TypeError(f"{made.__qualname__} is not a dataclass: add @dataclass(frozen=True)")
    return form_of(made, (), decoding)


def _record(made: type, fields: Sequence[_Field], decoding: Decoding) -> Form:
    """Return the serializer for a dataclass: a map of the fields that differ from their defaults.

    Adding a field with a default is therefore backward compatible: the encoding is unchanged as
    long as the field is not used.
    """
    packs = [(name, wire, form.pack, default, known) for name, wire, form, default, known in fields]
    unpacks = {field.wire_name: (field.name, field.form.unpack) for field in fields}
    needed = frozenset(field.wire_name for field in fields if field.default_bytes is None)
    # A mutable default is decoded for each value, because ``apply`` could modify a shared one.
    mutable_defaults = {
        field.wire_name: from_bytes(field.default_bytes)
        for field in fields
        if field.form.mutable and field.default_bytes is not None
    }
    defaults = {field.name: field.default for field in fields if field.default_bytes is not None}
    build = builder(made, defaults, decoding, is_mutable=any(f.form.mutable for f in fields))

    def pack(value: Any) -> Any:
        if type(value) is not made:
            raise Mismatch(f"{value!r} is not {made.__name__}")
        packed = {}
        for name, wire, pack_field, default, default_bytes in packs:
            given = getattr(value, name)
            try:
                plain = pack_field(given)
                # Compare the bytes too: True == 1 in Python, but they encode differently.
                if default_bytes is None or to_bytes(plain) != default_bytes or given != default:
                    packed[wire] = plain
            except Mismatch as fault:
                raise Mismatch(f"{made.__name__}.{name}: {fault}") from None
        return packed

    def unpack(plain: Any) -> Any:
        if type(plain) is not dict or not needed <= plain.keys() <= unpacks.keys():
            raise Mismatch(f"{plain!r} does not have the fields of {made.__name__}")
        values = {}
        for wire, each in (mutable_defaults | plain if mutable_defaults else plain).items():
            name, unpack_field = unpacks[wire]
            values[name] = unpack_field(each)
        return build(values)

    schema = {
        wire: [form.schema, None if default_bytes is None else default_bytes.hex()]
        for _, wire, form, _, default_bytes in fields
    }
    mutable = (f"in {made.__name__}.{f.name}, {f.form.mutable}" for f in fields if f.form.mutable)
    return Form(pack, unpack, {"fields": schema}, next(mutable, ""))


def fields_of(
    made: type, within: Within = (), decoding: Decoding = Decoding.STORED
) -> list[_Field]:
    """Return the fields of a record class, or raise TypeError if it cannot be replicated."""
    name = made.__qualname__
    if made in within:
        raise TypeError(f"{name} is recursive, which is not supported")
    if is_model(made):
        _check_model(made)
    elif not is_named_tuple(made) and not made.__dataclass_params__.frozen:  # type: ignore[attr-defined]
        raise TypeError(f"{name} is mutable: declare it with @dataclass(frozen=True)")
    fields = []
    for declared in declared_fields(made):
        try:
            fields.append(_field(made, declared, (*within, made), decoding))
        except TypeError as error:
            raise TypeError(f"{name}.{declared.name}: {error}") from None
    return fields


def _check_model(made: Any) -> None:
    name = made.__qualname__
    if not made.model_config.get("frozen"):
        raise TypeError(f"{name} is mutable: declare it as class {name}(BaseModel, frozen=True)")
    if made.model_config.get("extra") == "allow" or made.__private_attributes__:
        raise TypeError(f"{name} has extra or private attributes, which would be lost: use fields")
    if made.__pydantic_root_model__:
        raise TypeError(f"{name} is a RootModel, which is not supported: use the type of its root")


def _field(made: type, declared: Declared, within: Within, decoding: Decoding) -> _Field:
    name, wire, annotation, default, factory, init = declared
    if not init:
        raise TypeError("init=False is not supported: use a property")
    form = form_of(annotation, within, decoding)
    if (get_origin(factory) or factory) in _EMPTY_FACTORIES:
        default = factory()
    elif factory is not dataclasses.MISSING and not getattr(made, "__sent_by_clients__", False):
        # In a request, the factory runs once, in the client, and the value is always sent. Other
        # records may be created by ``apply``, where it could return a different value per replica.
        raise TypeError("use a plain default, or an empty collection as default_factory")
    if default is dataclasses.MISSING:
        return _Field(name, wire, form)
    plain = form.pack(default)
    return _Field(
        name, wire, form, form.unpack(plain) if form.mutable else default, to_bytes(plain)
    )
