"""The real classes ``date`` and ``datetime``, which freezegun replaces during a test.

It swaps them for subclasses in the globals of every module, and the values that the program creates
meanwhile are of those subclasses. Code that needs an exact class takes it from here.
"""

from __future__ import annotations

from datetime import date, datetime
from typing import Any


def real_class(cls: Any) -> Any:
    """Return the class that one of freezegun stands for, or else ``cls``."""
    return cls.__bases__[0] if cls.__module__ == "freezegun.api" else cls


class Real:
    """Holds the two classes where freezegun does not look."""

    DATE: type[date] = real_class(date)
    DATETIME: type[datetime] = real_class(datetime)


def real_value(value: Any) -> Any:
    """Return the ordinary value that equals one of freezegun, or else ``value``."""
    if not isinstance(value, Real.DATE) or real_class(type(value)) is type(value):
        return value
    if isinstance(value, Real.DATETIME):
        return Real.DATETIME.combine(value, value.timetz())
    return Real.DATE.fromordinal(value.toordinal())
