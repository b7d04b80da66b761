"""The ``decimal`` context of a machine, as the schema records it.

Python keeps a context per thread, so a node's own depends on how the node is hosted. The one in the
log is the same for every replica, and for every tool that replays it.
"""

from __future__ import annotations

import decimal
import logging
from functools import lru_cache
from typing import Any

Settings = dict[str, Any]

# Part of the format. ``decimal.DefaultContext`` has the same values, but a program can change it.
_STANDARD: Settings = {
    "prec": 28,
    "rounding": "ROUND_HALF_EVEN",
    "Emin": -999_999,
    "Emax": 999_999,
    "capitals": 1,
    "clamp": 0,
    "traps": ["DivisionByZero", "InvalidOperation", "Overflow"],
}


def settings_of(context: decimal.Context) -> Settings:
    """Return what differs from Python's standard context, as JSON values."""
    settings = {name: getattr(context, name) for name in _STANDARD}
    settings["traps"] = sorted(each.__name__ for each, is_set in context.traps.items() if is_set)
    return {name: value for name, value in settings.items() if value != _STANDARD[name]}


def context_of(settings: Settings) -> decimal.Context:
    """Return the inverse of ``settings_of``, with no flags set."""
    arguments = _STANDARD | settings
    arguments["traps"] = [getattr(decimal, name) for name in arguments["traps"]]
    return decimal.Context(**arguments, flags=[])


def warn_if_different(state: type, recorded: Settings, declared: Settings) -> None:
    """Log that the program asks for another context than the one in force."""
    if recorded != declared:
        names = [name for name in _STANDARD if recorded.get(name) != declared.get(name)]
        _warn_once(state.__qualname__, _describe(recorded, names), _describe(declared, names))


def _describe(settings: Settings, names: list[str]) -> str:
    return ", ".join(f"{name}={settings.get(name, _STANDARD[name])}" for name in names)


@lru_cache(1024)
def _warn_once(state: str, recorded: str, declared: str) -> None:
    logging.getLogger("paxos").warning(
        "%s keeps the decimal context that its cluster has recorded (%s), although this program has"
        " another (%s). Create the machine within decimal.localcontext() with the recorded"
        " settings, so that your tests use them too. To change them,"
        " see docs/develop/state-machines.md#supported-types",
        state,
        recorded,
        declared,
    )
