"""Depth-first search for a linearization, with backtracking and memoization.

The search advances from one response to the next, and branches only when an open operation must be
linearized to make a response valid (Wing and Gong, "Testing and verifying concurrent objects",
1993). It never visits the same search state twice (Lowe, "Testing for linearizability", 2017). It
is fast when many linearizations exist, but can take very long when there is none.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import NamedTuple

from jepsen_like.checkers.memory_limit import Account
from jepsen_like.checkers.models import Kind
from jepsen_like.checkers.search_frames import Frame, Frames

QUANTUM = 100
"""The number of search states explored between two checks of the time and memory limits."""

SITUATION_BYTES = 240
"""The estimated size of one memoized search state: three ints, a tuple and a set entry."""


class Ending(NamedTuple):
    """The result of a search.

    Attributes:
        possible: Whether a linearization exists.
        answer: If none exists, the index of the first response that the search could not get past.
    """

    possible: bool
    answer: int


Search = Generator[None, None, Ending]
"""A search in progress, which yields after each quantum of work."""


def depth_first(ground: Frames, account: Account) -> Search:  # one loop, kept flat for speed
    """Search for a linearization of one key's operations."""
    table, classes = ground.table, ground.operations.classes
    steps, step = table.steps, table.step
    frames, alone, count = ground.frames, ground.alone, len(classes)
    undo: list[tuple[int, int, int]] = []
    seen: set[tuple[int, int, int]] = set()
    answer = state = marks = deepest = work = 0
    arriving = True  # whether operations invoked before this response are yet to be opened
    while True:
        while answer < count:
            if alone[answer]:
                class_ = classes[answer]
                after = steps[class_].get(state)
                if after is None:
                    after = step(class_, state)
                if after < 0:
                    break
                state = after
                answer += 1
                continue
            frame = frames[answer]
            if frame is None:
                frame = ground.build(answer)
            if arriving:
                state, marks = ground.arrive(answer, frame, state, marks)
                if state < 0:
                    break
            else:
                arriving = True
            if marks & frame.taken or not (frame.moves or marks & frame.owed):
                marks &= ~frame.taken
                answer += 1
                continue
            situation = (answer, state, marks)
            if situation in seen:
                break
            seen.add(situation)
            work += 1
            if work % QUANTUM == 0:
                account.add(QUANTUM * SITUATION_BYTES)
                yield
            choices = ground.choices(answer, frame, state, marks)
            if not choices:
                break
            if len(choices) > 1:
                order = _Preference(ground, answer, frame)
                choices.sort(key=order, reverse=True)
                undo += [(answer, *choice) for choice in choices[:-1]]
            state, marks = choices[-1]
            arriving = False
        else:
            return Ending(True, count)
        deepest = max(deepest, answer)
        if not undo:
            return Ending(False, deepest)
        answer, state, marks = undo.pop()
        arriving = False


class _Preference:
    """A sort key that ranks promising choices lowest. It affects speed, never the result.

    The best choice leads to a state in which the next state-dependent operation can return its
    recorded result. The worst choice does not even linearize the operation of the current response.
    """

    def __init__(self, ground: Frames, answer: int, frame: Frame) -> None:
        self._ground = ground
        self._answer = answer
        self._frame = frame

    def __call__(self, choice: tuple[int, int]) -> int:
        state, marks = choice
        if marks & self._frame.owed and not marks & self._frame.taken:
            return 2
        ground = self._ground
        table, classes, kinds = ground.table, ground.operations.classes, ground.table.kinds
        for wanted in range(self._answer, len(classes)):
            class_ = classes[wanted]
            kind = kinds[class_]
            if (kind is Kind.READ or kind is Kind.CONDITIONAL) and ground.is_due(
                wanted, self._answer, marks
            ):
                after = table.steps[class_].get(state)
                if after is None:
                    after = table.step(class_, state)
                return 0 if after >= 0 else 1
        return 1
