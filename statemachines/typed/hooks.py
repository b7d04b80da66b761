"""Optional methods of state and request classes: timers, ``skip_numbers`` and permissions.

These names are not reserved. A field, a property or a method with other parameters is an ordinary
member of the class, and is never called by the replica. With a ``State``, such a method is refused.
"""

from __future__ import annotations

import dataclasses
import inspect
import re
import warnings
from collections.abc import Callable

from statemachines.typed.definitions import check_synchronous
from statemachines.typed.names import wire_name
from statemachines.typed.requests import Requests
from statemachines.typed.state import State

_NEEDS = "define needs(self, state) on each command, query or watch"
_HAND_WRITTEN = {
    "command_needs": (None, _NEEDS),
    "query_needs": (None, _NEEDS),
    "apply_all": (["commands", "at"], "define apply on each typed.Command"),
    "watch": (["query"], "define a typed.Watch class"),
    "stirs": ([], "define a typed.Watch class, which is polled after each batch"),
}
"""The parameters that identify each hand-written method (None for any), and the typed way."""


class Hooks:
    """The optional methods that a machine's classes define.

    Attributes:
        has_timers: Whether the state has ``due()`` and ``pass_time(at)``.
        has_numbers: Whether the state has ``skip_numbers(least)``.
        guarded_commands: The commands that have ``needs(state)``, by wire name.
        guarded_reads: The queries and watches that have it.

    Raises:
        TypeError: A class has a method that only a hand-written machine can use, or a hook
            that cannot work.
    """

    def __init__(self, state: type, requests: Requests) -> None:
        classes = [each for group in requests for each in group.values()]
        for each in (state, *classes):
            _reject_hand_written(each)
        ignored = _refuse if issubclass(state, State) else _warn
        self.has_timers = _has_timers(state, ignored)
        self.has_numbers = _is_hook(state, "skip_numbers", 1)
        if not self.has_numbers and _signature(state, "skip_numbers") is not None:
            ignored(state, "skip_numbers", "it must be skip_numbers(self, least)")
        guarded = {}
        for each in classes:
            if _is_hook(each, "needs", 1):
                guarded[wire_name(each)] = each
            elif _signature(each, "needs") is not None:
                ignored(each, "needs", "to declare permissions, it must be needs(self, state)")
        self.guarded_commands = {n: each for n, each in guarded.items() if n in requests.commands}
        self.guarded_reads = {n: each for n, each in guarded.items() if n not in requests.commands}


def _signature(made: type, name: str) -> inspect.Signature | None:
    """Return a method's signature as an instance sees it, or None if there is no such method."""
    if any(field.name == name for field in dataclasses.fields(made)):
        return None
    member = inspect.getattr_static(made, name, None)
    if isinstance(member, staticmethod | classmethod):
        return inspect.signature(getattr(made, name))
    if not inspect.isfunction(member):
        return None
    signature = inspect.signature(member)
    parameters = list(signature.parameters.values())
    if parameters and parameters[0].kind is not inspect.Parameter.VAR_POSITIONAL:
        del parameters[0]
    return signature.replace(parameters=parameters)


def _is_hook(made: type, name: str, arguments: int) -> bool:
    signature = _signature(made, name)
    if signature is None:
        return False
    try:
        signature.bind(*[None] * arguments)
    except TypeError:
        return False
    check_synchronous(getattr(made, name), f"{made.__qualname__}.{name}", may_yield=name == "needs")
    return True


def _has_timers(state: type, ignored: Callable[[type, str, str], None]) -> bool:
    advice = "timers need both due(self) and pass_time(self, at)"
    due = _signature(state, "due")
    if due is not None and _is_hook(state, "pass_time", 1) and _is_hook(state, "due", 0):
        if issubclass(state, State) and re.search(r"\bdate|\btime", str(due.return_annotation)):
            raise TypeError(
                f"{state.__qualname__}.due must return int | None: a value of at.time, which is in"
                " microseconds"
            )
        return True
    if _signature(state, "pass_time") is not None:
        ignored(state, "pass_time", advice)
    elif due is not None and not due.parameters:
        returns = str(due.return_annotation).removeprefix("typing.")
        if due.return_annotation is due.empty or returns in ("int | None", "Optional[int]"):
            ignored(state, "due", advice)
    return False


def _refuse(made: type, name: str, advice: str) -> None:
    raise TypeError(
        f"the replica would never call {made.__qualname__}.{name}: {advice}. If it is a helper,"
        " rename it"
    )


def _warn(made: type, name: str, advice: str) -> None:
    # With a plain state this is not an error, because released programs may have such a helper.
    warnings.warn(f"the replica never calls {made.__qualname__}.{name}: {advice}", stacklevel=2)


def _reject_hand_written(made: type) -> None:
    for name, (parameters, instead) in _HAND_WRITTEN.items():
        signature = _signature(made, name)
        if signature is not None and parameters in (None, list(signature.parameters)):
            raise TypeError(
                f"{made.__qualname__}.{name} is never called in a typed machine: {instead}"
            )
