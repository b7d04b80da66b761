"""The task log's transitions below feature level 9.

``paxos.upgrade.built_in`` gives a task log's parts these classes for one step. So they add no
attributes, and queries never see them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, override

from statemachines import placement
from statemachines.common.fields import Fields
from statemachines.placement.batch import place_many
from statemachines.task_log import format as fmt
from statemachines.task_log.format import CLAIMED, DEAD, READY, Schedule, ScheduleSpec, Task
from statemachines.task_log.nodes import WorkerState, queue_key
from statemachines.task_log.schedules import ScheduleTable, occurrence_id
from statemachines.task_log.transitions import TaskTransitions, as_unplaced

_PLACEMENT_START_KEY = (-fmt.COUNT_MAX, 0)


class Level8Schedules(ScheduleTable):
    """A changed schedule forgets its overdue occurrences, and an ID omits a fraction of zero."""

    @override
    def upsert(self, spec: ScheduleSpec, *, keep_overdue: bool = False) -> Schedule:
        return super().upsert(spec, keep_overdue=False)

    @override
    def _task_id(self, name: str, occurrence: int, has_fraction: bool) -> str:
        return occurrence_id(name, occurrence)


class Level8Transitions(TaskTransitions):
    """One task can use up the attempts, the quota and the history of others."""

    @override
    def _evict_oldest_task(self) -> bool:
        store = self._store
        firsts = (group.first() for group in store.deletable_tasks._groups)
        if (first := min(filter(None, firsts), default=None)) is None:
            return False
        task = store.get_by_revision(first[1])
        is_excess = (
            store.finished_count > store.keep_finished
            or 0 < store.keep_age <= self._clock.now - task.changed
            or store.history_bytes > store.quota.history_bytes
        )
        if is_excess:
            store.remove(task)
        return is_excess

    @override
    def has_used_its_share(self, kind: str) -> bool:
        return False

    @override
    def _charge_evaluations(self) -> None:
        self._evaluations_left -= self._nodes.schedulable_count

    @override
    def _is_mismatch(self, task: Task, reason: str) -> bool:
        return False

    @override
    def release(self, task: Task, reason: str, declined_by: tuple[int, ...] = ()) -> Task:
        base = task._replace(attempt=task.attempt - 1, reason=reason, progress=b"")
        return self._enqueue(task, base, 0, excluded_node=task.node)


class NodeChoice(NamedTuple):
    """The node chosen for a task, with the cost estimate as in ``Task.why``."""

    node: str
    registration: int
    estimate: Fields


def _with_placement(task: Task, choice: NodeChoice) -> Task:
    return task._replace(
        state=READY,
        node=choice.node,
        registration=choice.registration,
        until=0,
        why=choice.estimate,
    )


class EarlyBindingTransitions(Level8Transitions):
    """Below level 8, a task joins one node's queue as soon as it is ready."""

    @override
    def switch_to_late_binding(self) -> None:
        pass

    @property
    @override
    def has_claim_budget(self) -> bool:
        return True

    @override
    def claim(
        self,
        task: Task,
        worker: WorkerState,
        lease: int,
        *,
        is_loss_free: bool = False,
        may_redirect: bool = True,
    ) -> Task:
        claimed = task._replace(
            node=worker.view.id,
            registration=worker.registration,
            state=CLAIMED,
            attempt=task.attempt + 1,
            token=self._store.revision + 1,
            until=self._clock.now + lease,
            is_loss_free=is_loss_free,
        )
        return self._store_task(task, claimed)

    @override
    def fail(self, task: Task, reason: str, retry: bool) -> Task:
        return self._retry_after_backoff(task, reason) if retry else self.finish(task, DEAD, reason)

    @override
    def _try_reserve(self, task: Task, excluded_node: str = "") -> Task:
        """Return a task as READY, and placed for good if a node can take it."""
        had_evaluations_left = self._evaluations_left > 0
        choice = self._choose_node(task, excluded_node)
        if choice is not None:
            return _with_placement(task, choice)
        if not had_evaluations_left and self._nodes.schedulable_count:
            key = queue_key(task._replace(created=task.created or self._store.revision + 1))
            self.placement_cursor = min(key, self.placement_cursor or key)
        return as_unplaced(task)

    @override
    def _place_next_task(self) -> bool:
        """Try to place the next unplaced task."""
        if self.placement_cursor is None:
            return False
        key = next(self._store.unplaced_tasks.scan(self.placement_cursor), None)
        if key is None or not self._nodes.schedulable_count:
            self.placement_cursor = None
            return False
        if self._evaluations_left <= 0:
            return False
        self.placement_cursor = key[0], key[1] + 1
        task = self._store.get_by_revision(key[1])
        choice = self._choose_node(task)
        if choice is not None:
            self._store_task(task, _with_placement(task, choice))
        return True

    @override
    def replan(self, tasks: Sequence[Task]) -> int:
        """Redo the placement of READY tasks as one batch, and return how many moved.

        The caller must limit the product of tasks and nodes.
        """
        nodes = self._nodes
        self._expire_nodes()
        if not nodes.schedulable_count:
            return 0
        tasks = sorted(tasks, key=queue_key)  # earlier tasks get the shortest waits
        jobs = [self.job(task) for task in tasks]
        for task, job in zip(tasks, jobs, strict=True):
            nodes.worker(task.registration).view.release(job)
        targets = place_many(jobs, nodes.placement_views, self._clock.calendar_now)
        for task, job in zip(tasks, jobs, strict=True):
            nodes.worker(task.registration).view.take(job)
        moved_count = 0
        for task, name in zip(tasks, targets, strict=True):
            if name is not None and name != task.node:
                self._store_task(task, _with_placement(task, self._make_node_choice(task, name)))
                moved_count += 1
        return moved_count

    @override
    def retry_unplaced_tasks(self) -> None:
        """Retry the placement of all unplaced tasks, because a node has become available."""
        if self._store.unplaced_tasks:
            self.placement_cursor = _PLACEMENT_START_KEY

    def _choose_node(self, task: Task, excluded_node: str = "") -> NodeChoice | None:
        """Choose a task's node. Return None if none fits or the evaluation budget is spent."""
        nodes = self._nodes
        self._expire_nodes()
        if self._evaluations_left <= 0 or not nodes.schedulable_count:
            return None
        self._evaluations_left -= len(nodes)
        if not task.registration:
            name = placement.place_one(
                self.job(task), nodes.placement_views, self._clock.calendar_now
            )
            return None if name is None else self._make_node_choice(task, name)
        # Exclude the task's own load while choosing.
        view, job = nodes.worker(task.registration).view, self.job(task)
        view.release(job)
        name = None
        if excluded_node:
            other_nodes = {
                name: view for name, view in nodes.placement_views.items() if name != excluded_node
            }
            name = placement.place_one(job, other_nodes, self._clock.calendar_now)
        name = name or placement.place_one(job, nodes.placement_views, self._clock.calendar_now)
        choice = None if name is None else self._make_node_choice(task, name)
        view.take(job)
        return choice

    def _make_node_choice(self, task: Task, name: str) -> NodeChoice:
        record = self._nodes.record(name)
        assert record is not None
        placement_views = self._nodes.placement_views
        job = self.job(task)
        now = self._clock.calendar_now
        candidate = placement.candidate(
            job, placement_views[name], placement_views.get(job.data), now
        )
        return NodeChoice(name, record.registration, self._estimate_fields(candidate))
