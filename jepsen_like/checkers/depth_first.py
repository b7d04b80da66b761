"""Depth-first search for a linearization, with backtracking and memoization.

The search advances from one response to the next, and branches only when an open operation must be
linearized to make a response valid (Wing and Gong, "Testing and verifying concurrent objects",
1993). It never visits the same search state twice (Lowe, "Testing for linearizability", 2017). It
is fast when many linearizations exist, but can take very long when there is none.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import NamedTuple

from jepsen_like.checkers.memory_limit import MemoryAccount
from jepsen_like.checkers.models import Kind
from jepsen_like.checkers.search_frames import Frame, SearchSpace

STATES_PER_QUANTUM = 100
"""The number of search states explored between two checks of the time and memory limits."""

SEARCH_STATE_BYTES = 240
"""The estimated size of one memoized search state: three ints, a tuple and a set entry."""


class SearchResult(NamedTuple):
    """The result of a search.

    Attributes:
        linearizable: Whether a linearization exists.
        response: If none exists, the index of the first response that the search could not get
            past.
    """

    linearizable: bool
    response: int


ResumableSearch = Generator[None, None, SearchResult]
"""A search in progress, which yields after each quantum of work."""


# One loop, kept flat for speed.
def search_depth_first(search_space: SearchSpace, memory_account: MemoryAccount) -> ResumableSearch:
    """Search for a linearization of one key's operations."""
    table, classes = search_space.table, search_space.operations.classes
    steps, step = table.steps, table.step
    frames, is_isolated, count = search_space.frames, search_space.is_isolated, len(classes)
    backtrack_stack: list[tuple[int, int, int]] = []
    seen: set[tuple[int, int, int]] = set()
    response = state = mask = deepest_response = states_explored = 0
    is_new_response = True  # whether operations invoked before this response are yet to be opened
    while True:
        while response < count:
            if is_isolated[response]:
                class_ = classes[response]
                after = steps[class_].get(state)
                if after is None:
                    after = step(class_, state)
                if after < 0:
                    break
                state = after
                response += 1
                continue
            frame = frames[response]
            if frame is None:
                frame = search_space.build_frame(response)
            if is_new_response:
                state, mask = search_space.enter_frame(response, frame, state, mask)
                if state < 0:
                    break
            else:
                is_new_response = True
            if mask & frame.linearized_bit or not (frame.mutates or mask & frame.required_bit):
                mask &= ~frame.linearized_bit
                response += 1
                continue
            search_state = (response, state, mask)
            if search_state in seen:
                break
            seen.add(search_state)
            states_explored += 1
            if states_explored % STATES_PER_QUANTUM == 0:
                memory_account.add(STATES_PER_QUANTUM * SEARCH_STATE_BYTES)
                yield
            choices = search_space.choices(response, frame, state, mask)
            if not choices:
                break
            if len(choices) > 1:
                order = _ChoicePriority(search_space, response, frame)
                choices.sort(key=order, reverse=True)
                backtrack_stack += [(response, *choice) for choice in choices[:-1]]
            state, mask = choices[-1]
            is_new_response = False
        else:
            return SearchResult(True, count)
        deepest_response = max(deepest_response, response)
        if not backtrack_stack:
            return SearchResult(False, deepest_response)
        response, state, mask = backtrack_stack.pop()
        is_new_response = False


class _ChoicePriority:
    """A sort key that ranks promising choices lowest. It affects speed, never the result.

    The best choice leads to a state in which the next state-dependent operation can return its
    recorded result. The worst choice does not even linearize the operation of the current response.
    """

    def __init__(self, search_space: SearchSpace, response: int, frame: Frame) -> None:
        self._search_space = search_space
        self._response_index = response
        self._frame = frame

    def __call__(self, choice: tuple[int, int]) -> int:
        state, mask = choice
        if mask & self._frame.required_bit and not mask & self._frame.linearized_bit:
            return 2
        search_space = self._search_space
        table = search_space.table
        classes, kinds = search_space.operations.classes, table.kinds
        for index in range(self._response_index, len(classes)):
            class_ = classes[index]
            kind = kinds[class_]
            if (kind is Kind.READ or kind is Kind.CONDITIONAL) and search_space.is_pending(
                index, self._response_index, mask
            ):
                after = table.steps[class_].get(state)
                if after is None:
                    after = table.step(class_, state)
                return 0 if after >= 0 else 1
        return 1
