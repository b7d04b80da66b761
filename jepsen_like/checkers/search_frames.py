"""Frames and moves of the linearizability search for one key.

The search advances from response to response in real-time order. At each response it needs only the
*open* operations: those invoked before that response and not completed before it. This set is a
*frame*. An operation is open at its own response. No frame is built if no other operation is open,
which is the common case in a history with many keys.

The search tracks the open operations in a bit mask, called ``mask`` in the code. Each open
operation has two bits:

- *linearized*: the operation has its place in the order.
- *required*: the operation has not been linearized, and must be before its response.

Having neither bit is the most flexible status: the operation may still be linearized, but need not
be. An operation with an unknown outcome starts in this status. A response is *settled* once its
operation has been linearized or dropped, or is a read that is no longer required.

The following reductions neither lose a valid order nor admit an invalid one. The tests compare them
with a brute-force search.

*Just-in-time linearization.* Operations are linearized only at a response that is not yet settled,
and only until that response is settled. An operation that a valid order takes elsewhere can be
delayed until the next unsettled response. Every operation that completes in between is already
linearized, so real time is still respected. If an operation is not required, its response is the
last chance to take it, so the search tries both taking and dropping it.

*No-ops.* An open operation that is possible and leaves the state unchanged can be linearized now
with no visible effect, so it is no longer required. It is not marked as linearized, because it may
be more useful later. All reads are handled this way.

*Hidden operations.* An open operation that is possible in every state can be linearized just before
an overwrite with no visible effect. When an overwrite is linearized, all such operations are
therefore no longer required. As above, they are not marked as linearized.

*Symmetry.* Among open operations with the same class (name, argument and result) and status, the
one that completes first is linearized first. Suppose that A completes before B, and a valid order
takes B now and A later. They can be swapped: A is open now, and B is still open at A's position,
which precedes both responses. After an overwrite neither is required (see above), so their status
does not matter there.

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
        linearized_bit: The linearized bit of the operation that completes.
        required_bit: Its required bit.
        mutates: Whether it can change the state.
        new_op_bits: The required bits of the operations invoked since the previous response.
        mutators: For each class that can change the state: the class, whether it overwrites, and
            the linearized bits of its open operations in completion order, unknown outcomes last.
        blind_write_bits: The required bits of the open operations that are possible in every state.
        known: For each class, the required bits of its open operations with a known outcome.
        noop_cache: A cache, filled by ``SearchSpace.noop_bits``, that maps a state to the required
            bits of the open operations that leave it unchanged.
    """

    linearized_bit: int
    required_bit: int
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
        self, operations: Operations, table: TransitionTable, memory_account: MemoryAccount
    ) -> None:
        self.operations = operations
        self.table = table
        self._memory_account = memory_account
        known = len(operations.completed)
        self._invocation_order = sorted(range(known), key=operations.invoked.__getitem__)
        self._opened_count = 0  # number of operations in _order opened so far
        # Linearized bit of each open operation with a known outcome.
        self._bit_by_open_op: dict[int, int] = {}
        self._opened_indeterminate_count = 0  # number of unknown-outcome operations opened so far
        self._indeterminate_op_bits: dict[int, list[int]] = {}  # linearized bits by class
        self._indeterminate_mutators: dict[int, Mutator] = {}
        self._free_bits: list[int] = []  # linearized bits available for reuse
        self._bit_pair_count = 0  # number of bit pairs allocated
        self.required_bits = [0] * known
        """The required bit of each operation with a known outcome, once it has been opened."""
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
        if not self._bit_by_open_op:
            self._opened_count = response
        new_op_bits = self._open_completed_ops(response)
        if self._opened_indeterminate_count < len(self.operations.unknown):
            self._open_indeterminate_ops(response)
        frame = self.frames[response] = self._make_frame(response, new_op_bits)
        self._free_bits.append(self._bit_by_open_op.pop(response))
        return frame

    def _open_completed_ops(self, response: int) -> int:
        order, invoked = self._invocation_order, self.operations.invoked
        before = self.operations.completed[response]
        new_op_bits, position = 0, self._opened_count
        while position < len(order) and invoked[order[position]] < before:
            linearized_bit = self._allocate_bit()
            self._bit_by_open_op[order[position]] = linearized_bit
            self.required_bits[order[position]] = linearized_bit << 1
            new_op_bits |= linearized_bit << 1
            position += 1
        self._opened_count = position
        return new_op_bits

    def _open_indeterminate_ops(self, response: int) -> None:
        before = self.operations.completed[response]
        unknown, position = self.operations.unknown, self._opened_indeterminate_count
        while position < len(unknown) and unknown[position][0] < before:
            class_ = unknown[position][1]
            bits = self._indeterminate_op_bits.setdefault(class_, [])
            bits.append(self._allocate_bit())
            overwrites = self.table.kinds[class_] is Kind.OVERWRITE
            self._indeterminate_mutators[class_] = (class_, overwrites, tuple(bits))
            position += 1
        self._opened_indeterminate_count = position

    def _allocate_bit(self) -> int:
        if self._free_bits:
            return self._free_bits.pop()
        self._bit_pair_count += 1
        return 1 << (2 * self._bit_pair_count - 2)

    def _make_frame(self, response: int, new_op_bits: int) -> Frame:
        table, bit_by_open_op = self.table, self._bit_by_open_op
        reads, is_blind_write, overwrites = table.reads, table.is_blind_write, table.overwrites
        bits_by_class: dict[int, tuple[int, ...]] = {}
        known: dict[int, int] = {}
        blind_write_bits = 0
        classes = self.operations.classes
        for number in sorted(bit_by_open_op):  # in completion order
            linearized_bit, class_ = bit_by_open_op[number], classes[number]
            known[class_] = known.get(class_, 0) | linearized_bit << 1
            if not reads[class_]:
                bits_by_class[class_] = (*bits_by_class.get(class_, ()), linearized_bit)
                if is_blind_write[class_]:
                    blind_write_bits |= linearized_bit << 1
        for class_, (_, _, bits) in self._indeterminate_mutators.items():
            bits_by_class[class_] = bits_by_class.get(class_, ()) + bits
        self._memory_account.add(
            FRAME_BYTES + OPEN_OPERATION_BYTES * (len(known) + len(bits_by_class))
        )
        linearized_bit = bit_by_open_op[response]
        mutators = [(class_, overwrites[class_], bits) for class_, bits in bits_by_class.items()]
        mutates = not reads[classes[response]]
        return Frame(
            linearized_bit,
            linearized_bit << 1,
            mutates,
            new_op_bits,
            mutators,
            blind_write_bits,
            [*known.items()],
            {},
        )

    def noop_bits(self, frame: Frame, state: int) -> int:
        """Compute and cache the required bits of the operations that leave ``state`` unchanged."""
        steps, step = self.table.steps, self.table.step
        mask = 0
        for class_, required_bits in frame.known:
            after = steps[class_].get(state)
            if after is None:
                after = step(class_, state)
            if after == state:
                mask |= required_bits
        frame.noop_cache[state] = mask
        self._memory_account.add(TRANSITION_BYTES)
        return mask

    def is_pending(self, number: int, response: int, mask: int) -> bool:
        """Return whether operation ``number`` is required or not yet invoked at this response."""
        operations = self.operations
        if operations.invoked[number] > operations.completed[response]:
            return True
        return bool(mask & self.required_bits[number])

    def choices(self, response: int, frame: Frame, state: int, mask: int) -> list[tuple[int, int]]:
        """Return the possible next (state, marks) pairs at a response that is not yet settled.

        Each pair results from linearizing one open operation. An operation that is not required may
        also be dropped at its own response, by marking it as linearized.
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
            for linearized_bit in bits:
                if mask & linearized_bit:
                    continue
                required_bits = linearized_bit << 1
                status = 2 if mask & required_bits else 1
                if tried_statuses & status:
                    continue
                tried_statuses |= status
                next_mask = (mask & ~required_bits & ~cleared_bits) | linearized_bit
                next_state, next_mask = self._prune(response, frame, after, next_mask)
                if next_state >= 0:
                    found.append((next_state, next_mask))
                if overwrites or tried_statuses == 3:
                    break
        if not mask & frame.required_bit:
            found.append((state, mask | frame.linearized_bit))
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
