"""Near-linear-time linearizability checks for data types whose results reveal the order.

Each ``decide_*`` function returns True or False only if its algorithm is proven for the given
history. Otherwise (for example, with duplicate elements or unequal increments) it returns None, and
the general search decides. The tests compare each function with a brute-force search on thousands
of small histories.

Positions in the history serve as times. Operation A *precedes* B if A completed before B was
invoked. This is the only real-time constraint on a linearization.

Several checks share ``ranks_respect_real_time``. The data type assigns each operation a rank, such
that an order is valid if and only if ranks never decrease along it. Such an order exists if no
operation precedes one of lower rank: sort by rank, and by time within a rank. Any real-time
violation in that order would be exactly such a pair.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping
from heapq import heappop, heappush
from itertools import accumulate, pairwise
from math import inf
from typing import NamedTuple

from jepsen_like.checkers.containers import AppendList, GrowOnlySet, Queue
from jepsen_like.checkers.counter import Counter as CounterModel
from jepsen_like.checkers.counter import is_number
from jepsen_like.checkers.models import Kind
from jepsen_like.checkers.operations import Operations
from jepsen_like.checkers.registers import CasRegister, KeyValue
from jepsen_like.checkers.transition_cache import Signature, TransitionTable
from jepsen_like.checkers.values import hashable_key


class OperationSpan(NamedTuple):
    """An operation with its interval, argument and result.

    ``completed`` is infinite if the outcome is unknown.
    """

    invoked: int
    completed: float
    signature: Signature


def can_use_fast_path(operations: Operations, table: TransitionTable) -> bool:
    """Quickly rule out register histories that contain a cas or write a value twice."""
    counts = Counter(operations.classes)
    return not any(
        table.signatures[class_].f == "cas" or (count > 1 and table.kinds[class_] is Kind.OVERWRITE)
        for class_, count in counts.items()
    )


class RankedOperation(NamedTuple):
    """An operation with its rank in the order that the results require.

    ``has_fixed_rank`` is False for an operation that changes nothing at this rank, and so may also
    be linearized later. Such an operation must come after those of lower rank, but need not come
    before those of higher rank.
    """

    rank: float
    invoked: int
    completed: float
    has_fixed_rank: bool = True


FastPath = Callable[[list[OperationSpan]], bool | None]


def build_spans(operations: Operations, table: TransitionTable) -> list[OperationSpan]:
    """Return the operations of one key as spans, those with a known outcome first."""
    signatures = table.signatures
    known = zip(operations.invoked, operations.completed, operations.classes, strict=True)
    spans = [OperationSpan(start, end, signatures[class_]) for start, end, class_ in known]
    spans += [OperationSpan(start, inf, signatures[class_]) for start, class_ in operations.unknown]
    return spans


def find_rank_inversion(ranked_ops: Iterable[RankedOperation]) -> RankedOperation | None:
    """Return an operation that completed before one of lower rank was invoked, or None."""
    lower_rank_invocation: float = -1  # the latest invocation among lower ranks
    latest_invocation: float = -1  # the latest invocation up to and including this rank
    rank: float = -inf
    for each in sorted(ranked_ops):
        if each.rank > rank:
            rank, lower_rank_invocation = each.rank, latest_invocation
        if each.completed < lower_rank_invocation:
            return each
        if each.has_fixed_rank and each.invoked > latest_invocation:
            latest_invocation = each.invoked
    return None


def ranks_respect_real_time(ranked_ops: Iterable[RankedOperation]) -> bool:
    """Return whether no operation precedes one of lower rank."""
    return find_rank_inversion(ranked_ops) is None


def check_list_history(spans: list[OperationSpan]) -> bool | None:
    """Check an append-only list. Returns None if an element was appended twice.

    Every read must be a prefix of the longest read, which determines the order of the elements. An
    append whose element is missing from the longest read must come after all reads. If the outcome
    of that append is unknown, it may also not have happened at all.
    """
    appends: dict[Hashable, OperationSpan] = {}
    reads: list[tuple[OperationSpan, list[Hashable]]] = []
    for span in spans:
        if span.signature.f == "append":
            element = hashable_key(span.signature.argument)
            if element in appends:
                return None
            appends[element] = span
        elif not isinstance(span.signature.result, list | tuple):
            return False
        else:
            reads.append((span, [hashable_key(each) for each in span.signature.result]))
    longest_read = max((seen for _, seen in reads), key=len, default=[])
    if any(seen != longest_read[: len(seen)] for _, seen in reads):
        return False
    if len(set(longest_read)) < len(longest_read) or not appends.keys() >= set(longest_read):
        return False
    ranked_ops = [
        RankedOperation(2 * len(seen), span.invoked, span.completed) for span, seen in reads
    ]
    position = {element: index for index, element in enumerate(longest_read)}
    for element, span in appends.items():
        if element in position:
            ranked_ops.append(
                RankedOperation(2 * position[element] + 1, span.invoked, span.completed)
            )
        elif span.completed < inf:
            ranked_ops.append(
                RankedOperation(2 * len(longest_read) + 1, span.invoked, span.completed)
            )
    return ranks_respect_real_time(ranked_ops)


def check_set_history(spans: list[OperationSpan]) -> bool | None:
    """Check a grow-only set. Always returns a result.

    The reads must form a chain of subsets, so the size of a read is its rank. An add ranks just
    below the first read that contains its element. If an element was added several times, the add
    that was invoked first takes that rank, because it has the fewest predecessors. The other adds
    change nothing, and may be linearized at any later point.
    """
    adds: dict[Hashable, list[OperationSpan]] = {}
    reads: list[tuple[OperationSpan, frozenset[Hashable]]] = []
    for span in spans:
        if span.signature.f == "add":
            adds.setdefault(hashable_key(span.signature.argument), []).append(span)
            continue
        if not isinstance(span.signature.result, list | tuple):
            return False
        seen = frozenset(map(hashable_key, span.signature.result))
        if len(seen) < len(span.signature.result):
            return False  # a duplicate element
        reads.append((span, seen))
    reads.sort(key=lambda read: len(read[1]))
    ranked_ops = []
    rank_by_element: dict[Hashable, int] = {}
    before: frozenset[Hashable] = frozenset()
    for span, seen in reads:
        if not before <= seen:
            return False
        for element in seen - before:
            rank_by_element[element] = 2 * len(seen) - 1
        before = seen
        ranked_ops.append(RankedOperation(2 * len(seen), span.invoked, span.completed))
    if not before <= adds.keys():
        return False
    for element, group in adds.items():
        rank = rank_by_element.get(element, inf)
        first = min(group)
        ranked_ops += [
            RankedOperation(rank, span.invoked, span.completed, span is first)
            for span in group
            if span.completed < inf or (span is first and rank < inf)
        ]
    return ranks_respect_real_time(ranked_ops)


def check_counter_history(spans: list[OperationSpan]) -> bool | None:
    """Check a counter whose increments are all the same positive integer; else return None.

    The value of a read is its rank, and fixes the number of adds in each gap between reads. Real
    time restricts each add to a contiguous range of gaps. This is scheduling of unit-length jobs
    with release times and deadlines, which earliest-deadline-first solves: fill the gaps in order,
    preferring the adds whose range ends first, and using adds with an unknown outcome last. The
    adds are interchangeable, so they can always be ordered by real time among themselves.
    """
    adds = [span for span in spans if span.signature.f == "add"]
    reads = [span for span in spans if span.signature.f == "read"]
    sizes = {span.signature.argument for span in adds}
    if len(sizes) > 1 or any(not isinstance(size, int) or size <= 0 for size in sizes):
        return None
    size = sizes.pop() if sizes else 1
    counts = []
    for span in reads:
        value = span.signature.result
        if not is_number(value) or value < 0 or value % size:
            return False
        counts.append(int(value // size))
    ranked_ops = zip(counts, reads, strict=True)
    if not ranks_respect_real_time(
        RankedOperation(count, span.invoked, span.completed) for count, span in ranked_ops
    ):
        return False
    return _adds_fit_between_reads(adds, counts, reads)


def _adds_fit_between_reads(
    adds: list[OperationSpan], counts: list[int], reads: list[OperationSpan]
) -> bool:
    """Return whether the adds fit between the reads. Gap i precedes the i-th distinct count."""
    distinct_counts = sorted(set(counts))
    level_by_count = {count: level for level, count in enumerate(distinct_counts)}
    first_response: list[float] = [inf] * len(distinct_counts)
    last_invocation: list[float] = [-1] * len(distinct_counts)
    for count, span in zip(counts, reads, strict=True):
        level = level_by_count[count]
        first_response[level] = min(first_response[level], span.completed)
        last_invocation[level] = max(last_invocation[level], span.invoked)
    # A level is a distinct count that was read. For each level, compute the earliest response of a
    # read at that level or above, and the latest invocation of a read at that level or below.
    first_response = list(accumulate(reversed(first_response), min))[::-1]
    last_invocation = list(accumulate(last_invocation, max))
    gap_ranges = []
    for span in adds:
        begin = bisect_left(first_response, span.invoked)  # after all levels that precede it
        end = inf if span.completed == inf else bisect_right(last_invocation, span.completed)
        gap_ranges.append((begin, end))
    adds_per_gap = [level - before for before, level in pairwise([0, *distinct_counts])]
    return _can_fill_gaps(sorted(gap_ranges), adds_per_gap)


def _can_fill_gaps(gap_ranges: list[tuple[int, float]], adds_per_gap: list[int]) -> bool:
    """Return whether the jobs, given as (first gap, last gap), can meet each demand exactly."""
    waiting: list[float] = []
    next_range = 0
    for gap, add_count in enumerate(adds_per_gap):
        while next_range < len(gap_ranges) and gap_ranges[next_range][0] <= gap:
            heappush(waiting, gap_ranges[next_range][1])
            next_range += 1
        if len(waiting) < add_count:
            return False
        for _ in range(add_count):
            if heappop(waiting) < gap:
                return False
    earliest_deadline = min([*waiting, *(end for _, end in gap_ranges[next_range:])], default=inf)
    return earliest_deadline >= len(adds_per_gap)


def check_register_history(spans: list[OperationSpan]) -> bool | None:
    """Check a read/write register. Returns None if there is a cas or a value is written twice.

    This follows Gibbons and Korach, "Testing shared memories" (1997), section 4. A write and the
    reads of its value must be contiguous in the linearization. Let f be the first response in such
    a group, and s the last invocation. If f < s, the register must hold the value from f to s, and
    two such intervals must not overlap. Otherwise the whole group is open from s to f and can be
    linearized anywhere in between, unless another value must be held for that entire interval.
    """
    writes = [span for span in spans if span.signature.f == "write"]
    reads = [span for span in spans if span.signature.f == "read"]
    groups = {hashable_key(span.signature.argument): [span] for span in writes}
    if len(groups) < len(writes) or len(writes) + len(reads) < len(spans) or None in groups:
        return None
    groups[None] = [OperationSpan(-1, -1, Signature("write", None, None))]  # the initial value
    for span in reads:
        group = groups.get(hashable_key(span.signature.result))
        if group is None or span.completed < group[0].invoked:
            return False
        group.append(span)
    return _groups_can_be_ordered(groups.values())


def _groups_can_be_ordered(groups: Iterable[list[OperationSpan]]) -> bool:
    """Return whether the groups, each a write with its reads, can be ordered one after another."""
    forward_zones, backward_zones = [], []
    for group in groups:
        first_response = min(span.completed for span in group)
        last_invocation = max(span.invoked for span in group)
        if first_response < last_invocation:
            forward_zones.append((first_response, last_invocation))
        elif first_response < inf:
            backward_zones.append((last_invocation, first_response))
    forward_zones.sort()
    if any(before[1] > after[0] for before, after in pairwise(forward_zones)):
        return False
    starts = [start for start, _ in forward_zones]
    for start, stop in backward_zones:
        index = bisect_right(starts, start) - 1
        if index >= 0 and stop < forward_zones[index][1]:
            return False
    return True


def check_queue_history(spans: list[OperationSpan]) -> bool | None:
    """Check a FIFO queue. Returns None if a value was enqueued twice.

    This follows Henzinger, Sezgin and Vafeiadis, "Aspect-oriented linearizability proofs" (2013).
    If values are unique, a history is linearizable unless one of these occurs:

    - A value is dequeued twice, or without having been enqueued.
    - Value A is enqueued before value B, but B is dequeued first, or only B is dequeued.
    - A dequeue finds the queue empty, although it must have been non-empty throughout that dequeue.

    A dequeue with an unknown outcome may have removed a value that no other dequeue returned.
    Assuming that it did never invalidates a history, and the earlier the dequeue was invoked, the
    more histories the assumption explains. The value whose enqueue completed first has been in the
    queue longest, and must leave first. These dequeues, in invocation order, are therefore matched
    with those values, in the order in which their enqueues completed.
    """
    puts = [span for span in spans if span.signature.f == "enqueue"]
    put = {hashable_key(span.signature.argument): span for span in puts}
    if len(put) < len(puts):
        return None
    dequeued: dict[Hashable, OperationSpan] = {}
    empty_dequeues, unknown = [], []
    for span in spans:
        if span.signature.f == "enqueue":
            continue
        if span.completed == inf:
            unknown.append(span)
        elif span.signature.result is None:
            empty_dequeues.append(span)
        elif dequeued.setdefault(hashable_key(span.signature.result), span) is not span:
            return False  # enqueued once, dequeued twice
    for value, span in dequeued.items():
        if value not in put or span.completed < put[value].invoked:
            return False
    remaining = [
        value for value, span in put.items() if span.completed < inf and value not in dequeued
    ]
    remaining.sort(key=lambda value: put[value].completed)
    dequeued.update(zip(remaining, unknown, strict=False))  # spare is in invocation order
    put = {value: span for value, span in put.items() if span.completed < inf or value in dequeued}
    return _is_fifo(put, dequeued) and _empty_dequeues_are_valid(put, dequeued, empty_dequeues)


def _is_fifo(put: dict[Hashable, OperationSpan], dequeued: dict[Hashable, OperationSpan]) -> bool:
    """Return whether values were dequeued in an order consistent with their enqueues."""
    values_by_invocation = sorted(put, key=lambda value: put[value].invoked)
    starts = [put[value].invoked for value in values_by_invocation]
    # For each index, the earliest dequeue completion among the values from that index on.
    completions = [
        dequeued[value].completed if value in dequeued else inf for value in values_by_invocation
    ]
    completions = [*list(accumulate(reversed(completions), min))[::-1], inf]
    for value, span in put.items():
        next_completion = completions[bisect_right(starts, span.completed)]
        if next_completion < (dequeued[value].invoked if value in dequeued else inf):
            return False
    return True


def _empty_dequeues_are_valid(
    put: dict[Hashable, OperationSpan],
    dequeued: dict[Hashable, OperationSpan],
    empty_dequeues: list[OperationSpan],
) -> bool:
    """Return whether the queue could have been empty during each dequeue that returned null."""
    merged_intervals: list[list[float]] = []
    nonempty_intervals = (
        (span.completed, dequeued[value].invoked if value in dequeued else inf)
        for value, span in put.items()
    )
    for start, stop in sorted(each for each in nonempty_intervals if each[0] < each[1]):
        if merged_intervals and start < merged_intervals[-1][1]:
            merged_intervals[-1][1] = max(merged_intervals[-1][1], stop)
        else:
            merged_intervals.append([start, stop])
    starts = [start for start, _ in merged_intervals]
    for span in empty_dequeues:
        index = bisect_left(starts, span.invoked) - 1
        if index >= 0 and merged_intervals[index][1] > span.completed:
            return False
    return True


FAST_PATHS: Mapping[type, FastPath] = {
    CasRegister: check_register_history,
    KeyValue: check_register_history,
    AppendList: check_list_history,
    GrowOnlySet: check_set_history,
    CounterModel: check_counter_history,
    Queue: check_queue_history,
}
"""The fast path for each model, by exact type: a subclass may have different semantics."""
