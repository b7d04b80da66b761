"""The feature level whose rules apply to the typed call that this thread is running.

Clients, queries and unit tests always follow the current rules. A replica that applies a slot of a
lower level must do exactly what the release of that level did, or a replay would give other results
than clients have seen. The machine lowers the level for such a call.
"""

from __future__ import annotations

from decimal import Context, getcontext, setcontext
from threading import local
from typing import Any

from paxos.core.config import FEATURE


class _ThreadLevel(local):
    # Not a context variable, because each call of a ``State`` starts with an empty context.
    value = FEATURE


_level = _ThreadLevel()


def level_in_force() -> int:
    """Return the feature level of the running call. Levels below 9 are reported as 8."""
    return _level.value


class LoweredLevel:
    """A context manager in which ``level_in_force`` returns ``level``. It does not nest."""

    def __init__(self, level: int) -> None:
        self._level = level

    def __enter__(self) -> None:
        _level.value = self._level

    def __exit__(self, *_: Any) -> None:
        _level.value = FEATURE


class LoweredLevelWithContext:
    """Like ``LoweredLevel`` together with ``decimal.localcontext``, but it nests."""

    def __init__(self, level: int, context: Context) -> None:
        self._level = level
        self._context = context

    def __enter__(self) -> None:
        self._outer = _level.value, getcontext()
        _level.value = self._level
        setcontext(self._context.copy())

    def __exit__(self, *_: Any) -> None:
        _level.value, context = self._outer
        setcontext(context)
