"""The model interface: a sequential specification with an initial state and operations.

A model has no notion of time or clients. Its states must be hashable and immutable, and equivalent
states should compare equal, or the search visits them twice. Each distinct operation is converted
to an ``Action`` once, and the search runs only actions.

A result of the wrong type is a bug in the system under test, so it becomes an action that is never
possible. An argument of the wrong type is a bug in the recorder, and raises ``BadOperation``.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from enum import Enum
from typing import Any, Final, NamedTuple, Protocol

from paxos.core.errors import PaxosError


class BadOperation(PaxosError):
    """The history contains an operation or argument that the model does not support."""


class Impossible:
    """The type of ``IMPOSSIBLE``."""

    __slots__ = ()


IMPOSSIBLE: Final = Impossible()
"""Returned by an action if the recorded result is not possible in the given state."""

Step = Callable[[Any], Any]
"""Maps a state to the next state, or to ``IMPOSSIBLE``. It must not modify its argument."""


class Kind(Enum):
    """A guarantee about an action that the search uses for pruning.

    The guarantee must hold in *every* state. ``CONDITIONAL`` guarantees nothing and is always safe.
    """

    CONDITIONAL = "conditional"
    """May be impossible in some states, and the next state may depend on the current one."""
    READ = "read"
    """Never changes the state, but may be impossible in some states."""
    BLIND = "blind"
    """Possible in every state."""
    OVERWRITE = "overwrite"
    """Possible in every state, and always leads to the same state."""


class Action(NamedTuple):
    """An operation and its result, as a state transition.

    Attributes:
        step: The transition function.
        kind: The guarantee that holds in every state.
        within: For a read, a predicate that returns whether a state can still reach the observed
            state without an overwrite. None means that any state might.
    """

    step: Step
    kind: Kind = Kind.CONDITIONAL
    within: Callable[[Any], bool] | None = None


class Model(Protocol):
    """The interface that the linearizability checker requires of a model.

    Attributes:
        name: The name of the model on the command line.
        initial: The initial state.
        split_by_key: Whether keys are independent objects, and so can be checked separately.
        functions: The names of the supported operations.
        told: The operations whose result is checked. The results of other operations, such as
            writes, are ignored.
    """

    @property
    def name(self) -> str:
        """The name of the model on the command line."""

    @property
    def initial(self) -> Hashable:
        """The initial state."""

    @property
    def split_by_key(self) -> bool:
        """Whether keys are independent objects."""

    @property
    def functions(self) -> frozenset[str]:
        """The names of the supported operations."""

    @property
    def told(self) -> frozenset[str]:
        """The operations whose result is checked."""

    def action(self, f: str, argument: Any, result: Any, known: bool) -> Action | None:
        """Return the state transition for an operation.

        Args:
            f: The operation name, one of ``functions``.
            argument: The value of the ``invoke`` entry.
            result: The value of the ``ok`` entry. None if the outcome is unknown or ``f`` is not in
                ``told``.
            known: Whether the outcome is known. If not, the action must describe the operation's
                effect for any possible result.

        Returns:
            The action, or None if the outcome is unknown and the operation cannot change the state.

        Raises:
            BadOperation: If the argument is invalid for this model.
        """


IMPOSSIBLE_ACTION = Action(lambda _: IMPOSSIBLE)
"""An action that is impossible in every state."""


def read_action(value: Hashable) -> Action:
    """Return a read that observed exactly the state ``value``."""
    return Action(lambda state: state if state == value else IMPOSSIBLE, Kind.READ)


def overwrite_action(value: Hashable) -> Action:
    """Return a write that replaces the whole state with ``value``."""
    return Action(lambda _: value, Kind.OVERWRITE)
