"""An adapter that uses any state machine as the model for a linearizability check.

One instance runs every step. A model state is a snapshot, and backtracking restores one, unless the
instance is already in that state. Each command therefore costs a snapshot, so a state machine with
a large state is slower to check than a purpose-built model.

The state machine must be deterministic, and equal states must give equal snapshots. Its results
must not depend on the ``Stamp`` (time or slot), because a history does not record stamps.
"""

from __future__ import annotations

import traceback
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from jepsen_like.checkers.models import IMPOSSIBLE, Action, BadOperation, Kind
from jepsen_like.checkers.values import hashable_key
from paxos.core.state_machine import Stamp, StateMachine
from paxos.errors import is_crash

ORIGIN = Stamp(slot=1, position=0, time=0)
"""The default stamp, with which every command is applied."""


@dataclass(frozen=True, slots=True)
class Verb:
    """The mapping from one history operation to a command or query.

    Attributes:
        encode: Converts the recorded argument to a command or query.
        decode: Converts the state machine's response to the recorded form. None if the result is
            not checked.
        is_query: Whether the operation is a read-only query.
    """

    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any] | None = None
    is_query: bool = False


class StateMachineModel:
    """A model backed by a state machine. Create a new one for each check.

    As on a replica, any exception rejects the operation. The result of the check names those other
    than ``CommandFailed``, because they may be bugs in the model.
    """

    def __init__(
        self,
        factory: Callable[[], StateMachine],
        verbs: Mapping[str, Verb],
        *,
        name: str = "state machine",
        split_by_key: bool = False,
        stamp: Stamp = ORIGIN,
    ) -> None:
        """Create the model.

        Args:
            factory: Creates a state machine in its initial state.
            verbs: The mapping for each operation name.
            name: The model name to use in results.
            split_by_key: Whether to check each key as a separate state machine. This is valid only
                if no command accesses more than its own key.
            stamp: The stamp with which every command is applied.
        """
        self.name = name
        self.split_by_key = split_by_key
        self.functions = frozenset(verbs)
        self.told = frozenset(f for f, verb in verbs.items() if verb.decode is not None)
        self._verbs = verbs
        self._stamp = stamp
        self._crashes: dict[type[Exception], str] = {}  # the first of each class
        self._machine = factory()
        self.initial: tuple[bytes, ...] = tuple(self._machine.snapshot())
        # Its current state, or None if unknown.
        self._current_state: tuple[bytes, ...] | None = self.initial

    def action(self, f: str, argument: Any, result: Any, known: bool) -> Action | None:
        """Return the action for an operation; see ``Model.action``."""
        verb = self._verbs[f]
        try:
            request = verb.encode(argument)
        except (TypeError, ValueError, KeyError, AttributeError) as error:
            raise BadOperation(
                f"cannot encode {f} with argument {argument!r}: {error!r}"
            ) from error
        if verb.is_query and not known:
            return None
        expected = hashable_key(result)

        def step(state: tuple[bytes, ...]) -> Any:
            response = self._run(f, request, verb.is_query, state)
            if response is None:
                return IMPOSSIBLE  # the state machine rejected it
            if (
                known
                and verb.decode is not None
                and hashable_key(verb.decode(response)) != expected
            ):
                return IMPOSSIBLE
            return state if verb.is_query else self._capture_state()

        return Action(step, Kind.READ if verb.is_query else Kind.CONDITIONAL)

    def _run(
        self, f: str, request: bytes, is_query: bool, state: tuple[bytes, ...]
    ) -> bytes | None:
        """Run a command or query in ``state``. Return None if the state machine raises."""
        if self._current_state is not state:
            self._machine.restore(state)
        self._current_state = None
        try:
            if is_query:
                response = self._machine.query(request)
                self._current_state = state
                return response
            return self._machine.apply(request, self._stamp)
        except Exception as error:  # noqa: BLE001 - the interface treats any exception as a rejection
            if is_crash(error) and type(error) not in self._crashes:
                frame = traceback.extract_tb(error.__traceback__)[-1]
                self._crashes[type(error)] = f"{error!r} in {f} ({frame.filename}:{frame.lineno})"
            return None

    def _capture_state(self) -> tuple[bytes, ...]:
        """Take a snapshot and record it as the current state."""
        self._current_state = tuple(self._machine.snapshot())
        return self._current_state


def describe_crashes(model: StateMachineModel) -> str:
    """Describe the exceptions other than ``CommandFailed`` that a model has raised, if any."""
    return " and ".join(model._crashes.values())


def is_broken(model: StateMachineModel) -> bool:
    """Return whether a model has used an undefined name, which is no way to reject a request."""
    return any(issubclass(each, AttributeError | NameError) for each in model._crashes)
