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
from statemachines.typed.requests.base import RequestClasses
from statemachines.typed.values.names import wire_name
from statemachines.typed.values.state import State

_PERMISSIONS_HINT = "define needs(self, state) on each command, query or watch"
_UNSUPPORTED_METHODS = {
    "command_needs": (None, _PERMISSIONS_HINT),
    "query_needs": (None, _PERMISSIONS_HINT),
    "apply_all": (["commands", "at"], "define apply on each typed.Command"),
    "watch": (["query"], "define a typed.Watch class"),
    "stirs": ([], "define a typed.Watch class, which is polled after each batch"),
}
"""The parameters that identify each hand-written method (None for any), and the typed way."""


class OptionalHooks:
    """The optional methods that a machine's classes define.

    Attributes:
        has_timers: Whether the state has ``due()`` and ``pass_time(at)``.
        has_skip_numbers_hook: Whether the state has ``skip_numbers(least)``.
        custom_acl_commands: The commands that have ``needs(state)``, by wire name.
        custom_acl_reads: The queries and watches that have it.

    Raises:
        TypeError: A class has a method that only a hand-written machine can use, or a hook
            that cannot work.
    """

    def __init__(self, state: type, requests: RequestClasses) -> None:
        classes = [each for group in requests for each in group.values()]
        for each in (state, *classes):
            _reject_unsupported_methods(each)
        report_unused_hook = _reject_unused_hook if issubclass(state, State) else _warn_unused_hook
        self.has_timers = _has_timers(state, report_unused_hook)
        self.has_skip_numbers_hook = _is_hook(state, "skip_numbers", 1)
        if not self.has_skip_numbers_hook and _method_signature(state, "skip_numbers") is not None:
            report_unused_hook(state, "skip_numbers", "it must be skip_numbers(self, least)")
        custom_acl_classes = {}
        for each in classes:
            if _is_hook(each, "needs", 1):
                custom_acl_classes[wire_name(each)] = each
            elif _method_signature(each, "needs") is not None:
                report_unused_hook(
                    each, "needs", "to declare permissions, it must be needs(self, state)"
                )
        self.custom_acl_commands = {
            n: each for n, each in custom_acl_classes.items() if n in requests.commands
        }
        self.custom_acl_reads = {
            n: each for n, each in custom_acl_classes.items() if n not in requests.commands
        }


def _method_signature(cls: type, name: str) -> inspect.Signature | None:
    """Return a method's signature as an instance sees it, or None if there is no such method."""
    if not any(name in vars(each) for each in cls.__mro__):
        return None
    if any(field.name == name for field in dataclasses.fields(cls)):
        return None
    member = inspect.getattr_static(cls, name, None)
    if isinstance(member, staticmethod | classmethod):
        return inspect.signature(getattr(cls, name))
    if not inspect.isfunction(member):
        return None
    signature = inspect.signature(member)
    parameters = list(signature.parameters.values())
    if parameters and parameters[0].kind is not inspect.Parameter.VAR_POSITIONAL:
        del parameters[0]
    return signature.replace(parameters=parameters)


def _is_hook(cls: type, name: str, arguments: int) -> bool:
    signature = _method_signature(cls, name)
    if signature is None:
        return False
    try:
        signature.bind(*[None] * arguments)
    except TypeError:
        return False
    check_synchronous(
        getattr(cls, name), f"{cls.__qualname__}.{name}", allow_generator=name == "needs"
    )
    return True


def _has_timers(state: type, report_unused_hook: Callable[[type, str, str], None]) -> bool:
    hint = "timers need both due(self) and pass_time(self, at)"
    due = _method_signature(state, "due")
    if due is not None and _is_hook(state, "pass_time", 1) and _is_hook(state, "due", 0):
        if issubclass(state, State) and re.search(r"\bdate|\btime", str(due.return_annotation)):
            raise TypeError(
                f"{state.__qualname__}.due must return int | None: a value of at.time, which is in"
                " microseconds"
            )
        return True
    if _method_signature(state, "pass_time") is not None:
        report_unused_hook(state, "pass_time", hint)
    elif due is not None and not due.parameters:
        return_type = str(due.return_annotation).removeprefix("typing.")
        if due.return_annotation is due.empty or return_type in ("int | None", "Optional[int]"):
            report_unused_hook(state, "due", hint)
    return False


def _reject_unused_hook(cls: type, name: str, hint: str) -> None:
    raise TypeError(
        f"the replica would never call {cls.__qualname__}.{name}: {hint}. If it is a helper,"
        " rename it"
    )


def _warn_unused_hook(cls: type, name: str, hint: str) -> None:
    # With a plain state this is not an error, because released programs may have such a helper.
    warnings.warn(f"the replica never calls {cls.__qualname__}.{name}: {hint}", stacklevel=2)


def _reject_unsupported_methods(cls: type) -> None:
    for name, (parameters, hint) in _UNSUPPORTED_METHODS.items():
        signature = _method_signature(cls, name)
        if signature is not None and parameters in (None, list(signature.parameters)):
            raise TypeError(f"{cls.__qualname__}.{name} is never called in a typed machine: {hint}")
