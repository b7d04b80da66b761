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

from jepsen_like.checkers.task_records import Claim, Interval, Submission, Task, TaskHistory


class _SortKey(NamedTuple):
    """The sort key of a task in a queue. The smallest is claimed first."""

    priority: int  # negated
    created: int


class _QueuedTask(NamedTuple):
    """A queued task, and the token of the claim that removes it (infinite if there is none)."""

    sort_key: _SortKey
    id: str
    claim_token: float


class _Queue:
    """The queue of one node registration, replayed in revision order."""

    def __init__(self) -> None:
        self.arrivals: list[_QueuedTask] = []  # sorted by creation before the replay
        self.claims: list[tuple[int, str, _SortKey, Interval]] = []  # (token, ID, sort key, claim)

    def find_skipped_task(self) -> tuple[str, Interval] | None:
        """Return the first claim that skipped a task ahead of it in the queue, or None."""
        self.arrivals.sort(key=lambda queued: queued.sort_key.created)
        self.claims.sort()
        queue: list[_QueuedTask] = []
        next_arrival = 0
        for token, id_, sort_key, interval in self.claims:
            while (
                next_arrival < len(self.arrivals)
                and self.arrivals[next_arrival].sort_key.created < token
            ):
                heappush(queue, self.arrivals[next_arrival])
                next_arrival += 1
            while queue and queue[0].claim_token < token:
                heappop(queue)
            if queue and queue[0].sort_key < sort_key and queue[0].id != id_:
                return (
                    f"{id_!r} was claimed before {queue[0].id!r}, which was ahead of it",
                    interval,
                )
        return None


def check_claim_order(records: TaskHistory) -> tuple[str, Interval] | None:
    """Return a violation of the claim order, or None."""
    queues: dict[tuple[str, int], _Queue] = {}
    registrations: dict[str, list[int]] = {}
    for task in records.tasks.values():
        for claim in task.claims:
            queues.setdefault((claim.node, claim.registration), _Queue())
    for node, registration in sorted(queues):
        registrations.setdefault(node, []).append(registration)
    for id_, task in records.tasks.items():
        submission = _find_original_submission(task)
        if submission is None or submission.created is None:
            continue
        sort_key = _SortKey(-submission.priority, submission.created)
        for claim in task.claims:
            queue = queues[claim.node, claim.registration]
            queue.claims.append((claim.token, id_, sort_key, claim.interval))
        first = _first_claim_token(task, records)
        if first is None or submission.node is None or submission.node in records.draining_nodes:
            continue
        known = registrations.get(submission.node, [])
        at = bisect_left(known, submission.created) - 1
        if at >= 0:
            queue = queues[submission.node, known[at]]
            queue.arrivals.append(_QueuedTask(sort_key, id_, first))
    for _, queue in sorted(queues.items()):
        violation = queue.find_skipped_task()
        if violation is not None:
            return violation
    return None


def _find_original_submission(task: Task) -> Submission | None:
    """Return the submission that created the task, if it is known."""
    return next((each for each in task.submissions if each.created is not None), None)


def _first_claim_token(task: Task, records: TaskHistory) -> float | None:
    """Return the token of the task's first claim, or None if the order rule does not apply."""
    if task.cancels or task.retries:
        return None
    for each in task.submissions:
        if each.after or each.not_before or each.deadline or each.not_before_in or each.deadline_in:
            return None
    first: Claim | None = min(task.claims, key=lambda claim: claim.token, default=None)
    if first is None:
        return None if records.indeterminate_claims else inf
    return first.token if first.attempt == 1 else None
