"""Frames and moves of the linearizability search for one key.

The search advances from response to response in real-time order. At each response it needs only the
*open* operations: those invoked before that response and not completed before it. This set is a
*frame*. An operation is open at its own response. No frame is built if no other operation is open,
which is the common case in a history with many keys.

The search tracks the open operations in a bit mask, called ``marks`` in the code. Each open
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

from jepsen_like.checkers.memory_limit import Account
from jepsen_like.checkers.models import Kind
from jepsen_like.checkers.operations import Operations
from jepsen_like.checkers.pruning import Bounds
from jepsen_like.checkers.transition_cache import STEP_BYTES, UNSEEN, Table

FRAME_BYTES = 500
OPEN_BYTES = 220
"""The estimated size of a frame, and of each open operation in it."""


class Frame(NamedTuple):
    """The operations that are open at one response.

    Attributes:
        taken: The taken bit of the operation that completes.
        owed: Its owed bit.
        moves: Whether it can change the state.
        fresh: The owed bits of the operations invoked since the previous response.
        movers: For each class that can change the state: the class, whether it overwrites, and the
            taken bits of its open operations in completion order, unknown outcomes last.
        hidden: The owed bits of the open operations that are possible in every state.
        known: For each class, the owed bits of its open operations with a known outcome.
        still: A cache, filled by ``Frames.still``, that maps a state to the owed bits of the open
            operations that leave it unchanged.
    """

    taken: int
    owed: int
    moves: bool
    fresh: int
    movers: list[Mover]
    hidden: int
    known: list[tuple[int, int]]
    still: dict[int, int]


def _alone(operations: Operations) -> list[bool]:
    """Return, for each response, whether its operation overlaps no other operation.

    This holds if nothing is open after the previous response or after this one. Nothing is open
    after the n-th response if exactly n operations were invoked by then. An operation with an
    unknown outcome stays open forever.
    """
    answered, starts = operations.answered, sorted(operations.invoked)
    last = operations.unknown[0][0] if operations.unknown else inf
    still = [answer < start for answer, start in zip(answered, starts[1:], strict=False)]
    alone = [a and b for a, b in zip([True, *still], [*still, True], strict=True)]
    if last < inf:
        first = bisect_left(answered, last)
        alone[first:] = [False] * (len(alone) - first)
    return alone


Mover = tuple[int, bool, tuple[int, ...]]


class Frames:
    """Builds the frames of one key lazily, in order, as the search reaches them."""

    def __init__(self, operations: Operations, table: Table, account: Account) -> None:
        self.operations = operations
        self.table = table
        self._account = account
        known = len(operations.answered)
        self._order = sorted(range(known), key=operations.invoked.__getitem__)
        self._opened = 0  # number of operations in _order opened so far
        self._open: dict[int, int] = {}  # taken bit of each open operation with a known outcome
        self._unknown_opened = 0  # number of unknown-outcome operations opened so far
        self._unknown_marks: dict[int, list[int]] = {}  # taken bits by class
        self._unknown_movers: dict[int, Mover] = {}
        self._free: list[int] = []  # taken bits available for reuse
        self._marks = 0  # number of bit pairs allocated
        self.owed = [0] * known
        """The owed bit of each operation with a known outcome, once it has been opened."""
        self.frames: list[Frame | None] = [None] * known
        """The frame of each response, or None if it is not built yet or not needed."""
        self.alone = _alone(operations)
        """For each response, whether its operation overlaps no other."""
        self._bounds = Bounds(operations, table)
        self._bounded = self._bounds.exist

    def build(self, answer: int) -> Frame:
        """Build and cache the frame of a response.

        Each earlier response must already have a frame, or be flagged in ``alone``.
        """
        if not self._open:
            self._opened = answer
        fresh = self._open_known(answer)
        if self._unknown_opened < len(self.operations.unknown):
            self._open_unknown(answer)
        frame = self.frames[answer] = self._frame(answer, fresh)
        self._free.append(self._open.pop(answer))
        return frame

    def _open_known(self, answer: int) -> int:
        order, invoked = self._order, self.operations.invoked
        before = self.operations.answered[answer]
        fresh, position = 0, self._opened
        while position < len(order) and invoked[order[position]] < before:
            taken = self._take_mark()
            self._open[order[position]] = taken
            self.owed[order[position]] = taken << 1
            fresh |= taken << 1
            position += 1
        self._opened = position
        return fresh

    def _open_unknown(self, answer: int) -> None:
        before = self.operations.answered[answer]
        unknown, position = self.operations.unknown, self._unknown_opened
        while position < len(unknown) and unknown[position][0] < before:
            class_ = unknown[position][1]
            marks = self._unknown_marks.setdefault(class_, [])
            marks.append(self._take_mark())
            overwrites = self.table.kinds[class_] is Kind.OVERWRITE
            self._unknown_movers[class_] = (class_, overwrites, tuple(marks))
            position += 1
        self._unknown_opened = position

    def _take_mark(self) -> int:
        if self._free:
            return self._free.pop()
        self._marks += 1
        return 1 << (2 * self._marks - 2)

    def _frame(self, answer: int, fresh: int) -> Frame:
        table, opened = self.table, self._open
        reads, blind, overwrites = table.reads, table.blind, table.overwrites
        by_class: dict[int, tuple[int, ...]] = {}
        known: dict[int, int] = {}
        hidden = 0
        classes = self.operations.classes
        for number in sorted(opened):  # in completion order
            taken, class_ = opened[number], classes[number]
            known[class_] = known.get(class_, 0) | taken << 1
            if not reads[class_]:
                by_class[class_] = (*by_class.get(class_, ()), taken)
                if blind[class_]:
                    hidden |= taken << 1
        for class_, (_, _, marks) in self._unknown_movers.items():
            by_class[class_] = by_class.get(class_, ()) + marks
        self._account.add(FRAME_BYTES + OPEN_BYTES * (len(known) + len(by_class)))
        taken = opened[answer]
        movers = [(class_, overwrites[class_], marks) for class_, marks in by_class.items()]
        moves = not reads[classes[answer]]
        return Frame(taken, taken << 1, moves, fresh, movers, hidden, [*known.items()], {})

    def still(self, frame: Frame, state: int) -> int:
        """Compute and cache the owed bits of the operations that leave ``state`` unchanged."""
        steps, step = self.table.steps, self.table.step
        marks = 0
        for class_, owed in frame.known:
            after = steps[class_].get(state)
            if after is None:
                after = step(class_, state)
            if after == state:
                marks |= owed
        frame.still[state] = marks
        self._account.add(STEP_BYTES)
        return marks

    def is_due(self, number: int, answer: int, marks: int) -> bool:
        """Return whether operation ``number`` is owed or not yet invoked at this response."""
        operations = self.operations
        if operations.invoked[number] > operations.answered[answer]:
            return True
        return bool(marks & self.owed[number])

    def choices(self, answer: int, frame: Frame, state: int, marks: int) -> list[tuple[int, int]]:
        """Return the possible next (state, marks) pairs at a response that is not yet settled.

        Each pair results from taking one open operation. An operation that is not owed may also be
        dropped at its own response, by marking it as taken.
        """
        steps, step = self.table.steps, self.table.step
        found = []
        for class_, overwrites, bits in frame.movers:
            after = steps[class_].get(state)
            if after is None:
                after = step(class_, state)
            if after < 0 or after == state:
                continue
            lifted = frame.still.get(after)
            if lifted is None:
                lifted = self.still(frame, after)
            if overwrites:
                lifted |= frame.hidden
            tried = 0
            for taken in bits:
                if marks & taken:
                    continue
                owed = taken << 1
                status = 2 if marks & owed else 1
                if tried & status:
                    continue
                tried |= status
                next_marks = (marks & ~owed & ~lifted) | taken
                good_for, next_marks = self._good_for(answer, frame, after, next_marks)
                if good_for >= 0:
                    found.append((good_for, next_marks))
                if overwrites or tried == 3:
                    break
        if not marks & frame.owed:
            found.append((state, marks | frame.taken))
        return found

    def arrive(self, answer: int, frame: Frame, state: int, marks: int) -> tuple[int, int]:
        """Advance to a response. Return the state (``NOWHERE`` if pruned) and the marks."""
        still = frame.still.get(state)
        if still is None:
            still = self.still(frame, state)
        return self._good_for(answer, frame, state, (marks | frame.fresh) & ~still)

    def _good_for(self, answer: int, frame: Frame, state: int, marks: int) -> tuple[int, int]:
        """Apply lookahead pruning. Return the state (``NOWHERE`` if pruned) and the marks."""
        if not self._bounded:
            return state, marks
        good_for = self._bounds.prospect(
            answer, state, lambda read: self.is_due(read, answer, marks)
        )
        if good_for == UNSEEN != state:
            still = frame.still.get(UNSEEN)
            marks &= ~(self.still(frame, UNSEEN) if still is None else still)
        return good_for, marks
