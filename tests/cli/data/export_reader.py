"""A reader of exports that follows only the manual, and so checks that an export loses nothing."""

import json
from base64 import b64decode
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag
from fractions import Fraction
from types import NoneType
from typing import Any, Literal, Union, get_args, get_origin
from uuid import UUID
from zoneinfo import ZoneInfo

from statemachines.typed.interface import alternatives, declared_fields, is_record, is_typed_dict

ARRAYS = (list, tuple, deque, set, frozenset)
NATIVE = (NoneType, bool, int, float, str)
ANY = (*NATIVE, bytes, Decimal, UUID, date, time, datetime, timedelta, list[Any], dict[str, Any])
MASK = "**********"


def exact(value):
    """Return a form that differs whenever the data does. ``1.0`` and ``1.00`` are not the same."""
    cls = value.__class__
    if is_record(cls):
        return cls.__name__, {f.name: exact(getattr(value, f.name)) for f in declared_fields(cls)}
    if isinstance(value, Mapping):
        return "dict", [(exact(key), exact(item)) for key, item in value.items()]
    if isinstance(value, ARRAYS):
        return [exact(each) for each in value]
    if isinstance(value, datetime | time):
        return value.isoformat(), str(value.tzinfo)
    if cls in (int, bool) or (cls is float and value.is_integer() and str(value) != "-0.0"):
        return int(value)
    return MASK if cls.__name__.startswith("Secret") else repr(value)


def arms_of(annotation):
    arms = []
    for arm in alternatives(annotation):
        if get_origin(arm) is Literal:
            arms += map(type, get_args(arm))
        else:
            arms += ANY if arm is Any else [arm]
    return [(get_origin(arm) or arm, arm) for arm in arms]


def read_cell(annotation, row, name):
    """Return the exact form of a column's value."""
    cell, classes = row[name], {cls for cls, _ in arms_of(annotation)} - {NoneType}
    if cell is None or classes == {bytes}:
        return exact(cell)
    cls = float if classes == {int, float} else classes.pop() if len(classes) == 1 else dict
    if is_record(cls) or issubclass(cls, (Mapping, *ARRAYS)):
        return read_json(annotation, json.loads(cell))
    if isinstance(cell, bytes):
        cell = cell.decode(errors="surrogatepass")
    zone = row.get(f"{name}_zone")
    return read_scalar(cls, f"{cell}[{zone}]" if zone else cell)


def read_json(annotation, data):
    arms = arms_of(annotation)
    if type(data) in NATIVE and (type(data) is not str or str in dict(arms)):
        return exact(data)
    if len(typed_dicts := [arm for cls, arm in arms if is_typed_dict(cls)]) > 1:
        fields = {}  # such a value has no class, so each key has the union of its types
        for each in (field for arm in typed_dicts for field in declared_fields(arm)):
            fields[each.name] = Union[fields.get(each.name), *alternatives(each.annotation)]
        return "dict", [(exact(n), read_json(fields[n], each)) for n, each in data.items()]
    has_tag = isinstance(data, dict) and "$type" in data and dict(arms).keys() - {dict, NoneType}
    for cls, arm in arms:
        if has_tag and data["$type"].removeprefix("Posix") != cls.__name__:
            continue
        if not has_tag and is_record(cls) and len(dict(arms).keys() - {NoneType}) > 1:
            continue
        if not has_tag and cls is dict and isinstance(data, list) and list in dict(arms):
            continue
        with suppress(LookupError):  # it is another alternative
            return read_as(cls, arm, data["value"] if has_tag and not is_record(cls) else data)
    raise LookupError(f"{data} is not {annotation}")


def read_as(cls, arm, data):
    inner = get_args(arm)
    if is_record(cls) or is_typed_dict(cls):
        fields = {each.name: each.annotation for each in declared_fields(arm)}
        values = {n: read_json(fields[n], each) for n, each in data.items() if n != "$type"}
        pairs = [(exact(name), each) for name, each in values.items()]
        return (cls.__name__, values) if is_record(cls) else ("dict", pairs)
    if issubclass(cls, Mapping) and not isinstance(data, str):
        key, item, *_ = (*inner, int)
        pairs = data.items() if isinstance(data, dict) else data
        return "dict", [(read_json(key, k), read_json(item, v)) for k, v in pairs]
    if cls in ARRAYS and isinstance(data, list):
        items = inner if cls is tuple and ... not in inner else inner[:1] * len(data)
        return [read_json(*each) for each in zip(items, data, strict=True)]
    if isinstance(data, str) and cls is not NoneType:
        return read_scalar(cls, data)
    raise LookupError(cls)


def read_scalar(cls, data):
    if cls.__name__.startswith("Secret"):
        return data
    if not isinstance(data, str):
        value = data
    elif issubclass(cls, Flag):
        value = cls(sum(cls[name].value for name in data.split("|") if name))
    elif issubclass(cls, Enum):
        value = cls[data]
    elif cls in (date, time, datetime):
        text, _, name = data.removesuffix("]").partition("[")
        value = cls.fromisoformat(text)
        if name:
            zone = ZoneInfo(name) if "/" in name else timezone(value.utcoffset(), name)
            folds = (value.replace(tzinfo=zone, fold=fold) for fold in (0, 1))
            value = next(each for each in folds if each.utcoffset() == value.utcoffset())
    elif cls is timedelta:
        value = timedelta(microseconds=int(Fraction(data) * 10**6))
    elif cls in (int, float):
        value = int(Decimal(data)) if data[-1].isdigit() else float(data)
    else:
        value = b64decode(data) if cls is bytes else cls(data)
    return exact(value)
