"""The index of unfinished subtasks, from which follow-ups cancel those of a cancelled parent.

A parent is older than its subtasks. A newer task with its ID has only reused that ID.
"""

from __future__ import annotations

from statemachines.common.key_index import KeyIndex, remove_from_index
from statemachines.task_log.format import CANCELLED, Task


class SubtaskIndex:
    """The unfinished tasks that have a parent. Everything here is derived from the tasks.

    Attributes:
        by_parent: Their ``created``, by the ID of the parent.
        cancelling: The ``created`` of each cancelled task that still has some, by its ID.
    """

    def __init__(self) -> None:
        self.by_parent: dict[str, KeyIndex[int]] = {}
        self.cancelling: dict[str, int] = {}
        self._order: KeyIndex[str] = KeyIndex()  # the keys of ``cancelling``

    def index(self, task: Task, *, is_added: bool) -> None:
        """Add or remove a subtask. A call of ``update_parent`` must follow."""
        if is_added:
            self.by_parent.setdefault(task.spec.parent, KeyIndex()).add(task.created)
        else:
            remove_from_index(self.by_parent, task.spec.parent, task.created)

    def update_parent(self, parent: Task) -> None:
        """Note a change to a task's state, or to its subtasks."""
        name = parent.spec.id
        if self.cancelling.pop(name, 0):
            self._order.remove(name)
        subtasks = self.by_parent.get(name)
        if parent.state == CANCELLED and subtasks and subtasks.after(parent.created):
            self.cancelling[name] = parent.created
            self._order.add(name)

    def next_to_cancel(self) -> int:
        """Return the ``created`` of a subtask to cancel. ``cancelling`` must not be empty."""
        name = next(self._order.scan())
        return next(self.by_parent[name].scan(self.cancelling[name] + 1))
