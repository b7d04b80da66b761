"""Tests for the kind of a state machine, which import none of the classes.

A node then loads only the state machines that it runs. Each test looks for a private member.
"""

from __future__ import annotations

from typing import Any, TypeGuard


def is_typed(machine: object) -> TypeGuard[Any]:
    """Return whether ``machine`` is a ``typed.Machine``."""
    return hasattr(type(machine), "_outbox_backlog")


def is_plain_typed(machine: object) -> bool:
    """Return whether ``machine`` is a ``typed.Machine``, and not of a subclass."""
    return "_outbox_backlog" in vars(type(machine))


def is_task_log(machine: object) -> TypeGuard[Any]:
    """Return whether ``machine`` is a ``TaskLog``."""
    return hasattr(type(machine), "_without_worker")


def find_builtin_class(machine: object) -> type[Any] | None:
    """Return ``EdgeConfig`` or ``TaskLog`` if ``machine`` is an instance of it."""
    return next((each for each in type(machine).__mro__ if "_is_builtin_class" in vars(each)), None)
