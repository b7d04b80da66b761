"""Interning of states and operations as integers, and memoization of model transitions.

The search works only on these integers, which makes it fast and independent of the model.
Operations with the same name, argument and result form one *class*. One ``TransitionTable`` is
created per check and shared by all keys. It reports its memory use to a ``MemoryMeter``.
"""

from __future__ import annotations

import sys
from collections.abc import Hashable
from typing import Any, Final, NamedTuple

from jepsen_like.checkers.memory_limit import MemoryMeter
from jepsen_like.checkers.models import IMPOSSIBLE, Action, Kind, Model
from jepsen_like.checkers.values import SCALAR_TYPES, hashable_key

NO_STATE: Final = -1
"""The state number that results from an impossible operation."""

UNOBSERVED_STATE: Final = 1
"""The state number that stands for every state that is overwritten before a read observes it.

Such states are equivalent, so the search merges them; see ``pruning``.
"""

TRANSITION_BYTES = 100
"""The estimated size of one memoized transition: a dict entry, including spare capacity."""


class Signature(NamedTuple):
    """The name, argument and result of an operation, as recorded."""

    f: str
    argument: Any
    result: Any


def estimate_size(state: Hashable) -> int:
    """Return a conservative estimate of a state's size in bytes.

    If the state is a tuple, its ``bytes`` elements (snapshot chunks) are included. Elements of
    other types are not, because the history already holds the same objects.
    """
    size = sys.getsizeof(state)
    if isinstance(state, tuple):
        size += sum(sys.getsizeof(each) for each in state if isinstance(each, bytes))
    return size


class TransitionTable:
    """The interned states, operation classes and memoized transitions of one model."""

    def __init__(self, model: Model, meter: MemoryMeter) -> None:
        self.model = model
        self._checked_functions = model.told
        self._states: list[Hashable] = [model.initial, None]  # index 1 is UNSEEN
        self._state_ids: dict[Hashable, int] = {model.initial: 0}
        self._actions: list[Action] = []
        self._operation_class_ids: dict[Hashable, int] = {}
        self.steps: list[dict[int, int]] = []
        """The memoized transitions: ``steps[class_][state]`` is the next state."""
        self.kinds: list[Kind] = []
        """The kind of each class."""
        self.reads: list[bool] = []
        self.is_blind_write: list[bool] = []
        self.overwrites: list[bool] = []
        """``reads``, ``is_blind_write`` and ``overwrites`` are indexed by class number.

        ``reads`` is whether the operations of a class are read-only. ``is_blind_write`` is whether
        they are possible in every state. ``overwrites`` is whether they replace the whole state.
        """
        self.signatures: list[Signature] = []
        """The signature of each class."""
        self._meter = meter

    def classify(self, f: str, argument: Any, result: Any, known: bool) -> int:
        """Return the class number of an operation, or -1 if the operation can be ignored.

        Raises:
            BadOperation: If the model does not support the operation.
        """
        if f not in self._checked_functions:
            result = None
        is_scalar = type(argument) in SCALAR_TYPES and type(result) in SCALAR_TYPES
        key = (
            (f, argument, result, known)
            if is_scalar
            else (f, hashable_key(argument), hashable_key(result), known)
        )
        found = self._operation_class_ids.get(key)
        if found is None:
            action = self.model.action(f, argument, result, known)
            found = (
                -1
                if action is None
                else self._add_operation_class(action, Signature(f, argument, result))
            )
            self._operation_class_ids[key] = found
        return found

    def _add_operation_class(self, action: Action, signature: Signature) -> int:
        self._actions.append(action)
        self.signatures.append(signature)
        self.steps.append({})
        kind = action.kind
        self.kinds.append(kind)
        self.reads.append(kind is Kind.READ)
        self.is_blind_write.append(kind is Kind.BLIND or kind is Kind.OVERWRITE)
        self.overwrites.append(kind is Kind.OVERWRITE)
        return len(self._actions) - 1

    def step(self, class_: int, state: int) -> int:
        """Compute and memoize a transition. Return the next state, or ``NO_STATE``."""
        if state == UNOBSERVED_STATE:
            return self._step_from_unobserved_state(class_)
        after = self._actions[class_].step(self._states[state])
        number = NO_STATE if after is IMPOSSIBLE else self._intern(after)
        self.steps[class_][state] = number
        self._meter.add(TRANSITION_BYTES)
        return number

    def _step_from_unobserved_state(self, class_: int) -> int:
        if self.overwrites[class_]:
            number = self.step(class_, 0)
        else:
            number = UNOBSERVED_STATE if self.is_blind_write[class_] else NO_STATE
        self.steps[class_][UNOBSERVED_STATE] = number
        return number

    def _intern(self, state: Hashable) -> int:
        number = self._state_ids.get(state)
        if number is None:
            number = self._state_ids[state] = len(self._states)
            self._states.append(state)
            self._meter.add(TRANSITION_BYTES + estimate_size(state))
        return number

    def is_constraining_read(self, class_: int) -> bool:
        """Return whether ``class_`` is a class of reads that constrain earlier states."""
        return self._actions[class_].within is not None

    def can_reach(self, class_: int, state: int) -> bool:
        """Return whether ``state`` can reach the state that a read saw, without an overwrite."""
        can_reach = self._actions[class_].within
        return can_reach is None or can_reach(self._states[state])
