"""The call that is running on a state, which the objects that it was given consult."""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any, NoReturn

from statemachines.common.stopping import StopPoints
from statemachines.typed.values.state import StateError
from statemachines.typed.values.switches import old_lookups


class Access:
    """The call that is running on one store.

    Attributes:
        old_lookups: The store's position of that switch; see ``sees_old_lookups``.
        is_writing: Whether it may change the state.
        long_reads: By path, the store's ``LongRead`` for each dictionary of which it has read many
            values. None unless it is a query or a watch.
        failure: The error that fails it, whether or not it has caught that.
        stop_points: Where its node may end it. None for a command.
    """

    __slots__ = ("failure", "is_writing", "long_reads", "old_lookups", "stop_points")

    def __init__(self) -> None:
        self.old_lookups = old_lookups()
        self.is_writing = False
        self.long_reads: dict[str, Any] | None = None
        self.failure: StateError | None = None
        self.stop_points: StopPoints | None = None


CURRENT_CALL: ContextVar[Access | None] = ContextVar("current_call", default=None)


def sees_old_lookups() -> bool:
    """Whether the running call gets the orders, lookups and cursors below feature level 11.

    Unlike ``old_lookups``, this follows the store in a query too, because the entries of its
    indexes are in the order of its level.
    """
    access = CURRENT_CALL.get()
    return old_lookups() if access is None else access.old_lookups


def allow_long_reads() -> None:
    """Let the running call drop values that it has read. Its result must not be replicated."""
    if (access := CURRENT_CALL.get()) is not None and not access.is_writing:
        access.long_reads = {}


def set_stop_points(stop_points: StopPoints | None) -> None:
    """Let the running call stop at its scans. Pass None before the store cleans up after it."""
    if (access := CURRENT_CALL.get()) is not None:
        access.stop_points = stop_points


def fail_call(reason: str) -> NoReturn:
    """Raise ``StateError``, and fail the current call even if it catches that."""
    error = StateError(reason)
    access = CURRENT_CALL.get()
    if access is not None:
        access.failure = access.failure or error
    raise error


def require_call(path: str) -> None:
    """Raise ``StateError`` if a part of the state is used after the call that got it has ended."""
    if CURRENT_CALL.get() is None:
        raise StateError(f"{path} was kept from an earlier call: keep a copy instead")
