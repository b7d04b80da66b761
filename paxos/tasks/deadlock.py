"""The refusal of a wait that can deadlock a group.

A task keeps its place in its group while it waits in ``result()``. If it waits for a task of the
same kind and group, that one may never get a place. A higher limit only delays this until enough
tasks wait at once, so the wait is refused at any limit.
"""

from __future__ import annotations

from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.format import CLAIMED, COUNT_MAX, DONE
from statemachines.worker.handlers import TaskFailed


async def check_wait(log: TaskLogClient, waiter_id: str, awaited_id: str) -> None:
    """Raise ``TaskFailed`` if the waiter, or a running ancestor, is in the awaited task's group."""
    awaited = (await log.get_detailed(awaited_id)).task
    if awaited is None or awaited.state >= DONE or not awaited.spec.group:
        return
    kind, group = awaited.spec.kind, awaited.spec.group
    holder_id, created_before = waiter_id, COUNT_MAX  # a newer task has only reused a parent's ID
    while holder_id:
        holder = (await log.get_detailed(holder_id)).task
        if holder is None or holder.state != CLAIMED or holder.created >= created_before:
            return
        if (holder.spec.kind, holder.spec.group) == (kind, group):
            raise TaskFailed(
                f"waiting for task {awaited_id} can deadlock, because it needs a place in group"
                f" {group} of kind {kind}, and task {holder_id} keeps its place until it ends; give"
                " the subtask another group or kind, or do not wait for it",
                retry=False,
            )
        holder_id, created_before = holder.spec.parent, holder.created
