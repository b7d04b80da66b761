"""A user-supplied invariant: a predicate on the state machine, checked after every command."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from statemachines import typed

Holds = Callable[[Any], object]
"""A function that takes the state machine, and fails by raising or returning a false value.

None counts as success, so the function may consist only of ``assert`` statements. If its
parameter is annotated with the state class of a typed state machine, it receives the state instead.
"""


MESSAGE_LINES_MAX = 2
"""The number of exception message lines to report: the user's message and the comparison."""


class Invariant:
    """A named invariant function.

    Attributes:
        name: The function's name, for failure reports.
        property_name: The name of the property that it checks.
    """

    def __init__(self, predicate: Holds) -> None:
        name = getattr(predicate, "__name__", type(predicate).__name__)
        self.name = "the invariant" if name == "<lambda>" else name
        self.property_name = f"{self.name} holds after every command"
        self._predicate = predicate
        self._annotation = _parameter_annotation(predicate)

    def find_violation(self, machine: object) -> str:
        """Evaluate the invariant. Return a description of the violation, or "" if it holds."""
        argument = machine
        if isinstance(machine, typed.Machine):
            state = machine.state
            if _is_state_class(self._annotation, state.__class__):
                argument = state
        return evaluate(partial(self._predicate, argument), [argument])


def evaluate(check: Callable[[], object], arguments: Sequence[object]) -> str:
    """Call a user's check of some machines or states. Return how it fails, or "" if it holds."""
    try:
        result = check()
    except _failure_types() as error:
        # Drop the "+ where ..." lines that pytest's assertion rewriting adds.
        lines = [line.strip() for line in str(error).splitlines()]
        message_lines = [line for line in lines if line and not line.startswith("+")]
        text = ": ".join([f"raises {type(error).__qualname__}", *message_lines[:MESSAGE_LINES_MAX]])
        return text + "".join(_format_hint(argument, error) for argument in arguments)
    return "" if result is None or result else f"returns {result!r}"


def _failure_types() -> tuple[type[BaseException], ...]:
    """Return what a failing check raises. ``pytest.fail`` does not raise an ``Exception``."""
    pytest = sys.modules.get("pytest")
    return (Exception,) if pytest is None else (Exception, pytest.fail.Exception)


def _parameter_annotation(predicate: Holds) -> object:
    try:
        return next(iter(inspect.signature(predicate).parameters.values())).annotation
    except StopIteration, TypeError, ValueError:  # a builtin, or no parameter
        return None


def _is_state_class(annotation: object, state: type) -> bool:
    """Return whether an annotation, which may be an unevaluated string, is the state class."""
    if isinstance(annotation, str):
        return annotation.strip("'\"").rpartition(".")[2] == state.__name__
    return annotation is state


def _format_hint(argument: object, error: BaseException) -> str:
    if (
        isinstance(argument, typed.Machine)
        and isinstance(error, AttributeError)
        and error.obj is argument
    ):
        state = type(argument.state).__name__
        return f" (use machine.state, or annotate the parameter as {state} to receive the state)"
    return ""
