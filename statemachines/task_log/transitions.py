"""State transitions of tasks and nodes, whether a command or a timer causes them.

This module also places ready tasks and runs *follow-ups*: deferred work that is spread over later
commands. There is no queue of follow-ups; each command finds them in the store's indexes.
Follow-ups reassign the tasks of ended registrations and of drained nodes, unblock the dependents of
finished tasks, retry the placement of unplaced tasks, and delete finished tasks beyond the
retention limits.

Invariants:

* A claim's fencing token is valid only until its lease, its node's registration or its task's
  deadline expires.
* Each attempt has exactly one outcome.
* Expiry takes effect immediately (see ``expiry_reason``), so a claim's validity does not depend on
  how far the follow-ups have progressed.
* One command runs a limited number of follow-ups (see ``steps_max``), and stops placing tasks after
  evaluating ``evaluations_max`` nodes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import islice
from typing import NamedTuple

from statemachines import placement
from statemachines.common.fields import Fields
from statemachines.placement.batch import place_many
from statemachines.task_log import format as form
from statemachines.task_log.clock import TaskClock
from statemachines.task_log.format import (
    BLOCKED,
    CANCELLED,
    CLAIMED,
    DEAD,
    DONE,
    LAPSED,
    LIVE,
    READY,
    TASK,
    WAITING,
    NodeChange,
    Task,
    TaskChange,
    TaskLogLimits,
    TaskSpec,
)
from statemachines.task_log.nodes import NodeRecord, NodeTable, WorkerState, queue_key
from statemachines.task_log.scheduler import RESERVATION_TTL, Scheduler
from statemachines.task_log.schedules import ScheduleTable
from statemachines.task_log.store import TaskStore

_SWEEP_START = (-form.COUNT_MAX, 0)


class NodeChoice(NamedTuple):
    """The node chosen for a task, with the cost estimate as in ``Task.why``."""

    node: str
    registration: int
    estimate: Fields


class TaskRules:
    """The state transitions of one task log.

    Args:
        store: The tasks.
        nodes: The nodes.
        clock: The time of the current command.
        limits: The task log's limits.

    Attributes:
        sweep_cursor: The queue key at which to resume placing unplaced tasks, or None if none can
            be placed. This is replicated state.
        enforces_quota: Whether the current command's feature level has quotas.
        late_binding: Whether ``scheduler`` assigns tasks. Below feature level 8, a task joins one
            node's queue as soon as it is ready. This is replicated state.
        scheduler: Matches tasks and nodes.
        schedules: The recurring tasks.
    """

    def __init__(
        self, store: TaskStore, nodes: NodeTable, clock: TaskClock, limits: TaskLogLimits
    ) -> None:
        self._store = store
        self._nodes = nodes
        self._clock = clock
        self._limits = limits
        self._steps = 0  # the follow-ups that the current command may still run
        self._evaluations = 0  # the nodes that the current command may still evaluate
        self.sweep_cursor: tuple[int, int] | None = None
        self.enforces_quota = False
        self.late_binding = False
        self.scheduler = Scheduler(store, nodes, clock)
        self.schedules = ScheduleTable(store, clock)
        # Each runs one follow-up and returns True, or returns False if it has none to run.
        self._follow_ups: tuple[Callable[[], bool], ...] = (
            self._reassign_one,
            self._update_one_dependent,
            self._sweep_one,
            self._delete_one,
            self._run_one_schedule,
        )

    # --- time and follow-ups ----------------------------------------------------------------------

    def begin(self, steps: int) -> None:
        """Reset the budgets for a command that may run ``steps`` follow-ups."""
        self._steps = steps
        self._evaluations = self._limits.evaluations_max

    def follow_up(self) -> bool:
        """Run due timers and follow-ups within the budget. Return True if none remain."""
        self._expire_nodes()
        # Reserve a quarter of the steps for the other follow-ups, however many timers are due.
        reserved_steps = self._steps // 4
        while self._steps > reserved_steps:
            first = self._first_due()
            if first is None or first[0] > self._clock.now:
                break
            self._steps -= 1
            task = self.apply_timers(self._store.by_created(first[1]))
            if task.state == READY and 0 < task.until <= self._clock.now:
                if self._evaluations <= 0:
                    break
                self._review_reservation(task)
        for follow_up in self._follow_ups:
            while self._steps > 0 and follow_up():
                self._steps -= 1
        due = self.next_due()
        is_due = due is not None and due <= self._clock.now
        return not is_due and self._steps > 0 and self.sweep_cursor is None

    def _first_due(self) -> tuple[int, int] | None:
        """Return the next task timer as (elapsed time, created), or None."""
        timer, date = self._store.timers.first(), self._store.calendar_timers.first()
        if date is None:
            return timer
        date = date[0] - self._clock.offset, date[1]
        return date if timer is None else min(timer, date)

    def next_due(self) -> int | None:
        """Return the elapsed time of the next task, node or schedule timer, or None."""
        node, task = self._nodes.timers.first(), self._first_due()
        times = [first[0] for first in (node, task) if first is not None]
        if (occurrence := self.schedules.due()) is not None:
            times.append(occurrence)
        return min(times, default=None)

    def is_late(self, task: Task) -> bool:
        """Return whether a task is unfinished and past its deadline."""
        return task.state < DONE and self._clock.is_late(task)

    def expiry_reason(self, task: Task) -> str:
        """Return the reason why a claim is no longer valid, or "" if it is still valid.

        An expired claim is invalid even if its timer has not fired yet.
        """
        if self.is_late(task):
            return "its deadline has passed"
        if task.until <= self._clock.now:
            return f"the lease of node {task.node} ran out"
        record = self._nodes.record(task.node)
        if record is None or record.registration != task.registration or self.is_expired(record):
            return f"node {task.node} was lost"
        return ""

    def is_expired(self, record: NodeRecord) -> bool:
        """Return whether a registration has ended, even if its timer has not fired."""
        return record.state == LAPSED or record.until <= self._clock.now

    def apply_timers(self, task: Task) -> Task:
        """Apply any due transition to a task, and return the updated task."""
        if self.is_late(task):
            return self.finish(task, DEAD, "its deadline has passed")
        if task.state == CLAIMED:
            reason = self.expiry_reason(task)
            # No backoff: the task may not be at fault, and it has already waited.
            return self._retry(task, reason, 0) if reason else task
        if task.state == WAITING and self._clock.is_wait_over(task):
            return self.make_ready(task)
        return task

    def expire_node_if_due(self, record: NodeRecord) -> NodeRecord:
        """End a node's registration if it has expired, and return the updated record."""
        if record.state == LIVE and self.is_expired(record):
            return self.end_registration(record)
        return record

    def _expire_nodes(self) -> None:
        """End expired registrations, so that no task is placed on those nodes."""
        while self._steps > 0:
            first = self._nodes.timers.first()
            if first is None or first[0] > self._clock.now:
                return
            self._steps -= 1
            record = self._nodes.record(first[1])
            assert record is not None
            self.end_registration(record)

    def _reassign_one(self) -> bool:
        """Reassign one task of an ended registration or of a drained node."""
        registration = self._nodes.to_reassign.first()
        if registration is None:
            return False
        worker = self._nodes.worker(registration)
        claimed = worker.claims.first() if worker.is_ended else None
        if claimed is not None:
            self.apply_timers(self._store.by_created(claimed))
            return True
        queued = worker.queue.first()
        assert queued is not None
        self.make_ready(self._store.by_created(queued[1]))
        return True

    def _update_one_dependent(self) -> bool:
        """Update one blocked task that has a finished dependency."""
        first = self._store.with_blocked_dependents.first()
        if first is None:
            return False
        created = self._store.first_blocked_on(self._store.by_created(first[1]).spec.id)
        assert created is not None
        self.check_dependencies(self._store.by_created(created))
        return True

    def _sweep_one(self) -> bool:
        """Try to place the next unplaced task."""
        if self.sweep_cursor is None:
            return False
        key = next(self._store.unplaced.scan(self.sweep_cursor), None)
        if key is None or self.late_binding or not self._nodes.open_count:
            self.sweep_cursor = None
            return False
        if self._evaluations <= 0:
            return False
        self.sweep_cursor = key[0], key[1] + 1
        task = self._store.by_created(key[1])
        choice = self._choose(task)
        if choice is not None:
            self._put(task, _with_placement(task, choice))
        return True

    def _delete_one(self) -> bool:
        """Discard the oldest finished task if a limit of count, bytes or age is exceeded."""
        store = self._store
        first = store.deletable.first()
        if first is None:
            return False
        task = store.by_created(first[1])
        too_old = 0 < store.keep_age <= self._clock.now - task.changed
        too_large = self.enforces_quota and store.history_bytes > store.quota.history_bytes
        if store.finished_count <= store.keep_finished and not (too_old or too_large):
            return False
        store.remove(task)
        return True

    def _run_one_schedule(self) -> bool:
        """Process one due occurrence of a schedule."""
        due, store = self.schedules.due(), self._store
        if due is None or due > self._clock.now:
            return False
        spec = self.schedules.advance(
            len(store) >= self._limits.tasks_max or store.state_bytes >= store.quota.state_bytes
        )
        if spec is not None:
            self.create(spec, ())
        return True

    # --- tasks ------------------------------------------------------------------------------------

    def create(self, spec: TaskSpec, missing: tuple[str, ...]) -> Task:
        """Add a new task as BLOCKED, WAITING or READY."""
        now = self._clock.now
        base = Task(spec, 0, 0, now, now, BLOCKED, "", 0, 0, 0, 0, missing, "", None, b"", ())
        return self._put(None, base) if missing else self._enqueue(None, base, 0)

    def make_ready(self, task: Task, reason: str = "", backoff: int = 0) -> Task:
        """Make a task READY and place it, or WAITING if a start time or backoff applies."""
        base = task._replace(missing=(), reason=reason or task.reason, progress=b"")
        return self._enqueue(task, base, backoff)

    def next_task(self, worker: WorkerState) -> Task | None:
        """Return the task that a node must start next, which may not fit its free capacity yet."""
        if self.late_binding:
            return self.scheduler.next_task(worker)
        first = worker.queue.first()
        return None if first is None else self._store.by_created(first[1])

    @property
    def may_claim(self) -> bool:
        """Whether the current command's budget allows another call to ``claim``."""
        return not self.late_binding or self._evaluations > 0

    def claim(self, task: Task, worker: WorkerState, lease: int) -> Task:
        """Claim a node's next task, or reserve it for a node that its policy prefers.

        The claim's revision is its fencing token.
        """
        estimate = task.why
        if self.late_binding:
            if task.until:
                candidate = self.scheduler.estimate_start(self.job(task), worker)
            else:
                self._evaluations -= self._nodes.open_count
                chosen = self.scheduler.choose(task, self.job(task), worker)
                assert chosen is not None
                if chosen.id != worker.view.id:
                    return self._put(task, self._with_reservation(task, chosen))
                candidate = chosen
            estimate = self._estimate_fields(candidate)
        return self._put(
            task,
            task._replace(
                node=worker.view.id,
                registration=worker.registration,
                why=estimate,
                state=CLAIMED,
                attempt=task.attempt + 1,
                token=self._store.revision + 1,
                until=self._clock.now + lease,
            ),
        )

    def extend(self, task: Task, until: int) -> None:
        """Set a claim's expiry time. This creates no revision and no watch event."""
        self._store.replace(task, task._replace(until=until))

    def set_progress(self, task: Task, progress: bytes) -> Task:
        """Record the progress of a claimed task."""
        return self._put(task, task._replace(progress=progress))

    def fail(self, task: Task, reason: str, retry: bool) -> Task:
        """End a claim with a failed attempt."""
        if not retry:
            return self.finish(task, DEAD, reason)
        if self.late_binding and reason == form.no_handler_reason(task.node, task.spec.kind):
            worker = self._nodes.worker(task.registration)
            if worker.kinds is None and len(worker.unsupported_kinds) < form.KINDS_MAX:
                worker.unsupported_kinds = tuple(
                    sorted({*worker.unsupported_kinds, task.spec.kind})
                )
            if not worker.handles(task.spec.kind):
                return self.release(task, reason)
        backoff = min(task.spec.backoff << (task.attempt - 1), form.BACKOFF_MAX)
        return self._retry(task, reason, backoff)

    def release(self, task: Task, reason: str) -> Task:
        """Release a claim without counting the attempt, because the node cannot run the task.

        The task goes to another node if possible.
        """
        base = task._replace(attempt=task.attempt - 1, reason=reason, progress=b"")
        return self._enqueue(task, base, 0, excluded=task.node)

    def finish(self, task: Task, state: int, reason: str = "", result: bytes | None = None) -> Task:
        """Finish a task. Its dependents are updated later, by follow-ups."""
        was_claimed = task.state == CLAIMED
        return self._put(
            task,
            task._replace(
                state=state,
                node=task.node if was_claimed else "",
                registration=0,
                until=0,
                missing=(),
                reason=reason,
                result=result,
                why=task.why if was_claimed else (),
            ),
        )

    def restart(self, task: Task, missing: tuple[str, ...]) -> Task:
        """Restart a dead or cancelled task."""
        base = task._replace(
            state=BLOCKED, node="", attempt=0, missing=missing, reason="", progress=b"", why=()
        )
        return self._put(task, base) if missing else self._enqueue(task, base, 0)

    def check_dependencies(self, task: Task) -> Task:
        """Update a BLOCKED task from the current states of its dependencies."""
        missing = []
        for name in task.missing:
            other = self._store.find(name)
            assert other is not None  # a dependency of an unfinished task is always retained
            if other.state in (DEAD, CANCELLED):
                state = form.STATES[other.state]
                return self.finish(task, DEAD, f"it depends on {name}, which is {state}")
            if other.state != DONE:
                missing.append(name)
        if not missing:
            return self.make_ready(task)
        new = task._replace(missing=tuple(missing))
        self._store.replace(task, new)
        return new

    def _retry(self, task: Task, reason: str, backoff: int) -> Task:
        if task.attempt >= task.spec.attempts:
            return self.finish(task, DEAD, f"all {task.attempt} attempts are used up: {reason}")
        return self.make_ready(task, reason, backoff)

    def _enqueue(self, old: Task | None, base: Task, backoff: int, excluded: str = "") -> Task:
        """Make a task WAITING, or READY and placed if a node can take it.

        The node named by ``excluded`` is chosen only if no other node can take the task. Once a
        task has been ready, it stays eligible to run, even if calendar time jumps back to before
        the task's ``not_before``.
        """
        has_started = old is not None and old.state in (WAITING, READY, CLAIMED)
        until = 0 if has_started else self._clock.start_time(base)
        if backoff:
            until = self._clock.now + backoff
        if until:
            return self._put(
                old, base._replace(state=WAITING, node="", registration=0, until=until, why=())
            )
        if self.late_binding:
            return self._put(old, self._try_reserve(base, excluded))
        had_budget = self._evaluations > 0
        choice = self._choose(base, excluded)
        if choice is not None:
            return self._put(old, _with_placement(base, choice))
        new = self._put(old, _as_unplaced(base))
        if not had_budget and self._nodes.open_count:
            key = queue_key(new)
            self.sweep_cursor = key if self.sweep_cursor is None else min(key, self.sweep_cursor)
        return new

    def _put(self, old: Task | None, new: Task) -> Task:
        """Store a task at a new revision, and record the change for watches."""
        revision = self._store.next_revision()
        if old is None:
            new = new._replace(created=revision, revision=revision)
            self._store.add(new)
        else:
            # A reservation does not reset the age of a ready task.
            stays_ready = self.late_binding and old.state == new.state == READY
            changed = old.changed if stays_ready else self._clock.now
            new = new._replace(revision=revision, changed=changed)
            self._store.replace(old, new)
        spec = new.spec
        self._store.record_change(
            TaskChange(
                revision,
                self._clock.calendar_now,
                TASK,
                spec.id,
                spec.kind,
                new.state,
                new.node,
                new.attempt,
                new.token,
                new.reason,
                new.progress,
            )
        )
        return new

    # --- reservations -----------------------------------------------------------------------------

    def _try_reserve(self, task: Task, excluded: str = "") -> Task:
        """Return a task as READY, and reserved if the scheduler finds a node within the budget."""
        self._expire_nodes()
        if self._evaluations <= 0:
            return _as_unplaced(task)
        self._evaluations -= self._nodes.open_count
        if not task.created:  # a new task is last in submission order
            task = task._replace(created=self._store.revision + 1)
        candidate = self.scheduler.choose(task, self.job(task), excluded=excluded)
        return _as_unplaced(task) if candidate is None else self._with_reservation(task, candidate)

    def _with_reservation(self, task: Task, candidate: placement.Candidate) -> Task:
        record = self._nodes.record(candidate.id)
        assert record is not None
        return task._replace(
            state=READY,
            node=candidate.id,
            registration=record.registration,
            until=self._clock.now + RESERVATION_TTL + 2 * record.spec.delay,
            why=self._estimate_fields(candidate),
        )

    def _review_reservation(self, task: Task) -> None:
        """Renew, move or end a reservation."""
        worker = self._nodes.worker(task.registration)
        if not worker.view.closed and worker.fits(task.spec.demand):
            # The next best worker may be dead too, so let the live ones come for the task.
            worker.stalled = True
            new = _as_unplaced(task)
        else:
            new = self._try_reserve(task)
        if new.registration == task.registration:
            self._store.replace(task, new)
        else:
            self._put(task, new)

    def review_displaced(self, worker: WorkerState) -> None:
        """Reconsider the tasks that expected to start at once on a node that is now full."""
        for _, created in list(islice(worker.reserved.scan(), self._limits.claim_tasks_max)):
            task = self._store.by_created(created)
            if not task.why[1] and not worker.fits(task.spec.demand):
                self._review_reservation(task)

    # --- placement --------------------------------------------------------------------------------

    def replan(self, tasks: Sequence[Task]) -> int:
        """Redo the placement of READY tasks as one batch, and return how many moved.

        The caller must limit the product of tasks and nodes.
        """
        nodes = self._nodes
        self._expire_nodes()
        if self.late_binding or not nodes.open_count:
            return 0
        tasks = sorted(tasks, key=queue_key)  # earlier tasks get the shortest waits
        jobs = [self.job(task) for task in tasks]
        for task, job in zip(tasks, jobs, strict=True):
            nodes.worker(task.registration).view.release(job)
        targets = place_many(jobs, nodes.views, self._clock.calendar_now)
        for task, job in zip(tasks, jobs, strict=True):
            nodes.worker(task.registration).view.take(job)
        moved = 0
        for task, name in zip(tasks, targets, strict=True):
            if name is not None and name != task.node:
                self._put(task, _with_placement(task, self._choice(task, name)))
                moved += 1
        return moved

    def sweep_all(self) -> None:
        """Retry the placement of all unplaced tasks, because a node has become available."""
        if self._store.unplaced and not self.late_binding:
            self.sweep_cursor = _SWEEP_START

    def job(self, task: Task) -> placement.Job:
        """Return a task's placement requirements, with its deadline in calendar time."""
        job, deadline = self._nodes.job(task.spec), task.spec.deadline
        if deadline >= 0:
            return job
        return replace(job, deadline=task.submitted - deadline + self._clock.offset)

    def _choose(self, task: Task, excluded: str = "") -> NodeChoice | None:
        """Choose a task's node. Return None if none fits or the evaluation budget is spent."""
        nodes = self._nodes
        self._expire_nodes()
        if self._evaluations <= 0 or not nodes.open_count:
            return None
        self._evaluations -= len(nodes)
        if not task.registration:
            name = placement.place_one(self.job(task), nodes.views, self._clock.calendar_now)
            return None if name is None else self._choice(task, name)
        # Exclude the task's own load while choosing.
        view, job = nodes.worker(task.registration).view, self.job(task)
        view.release(job)
        name = None
        if excluded:
            others = {name: view for name, view in nodes.views.items() if name != excluded}
            name = placement.place_one(job, others, self._clock.calendar_now)
        name = name or placement.place_one(job, nodes.views, self._clock.calendar_now)
        choice = None if name is None else self._choice(task, name)
        view.take(job)
        return choice

    def _choice(self, task: Task, name: str) -> NodeChoice:
        record = self._nodes.record(name)
        assert record is not None
        views, job, now = self._nodes.views, self.job(task), self._clock.calendar_now
        candidate = placement.candidate(job, views[name], views.get(job.data), now)
        return NodeChoice(name, record.registration, self._estimate_fields(candidate))

    def _estimate_fields(self, candidate: placement.Candidate) -> Fields:
        return self._clock.calendar_now, *map(
            form.clamp_estimate, (*candidate.terms, candidate.cost)
        )

    # --- nodes ------------------------------------------------------------------------------------

    def put_node(self, new: NodeRecord, notify: bool) -> None:
        """Store a node's record. If ``notify``, record a change at the current revision."""
        self._nodes.put(new)
        if notify:
            spec = new.spec
            self._store.record_change(
                NodeChange(
                    self._store.revision, self._clock.calendar_now, form.NODE,
                    spec.name, spec.kind, new.state, new.drained,
                )
            )  # fmt: skip

    def end_registration(self, record: NodeRecord) -> NodeRecord:
        """Mark a node as lapsed, which invalidates its claims and placements."""
        self._store.next_revision()
        lapsed = record._replace(state=LAPSED)
        self.put_node(lapsed, notify=True)
        return lapsed


def _as_unplaced(task: Task) -> Task:
    return task._replace(state=READY, node="", registration=0, until=0, why=())


def _with_placement(task: Task, choice: NodeChoice) -> Task:
    return task._replace(
        state=READY,
        node=choice.node,
        registration=choice.registration,
        until=0,
        why=choice.estimate,
    )
