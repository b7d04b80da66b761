"""The time zone of a ``datetime``, as a label that is stored beside its wall time and UTC offset.

The offset fixes the instant, so every host reads the same one. The label names the rules for any
other time, which each host takes from its own time zone database. If a host lacks the zone, or its
rules give another offset, the value gets a ``PinnedZone``. It can then be compared, stored and sent
as on every other host, but arithmetic raises an error instead of guessing. Decoding cannot fail
instead: an update of the database would make a snapshot unreadable.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from functools import lru_cache
from typing import Any
from zoneinfo import ZoneInfo

from statemachines.typed.values.dates import Real

# The first character of a label. They are part of the wire format.
_RULES = "Z"  # the key of a ``ZoneInfo`` follows
_PINNED = "P"  # likewise, for a dictionary key in a repeated or skipped hour
_FIXED = "F"  # the name of a fixed offset follows

_KEY_PATTERN = re.compile(r"[\w+-]{1,32}(/[\w+-]{1,32}){0,3}", re.ASCII)
_SEPARATOR = "\0"
_FIRST_INDEX = ord("0")
_COMMON_SCALARS = (int, str)  # not worth a call


class ZoneError(ValueError):
    """A time zone cannot be stored, or this host lacks its rules."""


class PinnedZone(tzinfo):
    """A zone in which one wall time has a given offset, whatever this host's rules say.

    Attributes:
        key: The zone's name, as in ``ZoneInfo``.
    """

    def __init__(self, label: str, wall: datetime, offset: timedelta, has_rules: bool) -> None:
        self.key = label[1:]
        self._label = label
        self._wall = wall
        self._offset = offset
        self._has_rules = has_rules

    def __reduce__(self) -> tuple[Any, ...]:
        return PinnedZone, (self._label, self._wall, self._offset, self._has_rules)

    def __repr__(self) -> str:
        return f"zoneinfo.ZoneInfo(key={self.key!r})"  # a result must not depend on the host

    def __str__(self) -> str:
        return self.key

    def utcoffset(self, value: datetime | None, /) -> timedelta | None:
        """Like ``ZoneInfo.utcoffset``."""
        if value is None:
            return None
        return self._offset if self._is_pinned(value) else self._rules().utcoffset(value)

    def dst(self, value: datetime | None, /) -> timedelta | None:
        """Like ``ZoneInfo.dst``. ``strftime`` calls it, so it is None if it is unknown."""
        return self._rules().dst(value) if self._has_rules else None

    def tzname(self, value: datetime | None, /) -> str | None:
        """Like ``ZoneInfo.tzname``."""
        return self._rules().tzname(value)

    def fromutc(self, value: datetime, /) -> datetime:
        """Like ``ZoneInfo.fromutc``."""
        rules = self._rules()
        return rules.fromutc(value.replace(tzinfo=rules))

    def _is_pinned(self, value: datetime) -> bool:
        return value.replace(tzinfo=None) == self._wall

    def _rules(self) -> ZoneInfo:
        if self._has_rules and (rules := _load_rules(self.key)) is not None:
            return rules
        raise ZoneError(
            f"this host lacks the time zone {self.key}, or has other rules for it than the host"
            f" that created {self._wall.replace(tzinfo=timezone(self._offset))}: install the same"
            f" tzdata everywhere. If the rules have changed, convert the value with"
            f" astimezone(ZoneInfo({self.key!r}))"
        )


def label_of(value: datetime) -> str:
    """Return the label of an aware value, or "" if the offset says everything.

    Raises:
        ZoneError: No other host could find the zone's rules.
    """
    zone = value.tzinfo
    assert zone is not None
    if type(zone) is PinnedZone:
        return zone._label if zone._is_pinned(value) else _RULES + zone.key
    if isinstance(zone, ZoneInfo):
        if zone.key and _KEY_PATTERN.fullmatch(zone.key):
            return _RULES + zone.key
    elif type(zone) is timezone:
        name = zone.tzname(None)
        if name == timezone(zone.utcoffset(None)).tzname(None):
            return ""
        return _FIXED + name.replace(_SEPARATOR, "")
    elif zone.utcoffset(None) is not None or hasattr(zone, "localize"):
        return ""  # a library's fixed offset. Arithmetic in a zone of pytz keeps the offset too
    raise ZoneError(
        f"the time zone of {value} is a {type(zone).__name__} without a key, which cannot be"
        ' replicated: convert it with astimezone(ZoneInfo("Area/City")) or astimezone(UTC)'
    )


def attach_zone(value: datetime, label: str) -> datetime:
    """Return the inverse of ``label_of`` for a value with a fixed offset, or raise ValueError."""
    kind = label[:1]
    name = label[1:]
    offset = value.utcoffset()
    if offset is not None and kind == _FIXED:
        return value.replace(tzinfo=timezone(offset, name))
    if offset is None or kind not in (_RULES, _PINNED) or not _KEY_PATTERN.fullmatch(name):
        raise ValueError("not a time zone")
    rules = _load_rules(name)
    has_rules = rules is not None and rules.utcoffset(value) == offset
    if has_rules and kind == _RULES:
        return value.replace(tzinfo=rules)
    if not has_rules:
        _warn_once(name)
    return value.replace(tzinfo=PinnedZone(label, value.replace(tzinfo=None), offset, has_rules))


@lru_cache(1024)
def _load_rules(key: str) -> ZoneInfo | None:
    try:
        return ZoneInfo(key)
    except MemoryError:
        raise
    except Exception:  # noqa: BLE001 - a key may also name a directory, or another kind of file
        return None


@lru_cache(1024)
def _warn_once(key: str) -> None:
    logging.getLogger("paxos").warning(
        "this host lacks the time zone %s, or has other rules for it than the host that created a"
        " datetime. Arithmetic on that value will fail here: install the same tzdata everywhere",
        key,
    )


# --- plain data -----------------------------------------------------------------------------------


def _map_aware(convert: Callable[[datetime, timedelta], datetime], plain: Any) -> Any:
    """Convert each aware ``datetime`` in plain data, in the order of its encoding."""
    kind = type(plain)
    if kind is Real.DATETIME:
        return plain if (offset := plain.utcoffset()) is None else convert(plain, offset)
    if kind is not tuple and kind is not list and kind is not dict:
        return plain
    items = []
    for each in plain.values() if kind is dict else plain:
        items.append(each if type(each) in _COMMON_SCALARS else _map_aware(convert, each))
    return dict(zip(plain, items, strict=True)) if kind is dict else kind(items)


def _with_offset(value: datetime, offset: timedelta) -> datetime:
    return value if value.tzinfo is UTC else value.replace(tzinfo=timezone(offset))


def without_zones(plain: Any) -> Any:
    """Return plain data with fixed offsets only, the form below feature level 10."""
    return _map_aware(_with_offset, plain)


def split_zones(plain: Any) -> tuple[Any, str]:
    """Return ``without_zones(plain)``, and a text from which ``join_zones`` restores the zones.

    The text lists the different labels, and ends with the index of each value's label. It is empty
    if no value has one.

    Raises:
        ZoneError: No other host could find the rules of a zone.
    """
    labels: dict[str, int] = {}
    indexes: list[str] = []

    def split(value: datetime, offset: timedelta) -> datetime:
        indexes.append(chr(_FIRST_INDEX + labels.setdefault(label_of(value), len(labels))))
        return _with_offset(value, offset)

    plain = _map_aware(split, plain)
    return plain, _SEPARATOR.join([*labels, "".join(indexes)]) if any(labels) else ""


def join_zones(plain: Any, text: str) -> Any:
    """Return the inverse of ``split_zones``, or raise ValueError."""
    if not text:
        return plain
    *labels, last = text.split(_SEPARATOR)
    indexes = iter(last)

    def join(value: datetime, _: timedelta) -> datetime:
        index = ord(next(indexes, _SEPARATOR)) - _FIRST_INDEX
        if not 0 <= index < len(labels):
            raise ValueError("a datetime has no time zone")
        return attach_zone(value, labels[index]) if labels[index] else value

    return _map_aware(join, plain)


def pin_ambiguous(plain: Any) -> Any:
    """Prepare plain data for use as a key: pin each time in a repeated or skipped hour.

    In one zone, Python takes both times 02:30 of an autumn night for equal, and neither equals any
    time in another zone. Such keys would overwrite each other, and have no consistent order.
    """
    return _map_aware(_pin_if_ambiguous, plain)


def _pin_if_ambiguous(value: datetime, offset: timedelta) -> datetime:
    if value.tzinfo is UTC or value.replace(fold=1 - value.fold).utcoffset() == offset:
        return value
    return attach_zone(_with_offset(value, offset), _PINNED + label_of(value)[1:])
