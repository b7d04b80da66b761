"""The exact JSON form of a typed state's values, and the parsing of dictionary keys from it.

A value that JSON lacks, such as a ``Decimal``, becomes text, and its annotation says how to read
that. Where the annotation allows several classes, the value names its own in ``$type``.
"""

from __future__ import annotations

import json
import math
from base64 import b64decode, b64encode
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag
from functools import cache, cached_property, reduce
from itertools import product
from operator import or_
from types import NoneType
from typing import Any, Literal, get_args, get_origin

from statemachines.typed.interface import alternatives, declared_fields, is_record, is_typed_dict

TYPE_KEY = "$type"
INTEGERS = range(-(2**63), 2**63)
"""What SQLite can hold. It would round any other integer, in JSON too."""

_ARRAYS = (list, tuple, deque, set, frozenset)

dump_json = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


class Shape:
    """The values that one place in a state can have. Create it with ``shape_of``.

    Attributes:
        kind: The class of those other than None: ``list`` for any collection, ``dict`` for any
            mapping, and ``object`` if there are several.
        is_optional: Whether None is one of them.
    """

    def __init__(self, arms: tuple[Any, ...]) -> None:
        self._arms = [(get_origin(each) or each, each) for each in arms]
        self.is_optional = NoneType in arms
        kinds = {_kind_of(cls) for cls, _ in self._arms} - {NoneType}
        if float in kinds:
            kinds.discard(int)  # that annotation accepts integers anyway
        self.kind: type = kinds.pop() if len(kinds) == 1 else object
        self.fields = cache(self._find_fields)

    def _find_fields(self, record: type) -> dict[str, Shape]:
        """Return the fields of a record class, or for ``dict`` the keys of the ``TypedDict``s."""
        if record is dict:
            arms = [arm for cls, arm in self._arms if is_typed_dict(cls)]
        else:
            arms = [arm for cls, arm in self._arms if cls is record] or [record]
        others = self._arguments(dict, 1) if record is dict else []
        annotations: dict[str, list[Any]] = {}
        for field in (each for arm in arms for each in declared_fields(arm)):
            annotations.setdefault(field.name, []).append(field.annotation)
        return {name: shape_of(*each, *others) for name, each in annotations.items()}

    def _arguments(self, kind: type, position: int | None = None) -> list[Any]:
        found: list[Any] = []
        for cls, arm in self._arms:
            if cls is Any:
                found.append(Any)
            elif is_typed_dict(cls):
                found += [str] if position == 0 else []
            elif _kind_of(cls) is kind:
                inner = [each for each in get_args(arm) if each is not ...]
                found += inner if position is None else [[*inner, int][position]]  # ``Counter[K]``
        return found

    @cached_property
    def key(self) -> Shape:
        """The shape of a mapping's keys."""
        return shape_of(*self._arguments(dict, 0))

    @cached_property
    def value(self) -> Shape:
        """The shape of a mapping's values, apart from those of a ``TypedDict``."""
        return shape_of(*self._arguments(dict, 1))

    @cached_property
    def item(self) -> Shape:
        """The shape of a collection's items."""
        return shape_of(*self._arguments(list))

    @cached_property
    def _positions(self) -> list[Shape]:
        """The shape of each item, if the only collection is a tuple of a fixed length."""
        arms = [arm for cls, arm in self._arms if _kind_of(cls) in (list, object)]
        is_fixed = len(arms) == 1 and get_origin(arms[0]) is tuple and ... not in get_args(arms[0])
        return list(map(shape_of, get_args(arms[0]))) if is_fixed else []

    def to_json(self, value: Any) -> Any:
        """Return a value as JSON data. A secret is masked."""
        cls = value.__class__
        if cls is str or cls is bool or value is None:
            return value
        if (cls is int and value in INTEGERS) or (cls is float and math.isfinite(value)):
            return value
        kind = _kind_of(cls)
        if kind is list:
            if self._positions:
                return list(map(Shape.to_json, self._positions, value))
            return [self.item.to_json(each) for each in value]
        if kind is dict:
            return self._mapping_to_json(value)
        if _is_record(cls):
            data = {n: shape.to_json(getattr(value, n)) for n, shape in self.fields(cls).items()}
            return {TYPE_KEY: cls.__name__, **data} if self.kind is object else data
        return self._tag(cls, _format_scalar(value))

    def _mapping_to_json(self, value: Mapping[Any, Any]) -> Any:
        named = self.fields(dict)
        pairs = [
            [self.key.to_json(k), named.get(k, self.value).to_json(v)] for k, v in value.items()
        ]
        data = {key: item for key, item in pairs if type(key) is str}
        is_misread = self.kind is object and TYPE_KEY in data
        return data if len(data) == len(pairs) and not is_misread else self._tag(dict, pairs)

    def _tag(self, cls: type, data: Any) -> Any:
        return {TYPE_KEY: cls.__name__, "value": data} if self.kind is object else data

    def to_text(self, value: Any) -> str:
        """Return a value for people: its JSON, but without the quotes around a single text."""
        data = self.to_json(value)
        return data if type(data) is str else dump_json(data)

    def key_to_text(self, key: Any) -> str:
        """Like ``to_text``, but keep the quotes of a text that would mean another key, as "7"."""
        text = self.to_text(key)
        return dump_json(key) if type(key) is str and self.parse_key(text)[:1] != [key] else text

    def parse_key(self, text: str) -> list[Any]:
        """Return the keys that a text can mean, the likeliest first. ``7`` can also be "7"."""
        keys = self.parse_json_key(text)
        return [*keys, *sorted(self._parse_any(text), key=lambda each: type(each) is not str)]

    def parse_json_key(self, text: str) -> list[Any]:
        """Return the keys that have this JSON form."""
        try:
            data = json.loads(text)
        except ValueError, RecursionError:
            return []
        return list(self._parse(data))

    def _parse(self, data: Any) -> Iterable[Any]:
        # Beside text, every other class has a tag or is no JSON string.
        if type(data) is str and any(cls in (str, Any) for cls, _ in self._arms):
            return [data]
        return self._parse_any(data)

    def _parse_any(self, data: Any) -> Iterator[Any]:
        for cls, _ in self._arms:
            with suppress(ValueError, TypeError, LookupError, ArithmeticError):  # not this one
                yield from self._parse_as(cls, data)

    def _parse_as(self, cls: Any, data: Any) -> Iterable[Any]:
        if type(data) is dict and data.get(TYPE_KEY, cls.__name__) == cls.__name__:
            if not _is_record(cls):
                return self._parse_as(cls, data["value"])
            fields = self.fields(cls)
            choices = product(*(shape._parse(data[name]) for name, shape in fields.items()))
            return [cls(**dict(zip(fields, each, strict=True))) for each in choices]
        if type(data) is list and cls in (tuple, frozenset):
            parts = zip(self._positions or [self.item] * len(data), data, strict=True)
            return map(cls, product(*(shape._parse(each) for shape, each in parts)))
        if type(data) is cls or (cls is Any and type(data) not in (list, dict)):
            return [data]
        is_text = type(data) is str and cls not in (bool, tuple, frozenset) and not _is_record(cls)
        return [_parse_scalar(cls, data)] if is_text else []


def shape_of(*annotations: Any) -> Shape:
    """Return the shape of the values that have any of these annotations."""
    arms: list[Any] = []
    for each in (arm for annotation in annotations for arm in alternatives(annotation)):
        new = map(type, get_args(each)) if get_origin(each) is Literal else [each]
        arms.extend(arm for arm in new if arm not in arms)
    try:
        return _shared_shape(tuple(arms))  # or a recursive value would have one for each part
    except TypeError:  # the metadata of ``Annotated`` need not be hashable
        return Shape(tuple(arms))


_shared_shape = cache(Shape)
_is_record: Callable[[Any], bool] = cache(is_record)


@cache
def _kind_of(cls: Any) -> type:
    if cls is Any or not isinstance(cls, type):
        return object
    if is_record(cls) or issubclass(cls, Enum):
        return cls
    if issubclass(cls, Mapping):
        return dict
    return list if issubclass(cls, _ARRAYS) else cls


def zone_name(value: datetime) -> str | None:
    """Return the name of a value's time zone, or None if its UTC offset says everything."""
    offset, name = value.utcoffset(), str(value.tzinfo)
    return None if offset is None or name == str(timezone(offset)) else name


def _format_scalar(value: Any) -> str:
    if isinstance(value, Enum):
        return value.name or ""  # an empty ``Flag`` has no name
    if isinstance(value, date | time):
        zone = zone_name(value) if isinstance(value, datetime) else None
        return value.isoformat() + ("" if zone is None else f"[{zone}]")
    if isinstance(value, timedelta):
        return str(Decimal(f"{value // timedelta.resolution}e-6"))
    if isinstance(value, bytes):
        return b64encode(value).decode()
    if hasattr(value, "get_secret_value"):
        return "**********"
    return str(Decimal(value) if isinstance(value, int) else value)  # ``str`` limits the digits


def _parse_scalar(cls: Any, text: str) -> Any:
    if issubclass(cls, Flag):
        return reduce(or_, (cls[name] for name in text.split("|") if name), cls(0))
    if issubclass(cls, Enum):
        return cls[text]
    if issubclass(cls, date | time):
        return cls.fromisoformat(text.partition("[")[0])  # equal instants are one key
    if cls is timedelta:
        return int(Decimal(f"{text}e6")) * timedelta.resolution
    return b64decode(text, validate=True) if cls is bytes else cls(text)
