"""Late binding of tasks to nodes, from feature level ``FEATURE_SCHEDULER`` on.

A ready task is either in the pool, from which any eligible node may claim it, or *reserved* for one
node. It is reserved only if some node has free capacity for it: for the best such node, or for a
busy one if its policy predicts a better result there. A reservation expires after ``RESERVATION``,
so neither a dead worker nor a wrong estimate holds a task for long.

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
from statemachines.task_log.nodes import NodeTable, Seat, queue_key
from statemachines.task_log.store import TaskStore

RESERVATION: Final = MICRO
"""How long a reservation lasts, in addition to a round trip over the node's link."""

WAITING_MAX: Final = 256
"""The number of tasks that may wait for one busy node. Each is reviewed once per reservation."""

SKIPPED_MAX: Final = 16
"""The number of queues of larger tasks that a node may skip. It limits the cost of a claim."""

FIRST_TURN: Final = 10 * MICRO
"""How long only one node saves capacity for a large task; see ``Scheduler._saves_for``."""


class Scheduler:
    """The choice of a task for a node, and of a node for a task."""

    def __init__(self, store: TaskStore, nodes: NodeTable, clock: TaskClock) -> None:
        self._store = store
        self._nodes = nodes
        self._clock = clock

    def next_task(self, seat: Seat) -> Task | None:
        """Return the task that a node must start next, which may not fit its free capacity yet."""
        if not seat.fits(1):
            return None
        record = self._nodes.record(seat.place.id)
        assert record is not None
        skipped = 0
        heads = self._store.pool.heads(record.spec.kind, seat)
        for _, created in merge(seat.reserved.scan(), *heads):
            task = self._store.at(created)
            spec = task.spec
            if not seat.handles(spec.kind) or spec.demand > seat.place.capacity:
                continue
            if seat.fits(spec.demand) or skipped == SKIPPED_MAX or self._saves_for(seat, task):
                return task
            skipped += 1
        return None

    def _saves_for(self, seat: Seat, task: Task) -> bool:
        """Return whether a node must leave capacity unused until a large task fits.

        If no node did, small tasks would starve it. If all did, it would stop the whole fleet. So
        the node with the most free capacity does. That node may be running a very long task, so the
        others also take turns, each twice as long as the one before.
        """
        if task.until:
            return True
        seats = [each for each in self._eligible(task.spec) if each is seat or not each.stalled]
        seats.sort(key=lambda each: each.place.id)
        emptiest = max(seats, key=lambda each: each.place.capacity - each.committed)
        seats.remove(emptiest)
        turn = ((self._clock.now - task.changed) // FIRST_TURN).bit_length()
        return seat is emptiest or (turn > 0 and seat is seats[turn % len(seats)])

    def _eligible(self, spec: TaskSpec) -> Iterator[Seat]:
        job = self._nodes.job(spec)
        for seat in self._nodes.open_seats():
            if seat.handles(spec.kind) and not placement.obstacle(job, seat.place):
                yield seat

    def choose(
        self, task: Task, job: Job, claimer: Seat | None = None, unable: str = ""
    ) -> Candidate | None:
        """Return the node that should get a task, or None if the task belongs in the pool.

        Args:
            task: The task.
            job: Its placement requirements.
            claimer: A node that can start the task in this command. It wins ties.
            unable: A node to leave out.
        """
        ranked: list[tuple[Candidate, Seat, bool]] = []
        for seat in self._eligible(task.spec):
            place, count = seat.place, len(seat.claims) + len(seat.queue)
            if seat is claimer or seat.stalled or place.id == unable:
                continue
            if seat.registration == task.registration:
                place, count = replace(place), count - 1
                place.release(job)
            is_free = place.placed + job.demand <= place.capacity and count < seat.slots
            if is_free or count - len(seat.claims) < WAITING_MAX:
                ranked.append((self._estimate(job, place), seat, is_free))
        ranked.sort(key=lambda each: each[0].rank)
        best = None if claimer is None else self.estimate_start(job, claimer)
        for found, seat, is_free in ranked:
            if best is not None and found.rank[:-1] >= best.rank[:-1]:
                break
            if is_free and self._task_ahead(seat, task) is None:
                best = found
                break
        if best is None:
            return None
        for found, seat, is_free in ranked:
            pays = found.rank < best.rank and (found.cost < best.cost or best.late)
            if pays and not is_free and found.terms.wait and not self._objection(seat, task):
                return found
        return best

    def estimate_start(self, job: Job, seat: Seat) -> Candidate:
        """Return the cost of a task that starts now, ahead of the node's reserved tasks."""
        place = seat.place
        return self._estimate(job, replace(place, placed=seat.committed) if seat.queue else place)

    def _estimate(self, job: Job, place: placement.Node) -> Candidate:
        return placement.candidate(job, place, self._nodes.places.get(job.data), self._clock.today)

    def explain(
        self, task: Task, job: Job, places: Mapping[str, placement.Node]
    ) -> placement.Explanation:
        """Return what ``choose`` would decide, and why. ``places`` must exclude the task's load."""
        places = dict(places)
        for seat in self._nodes.open_seats():
            name = seat.place.id
            places[name] = replace(places[name], closed=self._objection(seat, task))
        found, chosen = placement.explain(job, places, self._clock.today), self.choose(task, job)
        return replace(found, chosen=None if chosen is None else chosen.id)

    def _objection(self, seat: Seat, task: Task) -> str:
        """Return why a task cannot count on an open node, or "" if it can."""
        if not seat.handles(task.spec.kind):
            return f"it has no handler for kind {task.spec.kind}"
        if seat.stalled:
            return "its worker is not claiming tasks"
        if (ahead := self._task_ahead(seat, task)) is not None:
            which = "an earlier" if ahead.spec.priority == task.spec.priority else "a more urgent"
            return f"it keeps its free capacity for {which} task"
        own = task.spec.demand if task.registration == seat.registration else 0
        is_busy = seat.place.placed - own + task.spec.demand > seat.place.capacity
        if is_busy and any(map(self._has_overrun, seat.claims.scan())):
            return "it is busy with a task that has exceeded its estimate"
        return ""

    def _task_ahead(self, seat: Seat, task: Task) -> Task | None:
        """Return a task in the pool that gets the node's free capacity before this one."""
        first = self.next_task(seat)
        return first if first and not first.until and queue_key(first) < queue_key(task) else None

    def _has_overrun(self, created: int) -> bool:
        task = self._store.at(created)
        started, _, delay, compute, *_ = task.why
        # A progress report resets ``changed``, and the calendar can jump back, so consult both.
        ran = max(self._clock.today - started, self._clock.now - task.changed)
        return bool(ran >= delay + compute)
