"""A user's check of one step: the state before and after a command, timer or migration.

Every node is compared with the reference after each log entry, so a step is checked only on the
first node that runs it. The check gets copies of both states, so it cannot disturb the run.
"""

from __future__ import annotations

import inspect
import re
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from types import UnionType
from typing import Any, Literal, Union, get_args, get_origin

from jepsen_like.harness import log_entries
from jepsen_like.harness.invariant import evaluate
from jepsen_like.harness.machine_calls import (
    Answer,
    Factory,
    restore_machine,
    snapshot_bytes,
    snapshot_chunks,
)
from jepsen_like.harness.properties import PropertyViolation
from paxos.core.state_machine import StateMachine
from paxos.testing.display import format_bytes, short_repr
from paxos.testing.typed_requests import decode_request, decode_result, is_known_request
from statemachines import typed
from statemachines.typed.interface import copy_machine

StepFunction = Callable[..., object]
"""A function of the states before and after a step. It fails as an invariant does."""

Outcome = Literal["checked", "checked a migration", "skipped a migration"]
StepCounts = Counter[tuple["StepCheck", Outcome]]
"""How often each check had each outcome."""

_DETAILS = ("event", "command", "result", "error", "at")
"""The parameters that a check may have besides the two states."""


@dataclass(frozen=True, slots=True)
class Timer:
    """The ``event`` of a step in which the state machine fires its timers."""


@dataclass(frozen=True, slots=True)
class Migration:
    """The ``event`` of a step in which a new version of the state machine takes effect.

    Attributes:
        version: The new version.
    """

    version: int


@dataclass(frozen=True, slots=True)
class Transition:
    """A step that a node has run.

    Attributes:
        entry: The log entry.
        answer: Its result.
        before: A copy of the state machine from before the step.
        after: The state machine after it.
        factory: Creates a state machine of the same release.
    """

    entry: log_entries.LogEntry
    answer: Answer
    before: StateMachine
    after: StateMachine
    factory: Factory


def copy_of(machine: StateMachine, factory: Factory) -> StateMachine:
    """Return a state machine with the same state, which shares nothing mutable with the other."""
    if isinstance(machine, typed.Machine):
        return copy_machine(machine)  # a new instance would be at the newest version
    return restore_machine(factory, snapshot_chunks(machine))


class StepCheck:
    """A function that was passed as ``step=``.

    Attributes:
        name: The function's name, for failure reports.
        property_name: The name of the property that it checks.

    Raises:
        TypeError: The function cannot be called with a step.
    """

    def __init__(self, function: StepFunction) -> None:
        if not callable(function):
            raise TypeError(f"step= takes a function or a list of functions, not {function!r}")
        name = getattr(function, "__name__", "<lambda>")
        self.name = "the step check" if name == "<lambda>" else name
        self.property_name = f"{self.name} holds for every step"
        self._function = function
        self._signature = _read_signature(function)
        self._parameters = self._signature.parameters
        states = [
            name
            for name, each in self._parameters.items()
            if name not in _DETAILS and (each.default is each.empty or name in ("before", "after"))
        ]
        is_variadic = any(
            each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD)
            for each in self._parameters.values()
        )
        if len(states) != 2 or is_variadic:
            raise TypeError(
                f"{self.name} takes ({', '.join(self._parameters)}), but step= needs a function of"
                f" (before, after). Its other parameters may be named {', '.join(_DETAILS)}"
            )
        if states[0] == "after" or states[1] == "before":
            states.reverse()
        self._states = states

    @property
    def accepts_migrations(self) -> bool:
        """Whether the function's ``event`` may be a migration."""
        return self._accepts(Migration(0))

    def _accepts(self, event: object) -> bool:
        if "command" in self._parameters and isinstance(event, Timer | Migration):
            return False
        return all(
            _names_any(self._parameters[name].annotation, type(event).__mro__)
            for name in ("event", "command")
            if name in self._parameters and not _is_open(self._parameters[name].annotation)
        )

    def run(self, step: Transition, counts: StepCounts) -> None:
        """Call the function if it applies to a step, and count that.

        Raises:
            PropertyViolation: The function raised, or returned a false value other than None.
        """
        event = _event_of(step)
        is_command = isinstance(step.entry, log_entries.Command)
        is_rejected = is_command and step.answer.failed and "error" not in self._parameters
        if event is None or is_rejected or not self._accepts(event):
            return
        values: dict[str, object] = {}
        for name, machine in zip(self._states, (step.before, step.after), strict=True):
            annotation = self._parameters[name].annotation
            values[name] = copy = copy_of(machine, step.factory)
            if isinstance(copy, typed.Machine) and not _asks_for_machine(annotation, copy):
                if not _names_any(annotation, [copy.state.__class__]):
                    counts[self, "skipped a migration"] += isinstance(event, Migration)
                    return
                values[name] = copy.state
        counts[self, "checked"] += 1
        counts[self, "checked a migration"] += isinstance(event, Migration)
        states = list(values.values())
        at = step.entry.at
        values |= {
            "event": event,
            "command": event,
            "result": _result_of(step, event) if is_command else None,
            "error": step.answer.error,
            "at": at.moved_to(at.position),  # its random numbers start over
        }
        call = self._signature.bind_partial()
        call.arguments.update({name: values[name] for name in self._parameters if name in values})
        if violation := evaluate(partial(self._function, *call.args, **call.kwargs), states):
            when = f" with at.time={at.time}" if "at" in self._parameters else ""
            text = (
                f"{self.name} {violation}, for {step.entry}{when}. The state was"
                f" {_format_state(step.before)} before, and is {_format_state(step.after)} after"
            )
            raise PropertyViolation(self.property_name, text, type(step.entry).__name__)


def describe_unused_checks(
    checks: Sequence[StepCheck], counts: StepCounts, *, upgrade: bool
) -> list[str]:
    """Return a coverage gap for each check that was never called."""
    hint = "" if upgrade else ". A migration runs only in a test with upgrade_from="
    return [
        f"{each.name} was never called: no step matched its parameters and their annotations{hint}"
        for each in checks
        if not counts[each, "checked"]
    ]


def describe_unchecked_migration(
    checks: Sequence[StepCheck], counts: StepCounts, *, upgrade: bool
) -> list[str]:
    """Return a warning text if some checks accept a migration, but none of them saw one."""
    names = ", ".join(each.name for each in checks if each.accepts_migrations)
    if not names or any(counts[each, "checked a migration"] for each in checks):
        return []
    if any(counts[each, "skipped a migration"] for each in checks):
        cause = "its state classes are not the annotated ones. Annotate `before` with the old class"
    elif upgrade:
        cause = "upgrade_from= is already at the newest version. Pass an earlier release"
    else:
        cause = "a new cluster runs none. Pass upgrade_from="
    return [
        f"no migration was checked by {names}, because {cause}. If the check is not meant for"
        " migrations, give it a parameter `command`, or annotate its `event`."
    ]


def _read_signature(function: StepFunction) -> inspect.Signature:
    if (
        inspect.iscoroutinefunction(function)
        or inspect.isgeneratorfunction(function)
        or inspect.isasyncgenfunction(function)
    ):
        raise TypeError(f"step= would never run the body of {function!r}: remove async and yield")
    try:
        return inspect.signature(function, eval_str=True)
    except NameError:  # a local class, or an import for type checkers: compare the names instead
        return inspect.signature(function)


def _is_open(annotation: object) -> bool:
    return annotation in (inspect.Parameter.empty, Any, object, "Any", "typing.Any", "object")


def _asks_for_machine(annotation: object, machine: object) -> bool:
    if isinstance(annotation, str):
        annotation = annotation.partition("[")[0]
    return _is_open(annotation) or _names_any(annotation, type(machine).__mro__)


def _names_any(annotation: object, classes: Sequence[type]) -> bool:
    """Return whether an annotation, which may be a union or a string, names one of the classes."""
    if isinstance(annotation, str):
        return any(each.__name__ in re.findall(r"\w+", annotation) for each in classes)
    if get_origin(annotation) in (Union, UnionType):
        return any(_names_any(each, classes) for each in get_args(annotation))
    return (get_origin(annotation) or annotation) in classes


def _event_of(step: Transition) -> object:
    """Return what a check gets as ``event``, or None for a command that no class can hold."""
    entry = step.entry
    if isinstance(entry, log_entries.Migration):
        return Migration(entry.at.version)
    if not isinstance(entry, log_entries.Command):
        return Timer()
    if not isinstance(step.after, typed.Machine):
        return entry.data
    is_known = is_known_request(step.after, entry.data)
    return decode_request(step.after, entry.data) if is_known else None


def _result_of(step: Transition, command: object) -> object:
    if step.answer.failed:
        return None
    data = step.answer.data
    return data if isinstance(command, bytes) else decode_result(command, data)


def _format_state(machine: StateMachine) -> str:
    if isinstance(machine, typed.Machine):
        return short_repr(machine.state)
    return format_bytes(snapshot_bytes(machine))
