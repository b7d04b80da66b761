"""Late binding of tasks to nodes, from feature level ``FEATURE_SCHEDULER`` on.

A ready task is either in the pool, from which any eligible node may claim it, or *reserved* for one
node. It is reserved only if some node has free capacity for it: for the best such node, or for a
busy one if its policy predicts a better result there. A reservation expires after
``RESERVATION_TTL``, so neither a dead worker nor a wrong estimate holds a task for long.

This module only reads the state. ``TaskRules`` carries out its decisions.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from heapq import merge
from typing import Final

from statemachines import placement
from statemachines.placement import Candidate, Job
from statemachines.task_log.clock import TaskClock
from statemachines.task_log.format import MICRO, Task, TaskSpec
from statemachines.task_log.nodes import NodeTable, WorkerState, queue_key
from statemachines.task_log.store import TaskStore

RESERVATION_TTL: Final = MICRO
"""How long a reservation lasts, in addition to a round trip over the node's link."""

WAITING_MAX: Final = 256
"""The number of tasks that may wait for one busy node. Each is reviewed once per reservation."""

SKIPPED_MAX: Final = 16
"""The number of queues of larger tasks that a node may skip. It limits the cost of a claim."""

FIRST_TURN_DURATION: Final = 10 * MICRO
"""How long only one node reserves capacity for a large task; see ``_reserves_capacity_for``."""


class Scheduler:
    """The choice of a task for a node, and of a node for a task."""

    def __init__(self, store: TaskStore, nodes: NodeTable, clock: TaskClock) -> None:
        self._store = store
        self._nodes = nodes
        self._clock = clock

    def next_task(self, worker: WorkerState) -> Task | None:
        """Return the task that a node must start next, which may not fit its free capacity yet."""
        if not worker.fits(1):
            return None
        record = self._nodes.record(worker.view.id)
        assert record is not None
        skipped = 0
        heads = self._store.pool.heads(record.spec.kind, worker)
        for _, created in merge(worker.reserved.scan(), *heads):
            task = self._store.by_created(created)
            spec = task.spec
            if not worker.handles(spec.kind) or spec.demand > worker.view.capacity:
                continue
            if (
                worker.fits(spec.demand)
                or skipped == SKIPPED_MAX
                or self._reserves_capacity_for(worker, task)
            ):
                return task
            skipped += 1
        return None

    def _reserves_capacity_for(self, worker: WorkerState, task: Task) -> bool:
        """Return whether a node must leave capacity unused until a large task fits.

        If no node did, small tasks would starve it. If all did, it would stop the whole fleet. So
        the node with the most free capacity does. That node may be running a very long task, so the
        others also take turns, each twice as long as the one before.
        """
        if task.until:
            return True
        workers = [each for each in self._eligible(task.spec) if each is worker or not each.stalled]
        workers.sort(key=lambda each: each.view.id)
        least_loaded = max(workers, key=lambda each: each.view.capacity - each.committed)
        workers.remove(least_loaded)
        turn = ((self._clock.now - task.changed) // FIRST_TURN_DURATION).bit_length()
        return worker is least_loaded or (turn > 0 and worker is workers[turn % len(workers)])

    def _eligible(self, spec: TaskSpec) -> Iterator[WorkerState]:
        job = self._nodes.job(spec)
        for worker in self._nodes.available_workers():
            if worker.handles(spec.kind) and not placement.obstacle(job, worker.view):
                yield worker

    def choose(
        self, task: Task, job: Job, claimer: WorkerState | None = None, excluded: str = ""
    ) -> Candidate | None:
        """Return the node that should get a task, or None if the task belongs in the pool.

        Args:
            task: The task.
            job: Its placement requirements.
            claimer: A node that can start the task in this command. It wins ties.
            excluded: A node to leave out.
        """
        ranked: list[tuple[Candidate, WorkerState, bool]] = []
        for worker in self._eligible(task.spec):
            view, count = worker.view, len(worker.claims) + len(worker.queue)
            if worker is claimer or worker.stalled or view.id == excluded:
                continue
            if worker.registration == task.registration:
                view, count = replace(view), count - 1
                view.release(job)
            is_free = view.placed + job.demand <= view.capacity and count < worker.slots
            if is_free or count - len(worker.claims) < WAITING_MAX:
                ranked.append((self._estimate(job, view), worker, is_free))
        ranked.sort(key=lambda each: each[0].rank)
        best = None if claimer is None else self.estimate_start(job, claimer)
        for candidate, worker, is_free in ranked:
            if best is not None and candidate.rank[:-1] >= best.rank[:-1]:
                break
            if is_free and self._task_ahead(worker, task) is None:
                best = candidate
                break
        if best is None:
            return None
        for candidate, worker, is_free in ranked:
            is_better = candidate.rank < best.rank and (candidate.cost < best.cost or best.late)
            if (
                is_better
                and not is_free
                and candidate.terms.wait
                and not self._rejection_reason(worker, task)
            ):
                return candidate
        return best

    def estimate_start(self, job: Job, worker: WorkerState) -> Candidate:
        """Return the cost of a task that starts now, ahead of the node's reserved tasks."""
        view = worker.view
        return self._estimate(job, replace(view, placed=worker.committed) if worker.queue else view)

    def _estimate(self, job: Job, view: placement.Node) -> Candidate:
        return placement.candidate(
            job, view, self._nodes.views.get(job.data), self._clock.calendar_now
        )

    def explain(
        self, task: Task, job: Job, views: Mapping[str, placement.Node]
    ) -> placement.Explanation:
        """Return what ``choose`` would decide, and why. ``views`` must exclude the task's load."""
        views = dict(views)
        for worker in self._nodes.available_workers():
            name = worker.view.id
            views[name] = replace(views[name], closed=self._rejection_reason(worker, task))
        explanation, chosen = (
            placement.explain(job, views, self._clock.calendar_now),
            self.choose(task, job),
        )
        return replace(explanation, chosen=None if chosen is None else chosen.id)

    def _rejection_reason(self, worker: WorkerState, task: Task) -> str:
        """Return why a task cannot count on an open node, or "" if it can."""
        if not worker.handles(task.spec.kind):
            return f"it has no handler for kind {task.spec.kind}"
        if worker.stalled:
            return "its worker is not claiming tasks"
        if (ahead := self._task_ahead(worker, task)) is not None:
            qualifier = (
                "an earlier" if ahead.spec.priority == task.spec.priority else "a more urgent"
            )
            return f"it keeps its free capacity for {qualifier} task"
        own_demand = task.spec.demand if task.registration == worker.registration else 0
        is_busy = worker.view.placed - own_demand + task.spec.demand > worker.view.capacity
        if is_busy and any(map(self._has_overrun, worker.claims.scan())):
            return "it is busy with a task that has exceeded its estimate"
        return ""

    def _task_ahead(self, worker: WorkerState, task: Task) -> Task | None:
        """Return a task in the pool that gets the node's free capacity before this one."""
        first = self.next_task(worker)
        return first if first and not first.until and queue_key(first) < queue_key(task) else None

    def _has_overrun(self, created: int) -> bool:
        task = self._store.by_created(created)
        started, _, delay, compute, *_ = task.why
        # A progress report resets ``changed``, and the calendar can jump back, so consult both.
        elapsed = max(self._clock.calendar_now - started, self._clock.now - task.changed)
        return bool(elapsed >= delay + compute)
