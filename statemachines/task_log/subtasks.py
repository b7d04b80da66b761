"""The index of unfinished subtasks, from which follow-ups cancel those of a cancelled task.

A subtask is indexed under each of its ``ancestors``, not only under its parent. Suppose that a
pipeline's step submits a deployment and returns. Cancelling the pipeline must still reach the
deployment, although the step is done and may have been discarded.
"""

from __future__ import annotations

from statemachines.common.key_index import KeyIndex, remove_from_index
from statemachines.task_log.format import CANCELLED, Task


class SubtaskIndex:
    """The unfinished tasks that have ancestors. Everything here is derived from the tasks.

    Attributes:
        by_ancestor: Their ``created``, by the ``created`` of each ancestor.
        cancelling: The ``created`` of each cancelled task that still has some.
    """

    def __init__(self) -> None:
        self.by_ancestor: dict[int, KeyIndex[int]] = {}
        self.cancelling: set[int] = set()
        self._order: KeyIndex[int] = KeyIndex()  # ``cancelling``, sorted

    def index(self, task: Task, *, is_added: bool) -> None:
        """Add or remove a subtask. A call of ``update_ancestor`` must follow for each ancestor."""
        for ancestor in task.ancestors:
            if is_added:
                self.by_ancestor.setdefault(ancestor, KeyIndex()).add(task.created)
            else:
                remove_from_index(self.by_ancestor, ancestor, task.created)

    def update_ancestor(self, ancestor: Task) -> None:
        """Note a change to a task's state, or to its subtasks."""
        created = ancestor.created
        if created in self.cancelling:
            self.cancelling.remove(created)
            self._order.remove(created)
        if ancestor.state == CANCELLED and created in self.by_ancestor:
            self.cancelling.add(created)
            self._order.add(created)

    def next_to_cancel(self) -> tuple[int, int]:
        """Return the ``created`` of a task in ``cancelling``, and of one of its subtasks."""
        ancestor = next(self._order.scan())
        return ancestor, next(self.by_ancestor[ancestor].scan())
