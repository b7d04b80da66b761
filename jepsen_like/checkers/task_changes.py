"""The changes that a task log is known to have made, derived from client responses.

A response that includes a revision shows the state of a task at that revision. Other checkers
verify that reads and watches of the same revision agree. A repeated submission or completion gets
the same response as the first one. Cancellations are excluded, because their response does not show
whether they changed anything.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from math import inf
from typing import NamedTuple

from jepsen_like.checkers.task_records import Interval, Task, TaskHistory, TaskOutcome
from jepsen_like.checkers.values import hashable_key

OPEN_STATES = frozenset({"blocked", "waiting", "ready"})
"""The states of a task that is neither claimed nor finished."""


class Change(NamedTuple):
    """One change to a task.

    Attributes:
        revision: The revision of the change.
        id: The task ID.
        states: The possible states of the task after the change.
        token: The task's token after the change, or None if it is unknown.
        interval: The interval of the operation that made the change.
    """

    revision: int
    id: str
    states: frozenset[str]
    token: int | None
    interval: Interval


def collect_changes(records: TaskHistory) -> list[Change]:
    """Return the known changes, ordered by revision."""
    found = [
        Change(revision, id_, states, token, interval)
        for id_, task in records.tasks.items()
        for revision, states, token, interval in _iter_task_changes(task)
        if revision is not None
    ]
    return sorted(found, key=lambda change: change.revision)


def _iter_task_changes(
    task: Task,
) -> Iterator[tuple[int | None, frozenset[str], int | None, Interval]]:
    created = next((each.created for each in task.submissions if each.created is not None), None)
    yield created, OPEN_STATES, 0, _earliest_interval([each.interval for each in task.submissions])
    for claim in task.claims:
        yield claim.token, frozenset({"claimed"}), claim.token, claim.interval
    for outcome in [each for each in task.completions if each.accepted][:1]:
        duplicates = [
            each
            for each in task.completions
            if each.accepted is not False and _is_duplicate(each, outcome)
        ]
        interval = _earliest_interval([each.interval for each in duplicates])
        yield outcome.revision, frozenset({"done"}), outcome.token, interval
    for outcome in task.failures:
        if outcome.accepted:
            yield outcome.revision, OPEN_STATES | {"dead"}, outcome.token, outcome.interval


def _is_duplicate(one: TaskOutcome, other: TaskOutcome) -> bool:
    return one.token == other.token and hashable_key(one.result) == hashable_key(other.result)


def _earliest_interval(intervals: Sequence[Interval]) -> Interval:
    """Return the interval in which the first of several identical requests took effect."""
    invoked = min((interval.invoked for interval in intervals), default=0)
    return Interval(invoked, min((interval.completed for interval in intervals), default=inf))
