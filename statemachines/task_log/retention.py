"""The finished tasks that may be discarded, and the order in which they are.

They are in three groups, and a group pushes out only its own tasks:

* Dead tasks, which somebody may still have to inspect and retry.
* Other tasks with ``keeps_id``. They stay for the retention age whatever their number, because the
  ID prevents a second run. When they fill their share of the quota, new ones are rejected.
* The rest.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from statemachines.common.key_index import KeyIndex
from statemachines.common.quota import ENTRY_OVERHEAD_BYTES
from statemachines.task_log.format import DEAD, ID_RETENTION_US, Task

if TYPE_CHECKING:
    from statemachines.task_log.store import TaskStore

_PLAIN, _KEPT, _DEAD = range(3)
_QUOTA_DIVISORS = (4, 2, 4)  # each group's guaranteed share of the history quota


def task_bytes(task: Task) -> int:
    """Return the bytes that a task is charged against the quota."""
    details = len(task.spec.details) + len(task.result_details)
    return ENTRY_OVERHEAD_BYTES + len(task.spec.payload) + len(task.result or b"") + details


def _group_of(task: Task) -> int:
    return _DEAD if task.state == DEAD else _KEPT if task.spec.keeps_id else _PLAIN


class DeletableTasks:
    """An index of finished tasks, by group and then by the revision that finished them."""

    def __init__(self) -> None:
        self._groups: list[KeyIndex[tuple[int, int]]] = [KeyIndex() for _ in _QUOTA_DIVISORS]
        self._bytes = [0 for _ in _QUOTA_DIVISORS]

    def add(self, task: Task) -> None:
        """Index a task."""
        group = _group_of(task)
        self._groups[group].add((task.revision, task.created))
        self._bytes[group] += task_bytes(task)

    def remove(self, task: Task) -> None:
        """Remove a task that was added."""
        group = _group_of(task)
        self._groups[group].remove((task.revision, task.created))
        self._bytes[group] -= task_bytes(task)

    def group_excess(self, store: TaskStore, now: int) -> Task | None:
        """Return the oldest task of a group that exceeds a limit of count, bytes or age."""
        is_over_quota = store.history_bytes > store.quota.history_bytes
        for group, index in enumerate(self._groups):
            if (first := index.first()) is None:
                continue
            task = store.get_by_revision(first[1])
            age = now - task.changed
            if 0 < store.keep_age <= age:
                return task
            if group == _KEPT and age < (store.keep_age or ID_RETENTION_US):
                continue
            if len(index) > store.keep_finished or (
                (is_over_quota or group == _KEPT) and self._exceeds_share(store, group)
            ):
                return task
        return None

    def has_room_for_ids(self, store: TaskStore, now: int) -> bool:
        """Return whether the quota allows more tasks with ``keeps_id``."""
        first = self._groups[_KEPT].first()
        if first is None or not self._exceeds_share(store, _KEPT):
            return True
        return now - store.get_by_revision(first[1]).changed >= (store.keep_age or ID_RETENTION_US)

    def _exceeds_share(self, store: TaskStore, group: int) -> bool:
        return self._bytes[group] > store.quota.history_bytes // _QUOTA_DIVISORS[group]
