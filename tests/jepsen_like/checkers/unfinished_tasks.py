"""A test helper that finds the tasks that a history leaves unfinished."""

from __future__ import annotations

from collections.abc import Sequence
from math import inf

from jepsen_like.checkers.task_records import TaskHistory
from jepsen_like.history import Entry

ENDED = frozenset({"done", "dead", "cancelled"})
"""The states that a task leaves only if it is retried."""


def unfinished(history: Sequence[Entry]) -> list[str]:
    """Return the IDs of acknowledged tasks that were unfinished when they were last observed.

    This includes tasks that were never observed after their submission. A run that drains the task
    log at the end should leave none.
    """
    left = []
    for id_, task in TaskHistory(history).tasks.items():
        if any(each.interval.completed != inf for each in task.submissions):
            last = max(task.reads, key=lambda shown: shown.interval.completed, default=None)
            done = any(told.accepted for told in task.completions)
            if not done and (last is None or last.state not in ENDED):
                left.append(id_)
    return left
