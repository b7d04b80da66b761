"""Lookahead pruning: discards states that can never lead to what a later read observed.

Some reads constrain earlier states. Unless the state is overwritten, a list must be a prefix of the
list that any later read returns. Likewise, a counter that only grows cannot exceed the value that a
later read returns.

The search looks ahead to the first read, in completion order, that is not yet linearized: the
*lookahead read*. A state that cannot reach that read's value is pruned, unless a suitable overwrite
could come before the read completes. The check ignores whether that overwrite was already used, so
it errs on the side of keeping a state.

A state that needs such an overwrite is *unseen* if no other read could observe the state, or one of
its successors, before the overwrite. Only reads that were invoked before the lookahead read
completes are considered. If all operations other than reads are possible in every state, unseen
states are equivalent, so they are merged into one. Under the same condition, all states after the
last read are merged too.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable

from jepsen_like.checkers.models import Kind
from jepsen_like.checkers.operations import Operations
from jepsen_like.checkers.transition_cache import NOWHERE, UNSEEN, Table


class Bounds:
    """The lookahead data of one key."""

    def __init__(self, operations: Operations, table: Table) -> None:
        self._operations = operations
        self._table = table
        classes = set(operations.classes)
        self.exist = any(table.bounds(class_) for class_ in classes)
        """Whether any read of this key constrains earlier states."""
        every = classes.union(class_ for _, class_ in operations.unknown)
        self._may_be_unseen = all(
            table.bounds(class_) if table.reads[class_] else table.blind[class_] for class_ in every
        )
        if self.exist:
            self._prepare()

    def _prepare(self) -> None:
        invoked, answered, classes, unknown = self._operations
        table, count = self._table, len(answered)
        self._next = [count] * (count + 1)  # by response: the next constraining read
        for number in range(count - 1, -1, -1):
            bounds = table.bounds(classes[number])
            self._next[number] = number if bounds else self._next[number + 1]
        kinds = table.kinds
        self._overwrites = [n for n in range(count) if kinds[classes[n]] is Kind.OVERWRITE]
        # The overwrites, last invoked first, as (invocation position, response index, class). The
        # response index is ``count`` if the outcome is unknown.
        coming = [(invoked[n], n, classes[n]) for n in self._overwrites]
        coming += [(at, count, cls) for at, cls in unknown if kinds[cls] is Kind.OVERWRITE]
        coming.sort(reverse=True)
        self._open: dict[int, set[int]] = {}  # by read: overwrite classes open at its response
        self._beside: dict[int, list[int]] = {}  # by read: other reads open at its response
        reads = [n for n in range(count) if table.bounds(classes[n])]
        reads.sort(key=invoked.__getitem__, reverse=True)
        opened: list[tuple[int, int]] = []
        opened_reads: list[int] = []
        for number in range(count):
            while coming and coming[-1][0] < answered[number]:
                opened.append(coming.pop()[1:])
            while reads and invoked[reads[-1]] < answered[number]:
                opened_reads.append(reads.pop())
            opened = [each for each in opened if each[0] > number]
            opened_reads = [each for each in opened_reads if each > number]
            if table.bounds(classes[number]):
                self._open[number] = {class_ for _, class_ in opened}
                self._beside[number] = opened_reads
        self._hope: dict[int, tuple[int, int]] = {}  # by read: (last useful overwrite, scanned to)

    def prospect(self, answer: int, state: int, is_due: Callable[[int], bool]) -> int:
        """Return the state to continue with: ``state``, ``UNSEEN``, or ``NOWHERE`` if pruned.

        Args:
            answer: The index of the current response.
            state: The current state.
            is_due: Returns whether a read has yet to be linearized.
        """
        count = len(self._operations.answered)
        read = self._next[answer]
        while read < count and not is_due(read):
            read = self._next[read + 1]
        if read == count:
            return UNSEEN if self._may_be_unseen else state
        classes, within = self._operations.classes, self._table.within
        if state != UNSEEN and within(classes[read], state):
            return state
        if self._last_help(read, answer) < answer:
            return NOWHERE
        if state == UNSEEN or not self._may_be_unseen:
            return state
        for other in self._beside[read]:
            if is_due(other) and within(classes[other], state):
                return state
        return UNSEEN

    def _last_help(self, read: int, answer: int) -> int:
        """Return the index of the last overwrite that can lead to the value that ``read`` saw.

        Only overwrites from response index ``answer`` on are considered.
        """
        found, looked = self._hope.get(read, (-1, read))
        if read not in self._hope and any(map(self._helper(read), self._open[read])):
            found = len(self._operations.answered)
        if found < answer < looked:
            helps, classes = self._helper(read), self._operations.classes
            first = bisect_left(self._overwrites, answer)
            for at in range(bisect_left(self._overwrites, looked) - 1, first - 1, -1):
                if helps(classes[self._overwrites[at]]):
                    found = self._overwrites[at]
                    break
            looked = answer
        self._hope[read] = (found, looked)
        return found

    def _helper(self, read: int) -> Callable[[int], bool]:
        table, seen_by = self._table, self._operations.classes[read]

        def helps(overwrite: int) -> bool:
            after = table.steps[overwrite].get(0)
            if after is None:
                after = table.step(overwrite, 0)
            return table.within(seen_by, after)

        return helps
