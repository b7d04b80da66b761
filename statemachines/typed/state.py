"""The base class of transactional states, and the guard that limits changes to commands."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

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


class WriteGuard:
    """Tracks whether a state may be changed now, and how to undo the current command.

    Attributes:
        undo_log: For each change of a container, a function that reverses it, and its arguments.
        dirty_dicts: The dictionaries whose deletions wait for the commit.
    """

    __slots__ = ("dirty_dicts", "is_writing", "state", "undo_log")

    def __init__(self, state: object) -> None:
        self.state = state
        self.is_writing = False
        self.undo_log: list[tuple[Any, ...]] = []
        self.dirty_dicts: list[Any] = []

    def __reduce__(self) -> tuple[Any, ...]:
        """Become None in a deep copy of the state, which is an ordinary dataclass."""
        return type(None), ()

    def check(self, name: str) -> None:
        """Raise StateError unless a command, timer or migration is running."""
        if not self.is_writing:
            raise StateError(
                f"{type(self.state).__qualname__}.{name} can be changed only by a command or by"
                " pass_time, not by a query, a watch, needs, due or other code"
            )


class State:
    """The base class of a state machine's state. Subclass as a dataclass.

    Each field is an immutable value, or a ``dict`` or ``list`` of immutable values. Every field
    needs a default, and dictionaries and lists start empty. In a ``Machine``:

    - A command or timer that raises changes nothing.
    - A value of the wrong type, or an attribute that is not a field, fails the command with
      ``StateError``.
    - Queries, watches, ``needs`` and ``due`` cannot change the state.

    An instance that you create yourself, for example in a migration or a unit test, is an ordinary
    dataclass.
    """

    __slots__ = ("__dict__", "__guard__", "__weakref__")

    if not TYPE_CHECKING:  # type checkers would accept any attribute otherwise

        def __setattr__(self, name: str, value: object) -> None:
            guard = getattr(self, "__guard__", None)
            if guard is not None and not guard.is_writing and guard.state is self:
                guard.check(name)
            super().__setattr__(name, value)
