"""A user-supplied invariant: a predicate on the state machine, checked after every command."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

Holds = Callable[[Any], object]
"""A function that takes the state machine, and fails by raising or returning a false value.

None counts as success, so the function may consist only of ``assert`` statements.
"""


LINES_MAX = 2
"""The number of exception message lines to report: the user's message and the comparison."""


class Invariant:
    """A named invariant function.

    Attributes:
        name: The function's name, for failure reports.
        promise: The name of the property that it checks.
    """

    def __init__(self, holds: Holds) -> None:
        name = getattr(holds, "__name__", type(holds).__name__)
        self.name = "the invariant" if name == "<lambda>" else name
        self.promise = f"{self.name} holds after every command"
        self._holds = holds

    def trouble(self, machine: object) -> str:
        """Evaluate the invariant. Return a description of the violation, or "" if it holds."""
        try:
            answer = self._holds(machine)
        except Exception as error:  # noqa: BLE001 - any exception is a violation
            # Drop the "+ where ..." lines that pytest's assertion rewriting adds.
            lines = [line.strip() for line in str(error).splitlines()]
            said = [line for line in lines if line and not line.startswith("+")]
            return ": ".join([f"raises {type(error).__qualname__}", *said[:LINES_MAX]])
        return "" if answer is None or answer else f"returns {answer!r}"
