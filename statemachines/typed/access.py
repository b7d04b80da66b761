"""The call that is running on a state, which the objects that it was given consult."""

from __future__ import annotations

from contextvars import ContextVar
from typing import NoReturn

from statemachines.typed.state import StateError


class Access:
    """The call that is running on one store.

    Attributes:
        is_writing: Whether it may change the state.
        may_forget: Whether it cannot, and need not keep every value that it has read.
        failure: The error that fails it, whether or not it has caught that.
    """

    __slots__ = ("failure", "is_writing", "may_forget")

    def __init__(self) -> None:
        self.is_writing = self.may_forget = False
        self.failure: StateError | None = None


CURRENT_CALL: ContextVar[Access | None] = ContextVar("current_call", default=None)


def fail_call(reason: str) -> NoReturn:
    """Raise ``StateError``, and fail the current call even if it catches that."""
    error, access = StateError(reason), CURRENT_CALL.get()
    if access is not None:
        access.failure = access.failure or error
    raise error


def require_call(path: str) -> None:
    """Raise ``StateError`` if a part of the state is used after the call that got it has ended."""
    if CURRENT_CALL.get() is None:
        raise StateError(f"{path} was kept from an earlier call: keep a copy instead")
