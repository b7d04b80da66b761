"""The base class of transactional states, and the error for a change that they do not allow."""

from __future__ import annotations

from typing import TYPE_CHECKING

from paxos.errors import CommandCrashed

_MESSAGE_LENGTH_MAX = 500  # characters of an error, which may quote a large value


class StateError(CommandCrashed):
    """A request made a change that a ``State`` does not allow. Nothing was changed.

    This is a bug in the state machine: a value of the wrong type, an attribute that is not a field,
    or a change outside a command or timer. The message names the field.
    """

    def __init__(self, reason: str) -> None:
        super().__init__(reason, 0)
        self.args = (
            reason if len(reason) <= _MESSAGE_LENGTH_MAX else f"{reason[:_MESSAGE_LENGTH_MAX]}...",
        )


def read_only_error(path: str) -> StateError:
    """Return the error for a change of a field outside a command or timer."""
    return StateError(
        f"{path} can be changed only by a command or by pass_time, not by a query, a watch, needs,"
        " due or other code"
    )


class State:
    """The base class of a state machine's state. Subclass as a dataclass.

    Fields can hold lists, dictionaries and other dataclasses, also nested. Every field needs a
    default. In a ``Machine``, a command has the effect that it has on an ordinary dataclass, or it
    fails and changes nothing:

    - A command or timer that raises changes nothing.
    - What a restart could not bring back fails the command with ``StateError``: a value of the
      wrong type, an attribute that is not a field, or one mutable object in two places.
    - Queries, watches, ``needs`` and ``due`` cannot change the state.

    An instance that you create yourself, for example in a migration or a unit test, is an ordinary
    dataclass.
    """

    __slots__ = ("__dict__", "__guard__", "__weakref__")

    if not TYPE_CHECKING:  # type checkers would accept any attribute otherwise

        def __setattr__(self, name: str, value: object) -> None:
            guard = getattr(self, "__guard__", None)  # see ``legacy``
            if guard is not None and not guard.is_writing and guard.state is self:
                guard.check(name)
            super().__setattr__(name, value)
