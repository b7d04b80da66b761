"""Byte strings that sort as their values do, for the entries of an index.

Python's own order is partial: comparing None with a number, or a naive time with an aware one,
raises an exception, and NaN has no place at all. With it, a value could fail a command on just
those replicas that have an index. These keys order any two values, and comparing them is fast.

Equal values have equal keys, such as 1, 1.0 and True. No key is the start of another, so
concatenated keys sort as tuples do. Commands depend on this order, so it can change only with
a feature level.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import fields
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag
from ipaddress import IPv4Address, IPv6Address
from types import NoneType
from typing import Any
from uuid import UUID

from statemachines.typed.values.caching import cache_by_class
from statemachines.typed.values.names import declared_fields, is_ordered, is_record, wire_name

# The first byte of a key. It orders values that Python cannot compare.
_NONE, _NUMBER, TEXT, BYTES, _UUID, _DATE, _DURATION, TUPLE, _NAME, _ADDRESS, _OTHER = (
    bytes([number]) for number in range(1, 12)
)
NAIVE_DATETIME, AWARE_DATETIME, NAIVE_TIME, AWARE_TIME = (bytes([each]) for each in range(12, 16))

# The second byte of a number.
_MINUS_INFINITY, _NEGATIVE, _ZERO, _POSITIVE, _INFINITY, _NAN = (
    _NUMBER + bytes([number]) for number in range(6)
)

TEXT_END = b"\0\1"
"""Ends a string. It sorts before any character, also before NUL, which is escaped."""

_COMPLEMENTS = bytes(range(255, -1, -1))
_MICROSECOND = timedelta(microseconds=1)
_DAY_US = 86_400_000_000  # more than any UTC offset, so adding it keeps an instant positive
_NAIVE_MIN, _AWARE_MIN = datetime(1, 1, 1), datetime(1, 1, 1, tzinfo=UTC)


SortKey = Callable[[Any], bytes]


def sort_key(value: Any) -> bytes:
    """Return the key of a value."""
    return _encoder_of(type(value))(value)


def level_10_sort_key(value: Any) -> bytes:
    """Return the key below feature level 11, which ignores ``order=True`` on a dataclass."""
    encode = _encoder_of(type(value))
    if encode is _encode_record:
        return _encode_fields(value, _names_by_wire_name(value.__class__), level_10_sort_key)
    if encode is _encode_tuple:
        return _encode_tuple(value, level_10_sort_key)
    return _encode_set(value, level_10_sort_key) if encode is _encode_set else encode(value)


def comparable_keys(value: Any) -> tuple[bytes, bytes]:
    """Return the range of the keys of the values that Python can order relative to this one."""
    key = sort_key(value)
    is_number = key.startswith(_NUMBER) and key != _NAN
    return key[:1], _NAN if is_number else bytes([key[0] + 1])


def first_bytes(cls: type) -> bytes:
    """Return the bytes with which the keys of a class's values can begin."""
    return next((first for base, first, _ in _CLASSES if issubclass(cls, base)), _OTHER)


def is_sorted_as_text(cls: type) -> bool:
    """Whether the keys of a class are those of ``str(value)``, as for a path or a URL."""
    return _encoder_of(cls) is _encode_as_text


def successor(start: bytes) -> bytes | None:
    """Return the least byte string above all that begin with ``start``, or None if none is."""
    start = start.rstrip(b"\xff")
    return start[:-1] + bytes([start[-1] + 1]) if start else None


def is_simple_key(value: Any) -> bool:
    """Whether ``decode_simple_key`` returns the value for its sort key."""
    return (type(value) is str and "\0" not in value) or (type(value) is int and 0 < value < 10**19)


def decode_simple_key(key: bytes) -> str | int:
    """Return the value of a sort key; see ``is_simple_key``."""
    if key[0] == TEXT[0]:
        return key[1:-2].decode("utf-8", "surrogatepass")
    return int(key[3:-1].ljust(key[2] - 127, b"0"))  # the exponent restores trailing zeros


def decode_first_text(keys: bytes) -> str:
    """Return the string with whose sort key some concatenated keys begin."""
    data = keys[1 : keys.index(TEXT_END)].replace(b"\0\xff", b"\0")
    return data.decode("utf-8", "surrogatepass")


def _encode_exponent(exponent: int) -> bytes:
    if -100 < exponent < 100:
        return bytes([128 + exponent])
    return (b"\0" if exponent < 0 else b"\xff") + (exponent + 2**63).to_bytes(8)


_INTEGER_STARTS = [_POSITIVE + _encode_exponent(length - 1) for length in range(20)]


def _encode_integer(value: int) -> bytes:
    if not 0 < value < 10**19:
        return _encode_decimal(Decimal(int(value)))
    digits = b"%d" % value
    return _INTEGER_STARTS[len(digits)] + digits.rstrip(b"0") + b"\0"


def _encode_float(value: float) -> bytes:
    # The shortest digits order fractions as the exact ones do, and 0.1 then finds Decimal("0.1").
    if value.is_integer():
        return _encode_integer(int(value))
    return _encode_decimal(Decimal(float.__repr__(value)))


def _encode_decimal(value: Decimal) -> bytes:
    """Encode the sign, the exponent and the digits, as in scientific notation."""
    if value.is_nan():
        return _NAN
    if value.is_infinite():
        return _MINUS_INFINITY if value.is_signed() else _INFINITY
    if value.is_zero():
        return _ZERO
    digits = bytes([ord("0") + digit for digit in value.as_tuple().digits])
    magnitude = _encode_exponent(value.adjusted()) + digits.rstrip(b"0") + b"\0"
    if value.is_signed():
        return _NEGATIVE + magnitude.translate(_COMPLEMENTS)
    return _POSITIVE + magnitude


def _encode_text(value: str) -> bytes:
    data = str.encode(value, "utf-8", "surrogatepass")  # which sorts by code point too
    return TEXT + data.replace(b"\0", b"\0\xff") + TEXT_END


def _encode_datetime(value: datetime) -> bytes:
    if value.tzinfo is None:
        return NAIVE_DATETIME + ((value - _NAIVE_MIN) // _MICROSECOND).to_bytes(8)
    return AWARE_DATETIME + ((value - _AWARE_MIN) // _MICROSECOND + _DAY_US).to_bytes(8)


def _encode_time(value: time) -> bytes:
    first = NAIVE_TIME if value.tzinfo is None else AWARE_TIME
    clock = value.hour, value.minute, value.second, value.microsecond
    offset = value.utcoffset() or timedelta()
    return first + _encode_datetime(datetime(1, 1, 2, *clock) - offset)


def _encode_tuple(values: Any, key: SortKey = sort_key) -> bytes:
    return TUPLE + b"".join(map(key, values)) + b"\0"


def _encode_set(values: Any, key: SortKey = sort_key) -> bytes:
    return _OTHER + b"".join(sorted(map(key, values))) + b"\0"


def _encode_member(value: Enum) -> bytes:
    names = sorted(str(each.name) for each in value) if isinstance(value, Flag) else [value.name]
    # The class comes last. It only keeps two enums with a common name apart, as in a union.
    return _NAME + _encode_tuple(names) + _encode_text(wire_name(type(value)))


def _encode_as_text(value: Any) -> bytes:
    return _OTHER + _encode_text(str(value))


def _encode_record(value: Any) -> bytes:
    return _encode_fields(value, sorted_names(value.__class__), sort_key)


def _encode_fields(record: Any, names: list[str], key: SortKey) -> bytes:
    values = [getattr(record, name) for name in names]
    return _OTHER + _encode_tuple(values, key) + _label_of(record.__class__)


@cache_by_class
def sorted_names(cls: Any) -> list[str]:
    """Return the attributes by which the records of a class sort."""
    if not is_ordered(cls):
        return _names_by_wire_name(cls)
    # Python ignores a field with ``compare=False``, so it can only break a tie.
    return [each.name for each in sorted(fields(cls), key=lambda each: not each.compare)]


@cache_by_class
def _names_by_wire_name(cls: type) -> list[str]:
    # Renaming or reordering the fields of a class that has no order must not change a result.
    return [each.name for each in sorted(declared_fields(cls), key=lambda each: each.wire_name)]


@cache_by_class
def _label_of(cls: type) -> bytes:
    """Return what tells a record from those of other classes."""
    names = sorted(each.wire_name for each in declared_fields(cls))
    return _encode_tuple([*names, wire_name(cls)])


_CLASSES: list[tuple[Any, bytes, Callable[[Any], bytes]]] = [
    (NoneType, _NONE, lambda _: _NONE),
    (int, _NUMBER, _encode_integer),  # an IntEnum too, and likewise for the other classes
    (float, _NUMBER, _encode_float),
    (Decimal, _NUMBER, _encode_decimal),
    (str, TEXT, _encode_text),
    (bytes, BYTES, lambda value: BYTES + value.replace(b"\0", b"\0\xff") + TEXT_END),
    (UUID, _UUID, lambda value: _UUID + value.bytes),
    (datetime, NAIVE_DATETIME + AWARE_DATETIME, _encode_datetime),
    (date, _DATE, lambda value: _DATE + value.toordinal().to_bytes(4)),
    (time, NAIVE_TIME + AWARE_TIME, _encode_time),
    (timedelta, _DURATION, lambda value: _DURATION + _encode_integer(value // _MICROSECOND)),
    (tuple, TUPLE, _encode_tuple),
    (Enum, _NAME, _encode_member),
    (frozenset, _OTHER, _encode_set),
    (
        IPv4Address | IPv6Address,
        _ADDRESS,
        lambda value: _ADDRESS + _encode_tuple((value.version, value.packed, str(value))),
    ),
]
"""A class, the first bytes of its keys, and its encoder. The first match counts."""


def _find_encoder(cls: type) -> Callable[[Any], bytes]:
    other = _encode_record if is_record(cls) else _encode_as_text
    return next((encode for base, _, encode in _CLASSES if issubclass(cls, base)), other)


_encoder_of: Callable[[type], Callable[[Any], bytes]] = cache_by_class(_find_encoder)
