"""Finds the key that a dictionary holds for an item, given an equal key.

A command may find an item by a key that is encoded differently or could not be stored at all, such
as a ``StrEnum`` for a string. Index entries and checksums need the stored one.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from statemachines.typed.values.encoding import Mismatch


class _KeyProbe:
    """Finds the same item as ``key``, and takes on the key that the dictionary has for it."""

    __slots__ = ("key",)

    def __init__(self, key: Any) -> None:
        self.key = key

    def __hash__(self) -> int:
        return hash(self.key)

    def __eq__(self, other: object) -> bool:
        if is_equal := bool(other == self.key):
            self.key = other
        return is_equal

    def look_up(self, items: Mapping[Any, Any]) -> bool:
        """Return whether the probe has found its item.

        Python asks the stored key first. So the probe misses a record whose own ``__eq__`` fails or
        returns False for other classes, instead of ``NotImplemented``.
        """
        try:
            return self in items
        except AttributeError, TypeError, AssertionError:
            return False


def find_stored_key(items: Mapping[Any, Any], key: Any) -> Any:
    """Return the key of ``items`` that equals ``key``, or ``key`` if it is new."""
    probe = _KeyProbe(key)
    if probe.look_up(items) or key not in items:
        return probe.key
    # A lookup compares only keys with the same hash, as the one in ``items`` did.
    wanted = {key: None}
    return next((each for each in items if each in wanted), key)


def pack_stored_key(pack: Callable[[Any], Any], items: Mapping[Any, Any], key: Any) -> Any:
    """Return the plain data of an item's key, for a checksum.

    If the probe misses, the command's own key will do, because every replica has the same one. So
    only a key that cannot be stored costs a search.
    """
    probe = _KeyProbe(key)
    probe.look_up(items)
    try:
        return pack(probe.key)
    except Mismatch:
        return pack(find_stored_key(items, key))
