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
from jepsen_like.checkers.transition_cache import NO_STATE, UNOBSERVED_STATE, TransitionTable


class Lookahead:
    """The lookahead data of one key."""

    def __init__(self, operations: Operations, table: TransitionTable) -> None:
        self._operations = operations
        self._table = table
        classes = set(operations.classes)
        self.is_active = any(table.is_constraining_read(class_) for class_ in classes)
        """Whether any read of this key constrains earlier states."""
        all_classes = classes.union(class_ for _, class_ in operations.unknown)
        self._can_merge_states = all(
            table.is_constraining_read(class_)
            if table.reads[class_]
            else table.is_blind_write[class_]
            for class_ in all_classes
        )
        if self.is_active:
            self._build_index()

    def _build_index(self) -> None:
        invoked, completed, classes, unknown = self._operations
        table, count = self._table, len(completed)
        self._next_read = [count] * (count + 1)  # by response: the next constraining read
        for number in range(count - 1, -1, -1):
            is_constraining = table.is_constraining_read(classes[number])
            self._next_read[number] = number if is_constraining else self._next_read[number + 1]
        kinds = table.kinds
        self._overwrites = [n for n in range(count) if kinds[classes[n]] is Kind.OVERWRITE]
        # The overwrites, last invoked first, as (invocation position, response index, class). The
        # response index is ``count`` if the outcome is unknown.
        future_overwrites = [(invoked[n], n, classes[n]) for n in self._overwrites]
        future_overwrites += [
            (at, count, cls) for at, cls in unknown if kinds[cls] is Kind.OVERWRITE
        ]
        future_overwrites.sort(reverse=True)
        # By read: overwrite classes open at its response.
        self._open_overwrites: dict[int, set[int]] = {}
        # By read: other reads open at its response.
        self._concurrent_reads: dict[int, list[int]] = {}
        reads = [n for n in range(count) if table.is_constraining_read(classes[n])]
        reads.sort(key=invoked.__getitem__, reverse=True)
        open_overwrites: list[tuple[int, int]] = []
        open_reads: list[int] = []
        for number in range(count):
            while future_overwrites and future_overwrites[-1][0] < completed[number]:
                open_overwrites.append(future_overwrites.pop()[1:])
            while reads and invoked[reads[-1]] < completed[number]:
                open_reads.append(reads.pop())
            open_overwrites = [each for each in open_overwrites if each[0] > number]
            open_reads = [each for each in open_reads if each > number]
            if table.is_constraining_read(classes[number]):
                self._open_overwrites[number] = {class_ for _, class_ in open_overwrites}
                self._concurrent_reads[number] = open_reads
        # By read: (last useful overwrite, scanned to).
        self._overwrite_cache: dict[int, tuple[int, int]] = {}

    def prune(self, response: int, state: int, is_pending: Callable[[int], bool]) -> int:
        """Return the next state: ``state``, ``UNOBSERVED_STATE``, or ``NO_STATE`` if pruned.

        Args:
            response: The index of the current response.
            state: The current state.
            is_pending: Returns whether a read has yet to be linearized.
        """
        count = len(self._operations.completed)
        read = self._next_read[response]
        while read < count and not is_pending(read):
            read = self._next_read[read + 1]
        if read == count:
            return UNOBSERVED_STATE if self._can_merge_states else state
        classes, can_reach = self._operations.classes, self._table.can_reach
        if state != UNOBSERVED_STATE and can_reach(classes[read], state):
            return state
        if self._last_useful_overwrite(read, response) < response:
            return NO_STATE
        if state == UNOBSERVED_STATE or not self._can_merge_states:
            return state
        for other in self._concurrent_reads[read]:
            if is_pending(other) and can_reach(classes[other], state):
                return state
        return UNOBSERVED_STATE

    def _last_useful_overwrite(self, read: int, response: int) -> int:
        """Return the index of the last overwrite that can lead to the value that ``read`` saw.

        Only overwrites from response index ``response`` on are considered.
        """
        found, scan_position = self._overwrite_cache.get(read, (-1, read))
        if read not in self._overwrite_cache and any(
            map(self._overwrite_filter(read), self._open_overwrites[read])
        ):
            found = len(self._operations.completed)
        if found < response < scan_position:
            is_useful, classes = self._overwrite_filter(read), self._operations.classes
            first = bisect_left(self._overwrites, response)
            for at in range(bisect_left(self._overwrites, scan_position) - 1, first - 1, -1):
                if is_useful(classes[self._overwrites[at]]):
                    found = self._overwrites[at]
                    break
            scan_position = response
        self._overwrite_cache[read] = (found, scan_position)
        return found

    def _overwrite_filter(self, read: int) -> Callable[[int], bool]:
        table, read_class = self._table, self._operations.classes[read]

        def is_useful(overwrite: int) -> bool:
            after = table.steps[overwrite].get(0)
            if after is None:
                after = table.step(overwrite, 0)
            return table.can_reach(read_class, after)

        return is_useful
