"""The rule for claim order: a node claims tasks by priority, then in submission order.

The order is guaranteed only for a task that was in the node's queue the whole time. This requires
that:

- only that node can run it;
- it was submitted under the node registration that later claims it;
- it has no dependencies, start time or deadline;
- it was not claimed before.

The rule assumes that all tasks need the same capacity, because a task that does not fit may be
skipped. Submissions, registrations and claims share one revision counter, so the queue can be
replayed without considering real time.
"""

from __future__ import annotations

from bisect import bisect_left
from heapq import heappop, heappush
from math import inf
from typing import NamedTuple

from jepsen_like.checkers.task_records import Claimed, Interval, Records, Submitted, Task


class _Place(NamedTuple):
    """The sort key of a task in a queue. The smallest is claimed first."""

    priority: int  # negated
    created: int


class _Waiting(NamedTuple):
    """A queued task, and the token of the claim that removes it (infinite if there is none)."""

    place: _Place
    id: str
    taken: float


class _Queue:
    """The queue of one node registration, replayed in revision order."""

    def __init__(self) -> None:
        self.comes: list[_Waiting] = []  # sorted by creation before the replay
        self.goes: list[tuple[int, str, _Place, Interval]] = []  # (token, ID, sort key, claim)

    def first_passed_over(self) -> tuple[str, Interval] | None:
        """Return the first claim that skipped a task ahead of it in the queue, or None."""
        self.comes.sort(key=lambda waiting: waiting.place.created)
        self.goes.sort()
        queue: list[_Waiting] = []
        come = 0
        for token, id_, place, interval in self.goes:
            while come < len(self.comes) and self.comes[come].place.created < token:
                heappush(queue, self.comes[come])
                come += 1
            while queue and queue[0].taken < token:
                heappop(queue)
            if queue and queue[0].place < place and queue[0].id != id_:
                return (
                    f"{id_!r} was claimed before {queue[0].id!r}, which was ahead of it",
                    interval,
                )
        return None


def out_of_order(records: Records) -> tuple[str, Interval] | None:
    """Return a violation of the claim order, or None."""
    queues: dict[tuple[str, int], _Queue] = {}
    registrations: dict[str, list[int]] = {}
    for task in records.tasks.values():
        for claimed in task.claims:
            queues.setdefault((claimed.node, claimed.registration), _Queue())
    for node, registration in sorted(queues):
        registrations.setdefault(node, []).append(registration)
    for id_, task in records.tasks.items():
        asked = _asked(task)
        if asked is None or asked.created is None:
            continue
        place = _Place(-asked.priority, asked.created)
        for claimed in task.claims:
            queue = queues[claimed.node, claimed.registration]
            queue.goes.append((claimed.token, id_, place, claimed.interval))
        first = _leaves(task, records)
        if first is None or asked.node is None or asked.node in records.unsteady:
            continue
        known = registrations.get(asked.node, [])
        at = bisect_left(known, asked.created) - 1
        if at >= 0:
            queue = queues[asked.node, known[at]]
            queue.comes.append(_Waiting(place, id_, first))
    for _, queue in sorted(queues.items()):
        wrong = queue.first_passed_over()
        if wrong is not None:
            return wrong
    return None


def _asked(task: Task) -> Submitted | None:
    """Return the submission that created the task, if it is known."""
    return next((each for each in task.submits if each.created is not None), None)


def _leaves(task: Task, records: Records) -> float | None:
    """Return the token of the task's first claim, or None if the order rule does not apply."""
    if task.cancels or task.retries:
        return None
    for each in task.submits:
        if each.after or each.not_before or each.deadline or each.not_before_in or each.deadline_in:
            return None
    first: Claimed | None = min(task.claims, key=lambda claimed: claimed.token, default=None)
    if first is None:
        return None if records.lost_claims else inf
    return first.token if first.attempt == 1 else None
