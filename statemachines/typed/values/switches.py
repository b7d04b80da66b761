"""Two thread-local switches that select the rules of feature levels below 12 for a running call.

Old rules live in ``paxos.upgrade``, which sets these switches while it replays an old entry. The
branches that read them cannot move there, because they are in free functions, and in objects that a
command holds, such as a ``SortedMap``. Clients, queries and unit tests run with both switches off.

Each switch is read through a function, which takes a stack frame. Do not inline it: a command that
recurses would overflow its stack at another depth than it did in its log.
"""

from __future__ import annotations

from threading import local
from typing import Any


class _ThreadSwitches(local):
    # Not context variables, because each call of a ``State`` starts with an empty context.
    old_values = False
    old_lookups = False


_switches = _ThreadSwitches()


def old_values() -> bool:
    """Whether values follow the rules below level 10, with unordered sets and no time zones."""
    return _switches.old_values


def old_lookups() -> bool:
    """Whether orders, lookups and cursors follow the rules below level 11."""
    return _switches.old_lookups


def switch_positions() -> tuple[bool, bool]:
    """Return both switches, as the key of a cache whose content depends on them."""
    return _switches.old_values, _switches.old_lookups


class Switched:
    """A context manager that sets the switches, and turns both off at its end. It does not nest."""

    def __init__(self, *, old_values: bool, old_lookups: bool) -> None:
        self._positions = old_values, old_lookups

    def __enter__(self) -> None:
        _switches.old_values, _switches.old_lookups = self._positions

    def __exit__(self, *_: Any) -> None:
        _switches.old_values = _switches.old_lookups = False
