"""Parsing and formatting of durations, times, amounts and sizes.

Examples are durations (90, 90s, 1h30m), times (+5m, 2026-11-21T18:00:00Z), amounts (0.25) and sizes
(64KiB). The resulting integers are replicated, so conversion uses ``Decimal`` instead of ``float``.
Input that cannot be represented exactly is rejected.
"""

from __future__ import annotations

import math
import re
from datetime import UTC, datetime, timedelta
from decimal import Decimal, InvalidOperation
from fractions import Fraction
from typing import Final

MICRO: Final = 1_000_000
"""Micro-units in one unit, and microseconds in one second."""

QUANTITY_MAX: Final = 2**63 - 1
"""The largest integer that a replicated field can hold."""

DURATION_UNITS: Final = {
    "us": 1,
    "ms": 1_000,
    "s": MICRO,
    "m": 60 * MICRO,
    "h": 3_600 * MICRO,
    "d": 86_400 * MICRO,
}
"""Microseconds per duration unit, by the unit's canonical spelling."""

_UNIT_ALIASES: Final = {
    "us": ("µs", "μs", "microsecond", "microseconds"),
    "ms": ("millisecond", "milliseconds"),
    "s": ("sec", "secs", "second", "seconds"),
    "m": ("min", "mins", "minute", "minutes"),
    "h": ("hr", "hrs", "hour", "hours"),
    "d": ("day", "days"),
}
"""Alternative spellings accepted for each unit."""

SIZE_UNITS: Final = {
    "": 1,
    "B": 1,
    "KB": 1_000,
    "MB": 1_000_000,
    "GB": 1_000_000_000,
    "TB": 1_000_000_000_000,
    "KiB": 1024,
    "MiB": 1024**2,
    "GiB": 1024**3,
    "TiB": 1024**4,
}
"""Bytes per size unit."""

_NUMBER_PATTERN = r"[0-9]+(?:\.[0-9]+)?"
_AMOUNT_PATTERN = re.compile(_NUMBER_PATTERN, re.ASCII)
_INTEGER_PATTERN = re.compile(r"-?[0-9]{1,18}")
_FLOAT_EXACT_MAX = 2**53
_MICROS_PER_UNIT = DURATION_UNITS | {
    alias: DURATION_UNITS[unit] for unit, spellings in _UNIT_ALIASES.items() for alias in spellings
}
_DURATION_PATTERN = re.compile(
    rf" *({_NUMBER_PATTERN}) *({'|'.join(sorted(_MICROS_PER_UNIT, reverse=True))})(?![a-z])"
)
_SECONDS_PATTERN = re.compile(r"(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]{1,2})?")
_SIZE_PATTERN = re.compile(rf"({_NUMBER_PATTERN}) *([A-Za-z]*)", re.ASCII)
_DIGITS_MAX = 40
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)

TIMESTAMP_MAX: Final = (datetime.max.replace(tzinfo=UTC) - _EPOCH) // timedelta(microseconds=1)
"""The latest time that ``datetime`` can represent. It is less than ``QUANTITY_MAX``."""


class QuantityInvalid(ValueError):
    """The text is not a valid quantity of the expected kind. The message explains why."""


class TimeZoneMissing(QuantityInvalid):
    """The text is a time without a time zone."""


def parse_amount(text: str) -> int:
    """Parse an amount into micro-units. For example, "0.25" is 250,000.

    Raises:
        QuantityInvalid: The text is not a non-negative decimal number, is more precise than a
            millionth, or is too large.
    """
    message = f"{text!r} is not an amount; write a decimal number like 2 or 0.25"
    if len(text) > _DIGITS_MAX or _AMOUNT_PATTERN.fullmatch(text) is None:
        raise QuantityInvalid(message)
    return _scale_exactly(text, MICRO, f"{text!r} is finer than a millionth")


def parse_count(value: object) -> int:
    """Convert a document value to an integer. Accepts 5, 5.0 (from spreadsheets) and "5".

    Raises:
        QuantityInvalid: The value does not represent an integer exactly.
    """
    if isinstance(value, int) and not isinstance(value, bool):
        return value
    if isinstance(value, float) and value.is_integer() and abs(value) <= _FLOAT_EXACT_MAX:
        return int(value)
    if isinstance(value, str) and _INTEGER_PATTERN.fullmatch(value):
        return int(value)
    raise QuantityInvalid(f"{value!r} is not a whole number")


def parse_duration(text: str) -> int:
    """Parse a duration into microseconds. "90", "90s", "90 seconds" and "1m30s" are 90,000,000.

    Raises:
        QuantityInvalid: The text is neither a number of seconds nor a sequence of numbers with
            units, is more precise than a microsecond, or is too large.
    """
    too_precise_message = f"{text!r} is finer than a microsecond"
    if len(text) <= _DIGITS_MAX:
        if _SECONDS_PATTERN.fullmatch(text):
            return _scale_exactly(text, MICRO, too_precise_message)
        parts = list(_DURATION_PATTERN.finditer(text))
        if parts and "".join(part[0] for part in parts) == text:
            total = sum(
                _scale_exactly(part[1], _MICROS_PER_UNIT[part[2]], too_precise_message)
                for part in parts
            )
            return _check_range(total, text)
    units = ", ".join(DURATION_UNITS)
    raise QuantityInvalid(
        f"{text!r} is not a duration; write it like 90, 90s or 1h30m, with the units {units}"
    )


def parse_seconds(text: str) -> float:
    """Parse a duration into seconds. Accepts the syntax of ``parse_duration``, and "inf".

    Use this for local timeouts, which are not replicated and need not be exact.

    Raises:
        QuantityInvalid: See ``parse_duration``.
    """
    try:
        seconds = float(text)
    except ValueError:
        return parse_duration(text.strip()) / MICRO
    # Reject NaN through parse_duration. It would pass range checks, then wait forever or not at
    # all.
    return parse_duration(text) / MICRO if math.isnan(seconds) else seconds


def parse_timestamp(text: str) -> int:
    """Parse a time into microseconds since the Unix epoch, or a delay into a negative number.

    A delay is not added to the local clock. The recipient of the value chooses the clock and the
    starting point.

    Args:
        text: An RFC 3339 time ("2026-11-21T18:00:00Z"), or a delay from now ("+5m").

    Raises:
        QuantityInvalid: The text has neither form, or the time has no UTC offset or is before 1970.
    """
    if text.startswith("+"):
        return -max(1, parse_duration(text[1:]))  # 0 would mean that no time is set
    message = f"{text!r} is not a time; write it like +5m (from now) or 2026-11-21T18:00:00Z"
    try:
        timestamp = datetime.fromisoformat(text)
    except ValueError:
        raise QuantityInvalid(message) from None
    if timestamp.tzinfo is None:
        raise TimeZoneMissing(f"{text!r} has no time zone; end it with Z or an offset like +01:00")
    if timestamp < _EPOCH:
        raise QuantityInvalid(f"{text!r} is before 1970")
    # Use integer arithmetic, because timestamp() would round.
    return (timestamp - _EPOCH) // timedelta(microseconds=1)


def parse_size(text: str) -> int:
    """Parse a size into bytes. For example, "64KiB" is 65,536 and "1.5MB" is 1,500,000.

    Raises:
        QuantityInvalid: The text is not a number with an optional unit, is not a whole number of
            bytes, or is too large.
    """
    match = _SIZE_PATTERN.fullmatch(text) if len(text) <= _DIGITS_MAX else None
    if match is None or match[2] not in SIZE_UNITS:
        units = ", ".join(unit for unit in SIZE_UNITS if unit)
        raise QuantityInvalid(
            f"{text!r} is not a size; write it like 64KiB or 1.5MB, with the units {units}"
        )
    return _scale_exactly(
        match[1], SIZE_UNITS[match[2]], f"{text!r} is not a whole number of bytes"
    )


def amount_text(micro_units: int) -> str:
    """Format an amount in the shortest form that ``parse_amount`` accepts."""
    whole, rest = divmod(abs(micro_units), MICRO)
    sign = "-" if micro_units < 0 else ""
    return f"{sign}{whole}" + (f".{rest:06d}".rstrip("0") if rest else "")


def duration_text(micros: int) -> str:
    """Format a duration for display, rounded down: 1h5m, 42s, 1.5s, 250ms or 7us."""
    if micros < 0:
        return f"-{duration_text(-micros)}"
    if micros < DURATION_UNITS["ms"]:
        return f"{micros}us" if micros else "0s"
    if micros < MICRO:
        return f"{micros // DURATION_UNITS['ms']}ms"
    if micros < 10 * MICRO:
        whole, tenths = divmod(micros // (MICRO // 10), 10)
        return f"{whole}.{tenths}s" if tenths else f"{whole}s"
    parts: list[str] = []
    for unit in ("d", "h", "m", "s"):
        count, micros = divmod(micros, DURATION_UNITS[unit])
        if count or parts:
            parts.append(f"{count}{unit}" if count else "")
    return "".join(parts[:2])


def timestamp_text(micros: int) -> str:
    """Format a time in UTC as ``parse_timestamp`` accepts it, with microseconds if nonzero."""
    if micros > TIMESTAMP_MAX:
        return "after the year 9999"
    timestamp = _EPOCH + timedelta(microseconds=micros)
    return timestamp.isoformat().replace("+00:00", "Z")


def _scale_exactly(number: str, scale: int, too_precise_message: str) -> int:
    try:
        # Decimal multiplication would round to 28 digits.
        value = Fraction(Decimal(number)) * scale
    except InvalidOperation:
        raise QuantityInvalid(f"{number!r} is not a number") from None
    if value != int(value):
        raise QuantityInvalid(too_precise_message)
    return _check_range(int(value), number)


def _check_range(value: int, text: str) -> int:
    if value > QUANTITY_MAX:
        raise QuantityInvalid(f"{text!r} is too large")
    return value
