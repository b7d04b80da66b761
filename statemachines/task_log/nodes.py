"""The task log's table of worker nodes, with their registrations and assigned tasks.

A ``Seat`` holds the tasks that are placed on or claimed under one registration. When a node's
registration ends (lapses) or the node registers again, its old seat becomes void immediately,
however many tasks it holds. Those tasks are then reassigned in order, a few per command. Snapshots
hold the node records and what is known about each worker; the rest is derived from the tasks.

Invariants:

* A node has at most one live registration.
* A seat's ``committed`` is the total demand of its claimed tasks.
* Every seat with tasks to reassign is listed in ``vacating``.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from statemachines import placement
from statemachines.common.key_index import KeyIndex
from statemachines.task_log import format as form
from statemachines.task_log.format import Node, NodeSpec, Task, TaskSpec

DRAINED = "it is drained"
LAPSED = "its lease has lapsed"

_JOBS_MAX = 4096
"""The size of the cache of ``placement.Job`` objects, which cost more to build than to look up."""

_KINDS: dict[int, placement.Kind] = {form.ANY: "any", form.CLOUD: "cloud", form.EDGE: "edge"}
_POLICIES: dict[int, placement.Policy] = {
    form.BALANCED: "balanced",
    form.COST: "cost",
    form.LATENCY: "latency",
    form.ENERGY: "energy",
}


class NodeRecord(NamedTuple):
    """A node's immutable state, excluding its tasks. The fields are as in ``Node``."""

    spec: NodeSpec
    registration: int
    state: int
    drained: bool
    until: int
    load: int


class Seat:
    """The tasks that are assigned to one registration.

    Attributes:
        registration: The registration's token.
        void: Whether the registration has ended, so that all its tasks must be reassigned.
        queue: The placed, unclaimed tasks, by ``queue_key``.
        claims: The claimed tasks, by their ``created`` revision.
        committed: The total demand of the claimed tasks.
        place: The node as the placement code sees it, including the load of these tasks. It is
            ``_NOWHERE`` if the seat is void.
        reserved: The part of ``queue`` that no other node may claim. The rest was placed below
            feature level 8, and is also in the pool.
        kinds: The task kinds that the worker declared, as an ordered set, or None for any.
        lacks: The kinds for which a worker that declared none has reported a missing handler.
        slots: The number of tasks that the worker runs concurrently.
        stalled: Whether the worker left a reservation unused, and has not sent a claim since.
    """

    def __init__(self, registration: int, place: placement.Node, void: bool) -> None:
        self.registration = registration
        self.void = void
        self.queue: KeyIndex[tuple[int, int]] = KeyIndex()
        self.claims: KeyIndex[int] = KeyIndex()
        self.committed = 0
        self.place = place
        self.reserved: KeyIndex[tuple[int, int]] = KeyIndex()
        self.reset_worker()

    def reset_worker(self) -> None:
        """Forget what is known about the worker."""
        self.kinds: dict[str, None] | None = None
        self.lacks: tuple[str, ...] = ()
        self.slots = form.COUNT_MAX
        self.stalled = False

    def handles(self, kind: str) -> bool:
        """Return whether the worker has a handler for a task kind, as far as is known."""
        return kind not in self.lacks if self.kinds is None else kind in self.kinds

    def fits(self, demand: int) -> bool:
        """Return whether the node can start a task with this demand now."""
        return self.committed + demand <= self.place.capacity and len(self.claims) < self.slots


class NodeTable:
    """All known nodes and their seats.

    Attributes:
        places: The placement view of each known node, by name. Read-only.
        vacating: The registrations with tasks to reassign: non-empty void seats, and drained seats
            with queued tasks.
        timers: The expiry of each live registration, as (time, name).
    """

    def __init__(self) -> None:
        self._records: dict[str, NodeRecord] = {}
        self._seats: dict[int, Seat] = {}
        self._jobs: dict[tuple[object, ...], placement.Job] = {}  # a cache
        self.places: dict[str, placement.Node] = {}
        self._labelled: dict[tuple[str, str], dict[str, placement.Node]] = {}
        self.vacating: KeyIndex[int] = KeyIndex()
        self.timers: KeyIndex[tuple[int, str]] = KeyIndex()
        self._open = 0  # the number of nodes that accept new tasks

    def __len__(self) -> int:
        return len(self._records)

    @property
    def open_count(self) -> int:
        """The number of nodes that accept new tasks."""
        return self._open

    def record(self, name: str) -> NodeRecord | None:
        """Return a node's record, or None if the node is unknown."""
        return self._records.get(name)

    def seat(self, registration: int) -> Seat:
        """Return the seat of a registration that is live or still holds tasks."""
        return self._seats[registration]

    def open_seats(self) -> list[Seat]:
        """Return the seats that accept new tasks, in an order that may differ between replicas."""
        return [seat for seat in self._seats.values() if not seat.place.closed]

    def records(self) -> list[NodeRecord]:
        """Return all node records, sorted by name."""
        return [self._records[name] for name in sorted(self._records)]

    # --- nodes ------------------------------------------------------------------------------------

    def put(self, record: NodeRecord) -> None:
        """Store a node's record. A new registration or a lapse voids the node's old seat."""
        name = record.spec.name
        before = self._records.get(name)
        if before is not None:
            self._open -= not self.places[name].closed
        self._records[name] = record
        over = before is not None and (
            record.registration != before.registration or record.state == form.LAPSED
        )
        if before is not None and before.state == form.LIVE:
            self.timers.remove((before.until, name))
            if over:
                self._close_seat(before.registration)
        place = self._place_of(record, before)
        if place is not self.places.get(name):
            if before is not None:
                self._unlabel(before.spec)
            self.places[name] = place
            for label in record.spec.labels:
                self._labelled.setdefault(label, {})[name] = place
        self._open += not place.closed
        if record.state == form.LIVE:
            self.timers.add((record.until, name))
            seat = self._seats.get(record.registration)
            if seat is None:
                self._seats[record.registration] = Seat(record.registration, place, False)
            self._note_vacating(self._seats[record.registration])

    def forget(self, name: str) -> None:
        """Remove a lapsed node."""
        self._unlabel(self._records[name].spec)
        del self._records[name], self.places[name]

    def _unlabel(self, spec: NodeSpec) -> None:
        for label in spec.labels:
            names = self._labelled[label]
            del names[spec.name]
            if not names:
                del self._labelled[label]

    def could_run(self, spec: TaskSpec, able: dict[str, placement.Node]) -> bool:
        """Return whether any known node meets a task's constraints.

        In a large fleet, this check dominates the cost of a submission. It therefore first tries
        the nodes in ``able``, which matched earlier tasks. It then tries only the nodes that have
        the task's rarest label, and adds a matching node to ``able``.
        """
        job = self.job(spec)
        if any(not placement.obstacle(job, node) for node in able.values()):
            return True
        nodes = self.places
        for label in spec.labels:
            nodes = min(nodes, self._labelled.get(label, {}), key=len)
        for name, node in nodes.items():
            if not placement.obstacle(job, node):
                able[name] = node
                return True
        return False

    def _place_of(self, record: NodeRecord, before: NodeRecord | None) -> placement.Node:
        """Return the node's placement view, which is reused while the registration lasts."""
        spec = record.spec
        same = before is not None and before.registration == record.registration
        if same and record.state == form.LIVE:
            place = self.places[spec.name]
            place.price, place.speed = spec.price, spec.speed
            place.delay, place.bandwidth = spec.delay, spec.bandwidth
            place.curve = placement.Curve(*spec.energy)
        else:
            place = _view(spec)
        place.reported = record.load
        place.closed = LAPSED if record.state == form.LAPSED else DRAINED if record.drained else ""
        return place

    # --- seats ------------------------------------------------------------------------------------

    def job(self, spec: TaskSpec) -> placement.Job:
        """Return a task's placement requirements. Equal requirements share one object."""
        # The job depends on the deadline and on all fields from ``node_kind`` on.
        key = (spec.deadline, *spec[9:])
        job = self._jobs.get(key)
        if job is None:
            if len(self._jobs) >= _JOBS_MAX:
                self._jobs.clear()
            job = self._jobs[key] = placement.Job(
                size=spec.size,
                demand=spec.demand,
                kind=_KINDS[spec.node_kind],
                labels=dict(spec.labels),
                deadline=spec.deadline,
                data=spec.data_node,
                transfer=spec.data_bytes,
                policy=_POLICIES[spec.policy],
            )
        return job

    def add_task(self, task: Task) -> None:
        """Add a placed or claimed task to the seat of ``task.registration``."""
        seat = self._seats.get(task.registration)
        if seat is None:
            # A seat is missing only during a restore, if its registration had ended before the
            # snapshot was taken.
            seat = self._seats[task.registration] = Seat(task.registration, _NOWHERE, True)
        if task.state == form.CLAIMED:
            seat.claims.add(task.created)
            seat.committed += task.spec.demand
        else:
            seat.queue.add(queue_key(task))
            if task.until:
                seat.reserved.add(queue_key(task))
        if not seat.void:
            seat.place.take(self.job(task.spec))
        if seat.void or seat.place.closed:
            self._note_vacating(seat)

    def remove_task(self, task: Task) -> None:
        """Remove a task from its seat, before the task is moved or changed."""
        seat = self._seats[task.registration]
        if task.state == form.CLAIMED:
            seat.claims.remove(task.created)
            seat.committed -= task.spec.demand
        else:
            seat.queue.remove(queue_key(task))
            if task.until:
                seat.reserved.remove(queue_key(task))
        if not seat.void:
            seat.place.release(self.job(task.spec))
        if seat.void or seat.place.closed:
            self._note_vacating(seat)

    def _close_seat(self, registration: int) -> None:
        seat = self._seats[registration]
        seat.void, seat.place = True, _NOWHERE
        seat.reset_worker()
        self._note_vacating(seat)

    def _note_vacating(self, seat: Seat) -> None:
        """Update ``vacating`` for one seat, and delete the seat if it is void and empty."""
        waiting = len(seat.queue) > 0
        if seat.void:
            must = waiting or len(seat.claims) > 0
        else:
            must = waiting and bool(seat.place.closed)
        is_there = next(self.vacating.scan(seat.registration), None) == seat.registration
        if must and not is_there:
            self.vacating.add(seat.registration)
        elif is_there and not must:
            self.vacating.remove(seat.registration)
        if seat.void and not must:
            del self._seats[seat.registration]

    # --- reading ----------------------------------------------------------------------------------

    def rows(self) -> Iterator[Node]:
        """Yield all known nodes with their task totals, sorted by name."""
        for record in self.records():
            seat = self._seats.get(record.registration)
            if seat is None:
                yield Node(*record, 0, 0, 0, 0)
            else:
                backlog = 0 if seat.void else form.clamp_estimate(seat.place.backlog)
                yield Node(*record, len(seat.queue), len(seat.claims), seat.committed, backlog)


def queue_key(task: Task) -> tuple[int, int]:
    """Return a task's queue sort key: higher priority first, then submission order."""
    return -task.spec.priority, task.created


def _view(spec: NodeSpec) -> placement.Node:
    return placement.Node(
        id=spec.name,
        kind=_KINDS[spec.kind],
        labels=dict(spec.labels),
        capacity=spec.capacity,
        speed=spec.speed,
        price=spec.price,
        curve=placement.Curve(*spec.energy),
        delay=spec.delay,
        bandwidth=spec.bandwidth,
    )


_NOWHERE = placement.Node(id="", kind="cloud", closed=LAPSED)
"""The placement view of an ended registration. Its load is meaningless."""
