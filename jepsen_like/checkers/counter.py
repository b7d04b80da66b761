"""The model of a counter."""

from __future__ import annotations

from typing import Any

from jepsen_like.checkers.models import IMPOSSIBLE_ACTION, Action, BadOperation, Kind, read_action


def is_number(value: Any) -> bool:
    """Return whether ``value`` is a JSON number. Booleans are not."""
    return isinstance(value, int | float) and not isinstance(value, bool)


class Counter:
    """A counter with ``add`` and ``read``, initially 0."""

    name = "counter"
    initial = 0
    split_by_key = True
    functions = frozenset({"add", "read"})
    told = frozenset({"read"})

    def __init__(self) -> None:
        self._has_decrements = False  # whether any add in the history is negative

    def action(self, f: str, argument: Any, result: Any, known: bool) -> Action | None:
        """Return the action for an operation; see ``Model.action``."""
        if f == "add":
            if not is_number(argument):
                raise BadOperation(f"add takes a number, not {argument!r}")
            self._has_decrements = self._has_decrements or argument < 0
            return Action(lambda state: state + argument, Kind.BLIND)
        if not known:
            return None
        if not is_number(result):
            return IMPOSSIBLE_ACTION
        return Action(
            read_action(result).step,
            Kind.READ,
            lambda state: self._has_decrements or state <= result,
        )
