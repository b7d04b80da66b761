"""Frames and moves of the linearizability search for one key.

The search advances from response to response in real-time order. At each response it needs only the
*open* operations: those invoked before that response and not completed before it. This set is a
*frame*. An operation is open at its own response. No frame is built if no other operation is open,
which is the common case in a history with many keys.

The search tracks the open operations in a bit mask, called ``mask`` in the code. Each open
operation has two bits:

- *taken*: the operation has been linearized.
- *owed*: the operation has not been linearized, and must be before its response.

Having neither bit is the most flexible status: the operation may still be linearized, but need not
be. An operation with an unknown outcome starts in this status. A response is *settled* once its
operation has been taken or dropped, or is a read that is no longer owed.

The following reductions neither lose a valid order nor admit an invalid one. The tests compare them
with a brute-force search.

*Just-in-time linearization.* Operations are taken only at a response that is not yet settled, and
only until that response is settled. An operation that a valid order takes elsewhere can be delayed
until the next unsettled response. Every operation that completes in between is already linearized,
so real time is still respected. If an operation is not owed, its response is the last chance to
take it, so the search tries both taking and dropping it.

*No-ops.* An open operation that is possible and leaves the state unchanged can be linearized now
with no visible effect, so it is no longer owed. It is not marked as taken, because it may be more
useful later. All reads are handled this way.

*Hidden operations.* An open operation that is possible in every state can be linearized just before
an overwrite with no visible effect. When an overwrite is taken, all such operations are therefore
no longer owed. As above, they are not marked as taken.

*Symmetry.* Among open operations with the same class (name, argument and result) and status, the
one that completes first is taken first. Suppose that A completes before B, and a valid order takes
B now and A later. They can be swapped: A is open now, and B is still open at A's position, which
precedes both responses. After an overwrite neither is owed (see above), so their status does not
matter there.

*Lookahead.* See ``pruning``.
"""

from __future__ import annotations

from bisect import bisect_left
from math import inf
from typing import NamedTuple

from jepsen_like.checkers.memory_limit import MemoryAccount
from jepsen_like.checkers.models import Kind
from jepsen_like.checkers.operations import Operations
from jepsen_like.checkers.pruning import Lookahead
from jepsen_like.checkers.transition_cache import (
    TRANSITION_BYTES,
    UNOBSERVED_STATE,
    TransitionTable,
)

FRAME_BYTES = 500
OPEN_OPERATION_BYTES = 220
"""The estimated size of a frame, and of each open operation in it."""


class Frame(NamedTuple):
    """The operations that are open at one response.

    Attributes:
        taken_bit: The taken bit of the operation that completes.
        owed_bits: Its owed bit.
        mutates: Whether it can change the state.
        new_op_bits: The owed bits of the operations invoked since the previous response.
        mutators: For each class that can change the state: the class, whether it overwrites, and
            the taken bits of its open operations in completion order, unknown outcomes last.
        blind_write_bits: The owed bits of the open operations that are possible in every state.
        known: For each class, the owed bits of its open operations with a known outcome.
        noop_cache: A cache, filled by ``SearchSpace.noop_bits``, that maps a state to the owed bits
            of the open operations that leave it unchanged.
    """

    taken_bit: int
    owed_bits: int
    mutates: bool
    new_op_bits: int
    mutators: list[Mutator]
    blind_write_bits: int
    known: list[tuple[int, int]]
    noop_cache: dict[int, int]


def _find_isolated_ops(operations: Operations) -> list[bool]:
    """Return, for each response, whether its operation overlaps no other operation.

    This holds if nothing is open after the previous response or after this one. Nothing is open
    after the n-th response if exactly n operations were invoked by then. An operation with an
    unknown outcome stays open forever.
    """
    completed, starts = operations.completed, sorted(operations.invoked)
    last = operations.unknown[0][0] if operations.unknown else inf
    is_idle = [response < start for response, start in zip(completed, starts[1:], strict=False)]
    is_isolated = [a and b for a, b in zip([True, *is_idle], [*is_idle, True], strict=True)]
    if last < inf:
        first = bisect_left(completed, last)
        is_isolated[first:] = [False] * (len(is_isolated) - first)
    return is_isolated


Mutator = tuple[int, bool, tuple[int, ...]]


class SearchSpace:
    """Builds the frames of one key lazily, in order, as the search reaches them."""

    def __init__(
        self, operations: Operations, table: TransitionTable, account: MemoryAccount
    ) -> None:
        self.operations = operations
        self.table = table
        self._account = account
        known = len(operations.completed)
        self._order = sorted(range(known), key=operations.invoked.__getitem__)
        self._opened_count = 0  # number of operations in _order opened so far
        self._open_bits: dict[
            int, int
        ] = {}  # taken bit of each open operation with a known outcome
        self._opened_unknown_count = 0  # number of unknown-outcome operations opened so far
        self._unknown_bits: dict[int, list[int]] = {}  # taken bits by class
        self._unknown_mutators: dict[int, Mutator] = {}
        self._free_bits: list[int] = []  # taken bits available for reuse
        self._bit_pair_count = 0  # number of bit pairs allocated
        self.owed_bits = [0] * known
        """The owed bit of each operation with a known outcome, once it has been opened."""
        self.frames: list[Frame | None] = [None] * known
        """The frame of each response, or None if it is not built yet or not needed."""
        self.is_isolated = _find_isolated_ops(operations)
        """For each response, whether its operation overlaps no other."""
        self._lookahead = Lookahead(operations, table)
        self._has_lookahead = self._lookahead.is_active

    def build_frame(self, response: int) -> Frame:
        """Build and cache the frame of a response.

        Each earlier response must already have a frame, or be flagged in ``is_isolated``.
        """
        if not self._open_bits:
            self._opened_count = response
        new_op_bits = self._open_completed_ops(response)
        if self._opened_unknown_count < len(self.operations.unknown):
            self._open_unknown_ops(response)
        frame = self.frames[response] = self._make_frame(response, new_op_bits)
        self._free_bits.append(self._open_bits.pop(response))
        return frame

    def _open_completed_ops(self, response: int) -> int:
        order, invoked = self._order, self.operations.invoked
        before = self.operations.completed[response]
        new_op_bits, position = 0, self._opened_count
        while position < len(order) and invoked[order[position]] < before:
            taken_bit = self._allocate_bit()
            self._open_bits[order[position]] = taken_bit
            self.owed_bits[order[position]] = taken_bit << 1
            new_op_bits |= taken_bit << 1
            position += 1
        self._opened_count = position
        return new_op_bits

    def _open_unknown_ops(self, response: int) -> None:
        before = self.operations.completed[response]
        unknown, position = self.operations.unknown, self._opened_unknown_count
        while position < len(unknown) and unknown[position][0] < before:
            class_ = unknown[position][1]
            bits = self._unknown_bits.setdefault(class_, [])
            bits.append(self._allocate_bit())
            overwrites = self.table.kinds[class_] is Kind.OVERWRITE
            self._unknown_mutators[class_] = (class_, overwrites, tuple(bits))
            position += 1
        self._opened_unknown_count = position

    def _allocate_bit(self) -> int:
        if self._free_bits:
            return self._free_bits.pop()
        self._bit_pair_count += 1
        return 1 << (2 * self._bit_pair_count - 2)

    def _make_frame(self, response: int, new_op_bits: int) -> Frame:
        table, open_bits = self.table, self._open_bits
        reads, blind, overwrites = table.reads, table.blind, table.overwrites
        by_class: dict[int, tuple[int, ...]] = {}
        known: dict[int, int] = {}
        blind_write_bits = 0
        classes = self.operations.classes
        for number in sorted(open_bits):  # in completion order
            taken_bit, class_ = open_bits[number], classes[number]
            known[class_] = known.get(class_, 0) | taken_bit << 1
            if not reads[class_]:
                by_class[class_] = (*by_class.get(class_, ()), taken_bit)
                if blind[class_]:
                    blind_write_bits |= taken_bit << 1
        for class_, (_, _, bits) in self._unknown_mutators.items():
            by_class[class_] = by_class.get(class_, ()) + bits
        self._account.add(FRAME_BYTES + OPEN_OPERATION_BYTES * (len(known) + len(by_class)))
        taken_bit = open_bits[response]
        mutators = [(class_, overwrites[class_], bits) for class_, bits in by_class.items()]
        mutates = not reads[classes[response]]
        return Frame(
            taken_bit,
            taken_bit << 1,
            mutates,
            new_op_bits,
            mutators,
            blind_write_bits,
            [*known.items()],
            {},
        )

    def noop_bits(self, frame: Frame, state: int) -> int:
        """Compute and cache the owed bits of the operations that leave ``state`` unchanged."""
        steps, step = self.table.steps, self.table.step
        mask = 0
        for class_, owed_bits in frame.known:
            after = steps[class_].get(state)
            if after is None:
                after = step(class_, state)
            if after == state:
                mask |= owed_bits
        frame.noop_cache[state] = mask
        self._account.add(TRANSITION_BYTES)
        return mask

    def is_pending(self, number: int, response: int, mask: int) -> bool:
        """Return whether operation ``number`` is owed or not yet invoked at this response."""
        operations = self.operations
        if operations.invoked[number] > operations.completed[response]:
            return True
        return bool(mask & self.owed_bits[number])

    def choices(self, response: int, frame: Frame, state: int, mask: int) -> list[tuple[int, int]]:
        """Return the possible next (state, marks) pairs at a response that is not yet settled.

        Each pair results from taking one open operation. An operation that is not owed may also be
        dropped at its own response, by marking it as taken.
        """
        steps, step = self.table.steps, self.table.step
        found = []
        for class_, overwrites, bits in frame.mutators:
            after = steps[class_].get(state)
            if after is None:
                after = step(class_, state)
            if after < 0 or after == state:
                continue
            cleared_bits = frame.noop_cache.get(after)
            if cleared_bits is None:
                cleared_bits = self.noop_bits(frame, after)
            if overwrites:
                cleared_bits |= frame.blind_write_bits
            tried_statuses = 0
            for taken_bit in bits:
                if mask & taken_bit:
                    continue
                owed_bits = taken_bit << 1
                status = 2 if mask & owed_bits else 1
                if tried_statuses & status:
                    continue
                tried_statuses |= status
                next_mask = (mask & ~owed_bits & ~cleared_bits) | taken_bit
                next_state, next_mask = self._prune(response, frame, after, next_mask)
                if next_state >= 0:
                    found.append((next_state, next_mask))
                if overwrites or tried_statuses == 3:
                    break
        if not mask & frame.owed_bits:
            found.append((state, mask | frame.taken_bit))
        return found

    def enter_frame(self, response: int, frame: Frame, state: int, mask: int) -> tuple[int, int]:
        """Advance to a response. Return the state (``NO_STATE`` if pruned) and the marks."""
        noop_bits = frame.noop_cache.get(state)
        if noop_bits is None:
            noop_bits = self.noop_bits(frame, state)
        return self._prune(response, frame, state, (mask | frame.new_op_bits) & ~noop_bits)

    def _prune(self, response: int, frame: Frame, state: int, mask: int) -> tuple[int, int]:
        """Apply lookahead pruning. Return the state (``NO_STATE`` if pruned) and the marks."""
        if not self._has_lookahead:
            return state, mask
        next_state = self._lookahead.prune(
            response, state, lambda read: self.is_pending(read, response, mask)
        )
        if next_state == UNOBSERVED_STATE != state:
            noop_bits = frame.noop_cache.get(UNOBSERVED_STATE)
            mask &= ~(self.noop_bits(frame, UNOBSERVED_STATE) if noop_bits is None else noop_bits)
        return next_state, mask
