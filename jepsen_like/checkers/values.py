"""Hashable keys for JSON values, with JSON's notion of equality.

Python treats ``True`` as equal to 1, but a store that returns ``true`` for 1 is wrong, so their
keys differ. 1 and 1.0 are the same JSON number, so their keys are equal.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Any

SCALAR_TYPES = frozenset({int, str, type(None), float})
"""The types whose values are their own keys."""


def hashable_key(value: Any) -> Hashable:
    """Return a hashable key. Two keys are equal if and only if the JSON values are equal."""
    if type(value) in SCALAR_TYPES:
        return value  # type: ignore[no-any-return]
    if isinstance(value, bool):
        return ("bool", value is True)
    if isinstance(value, list | tuple):
        return ("list", *map(hashable_key, value))
    if isinstance(value, dict):
        return ("dict", frozenset((str(name), hashable_key(each)) for name, each in value.items()))
    raise TypeError(f"{value!r} is not a JSON value")
