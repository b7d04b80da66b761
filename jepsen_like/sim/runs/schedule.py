"""The schedule of a run: which faults start when, and which operations run.

A run is a function of (seed, plan, schedule). Each fault (``FaultInterval``) and each operation has
a separate random stream, so removing one changes no other random choice. This makes schedules
shrinkable.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from jepsen_like.sim.rng import stream
from jepsen_like.sim.runs.plan import (
    DOUBLE_WEIGHT_FAULTS,
    INTERVAL_FAULTS,
    PERIODIC_FAULTS,
    ROLLBACK_FAULTS,
    Plan,
)

FIRST_PERIODIC_NUMBER = 801
"""Fault number of the first of the ``PERIODIC_FAULTS``."""

FIRST_ROLLBACK_NUMBER = 901
"""Fault number of the first data directory rollback.

It is fixed, so that adding or removing other faults does not renumber the rollbacks.
"""

ROLLBACKS_MAX = 4
"""Maximum number of data directory rollbacks in one run."""

FIRST_TASK_NUMBER = 1001
"""Fault number of the first administrative task.

It is fixed, so that adding or removing other faults does not renumber the tasks.
"""


@dataclass(frozen=True, slots=True)
class FaultInterval:
    """A scheduled fault, which ends after its duration or when the cluster is healed.

    Attributes:
        number: Its ID within the run, starting at 1.
        at_s: The start time.
        kind: One of ``plan.INTERVAL_FAULTS`` or ``plan.CHURN``.
        length_s: The maximum duration. Some kinds choose their own.
        seed: Determines the target and all other random choices.
        nodes: Explicit targets, which ``incident`` sets to reproduce a real fault.
    """

    number: int
    at_s: float
    kind: str
    length_s: float
    seed: int
    nodes: tuple[int, ...] = ()

    def __str__(self) -> str:
        return f"spell {self.number}, {self.kind}, for {self.length_s:.3f} s"


@dataclass(frozen=True, slots=True)
class Schedule:
    """The faults and operations of a run.

    Attributes:
        spells: The faults, by start time.
        skip: Operations to skip, as (client, number). Their think time still elapses.
        operations_max: The highest operation number that a client runs, or None for no limit.
    """

    spells: tuple[FaultInterval, ...]
    skip: frozenset[tuple[int, int]] = frozenset()
    operations_max: int | None = None

    def includes_operation(self, client: int, number: int) -> bool:
        """Return whether a client runs operation ``number``, counted from 1."""
        if self.operations_max is not None and number > self.operations_max:
            return False
        return (client, number) not in self.skip


@dataclass(slots=True)
class FaultRecord:
    """The record of an injected fault.

    Attributes:
        interval: The scheduled fault.
        target: A short description of the target, or "" if there was none.
        start_s: The start time.
        stop_s: The end time, or None while the fault is active.
        effects: Number of times that the fault had an effect.
    """

    interval: FaultInterval
    start_s: float
    target: str = ""
    stop_s: float | None = None
    effects: int = 0


def generate_schedule(seed: int, plan: Plan) -> Schedule:
    """Generate a schedule of possibly overlapping faults for the whole fault phase."""
    rng = stream(seed, "spells")
    faults = [name for name in plan.faults if name not in (*ROLLBACK_FAULTS, *PERIODIC_FAULTS)]
    kinds: Sequence[str] = [
        name for name in (*INTERVAL_FAULTS, *DOUBLE_WEIGHT_FAULTS) if name in faults
    ]
    intervals: list[FaultInterval] = []
    at = 0.0
    while kinds:
        at += rng.expovariate(1 / plan.calm_s)
        if at >= plan.faults_s[1]:
            break
        kind = rng.choice(kinds)
        length = plan.spell_s * (0.2 + rng.random() * 1.6)
        intervals.append(FaultInterval(len(intervals) + 1, at, kind, length, rng.getrandbits(48)))
    extra = [*_generate_rollbacks(seed, plan), *_generate_tasks(seed, plan)]
    extra += _generate_periodic_faults(seed, plan)
    return Schedule(tuple(sorted([*intervals, *extra], key=_start_time)))


def _generate_periodic_faults(seed: int, plan: Plan) -> list[FaultInterval]:
    """Generate faults that begin soon after the first election, and rarely overlap each other."""
    rng, timeout = stream(seed, "periodic faults"), plan.timing.election_timeout_s
    kinds = [name for name in PERIODIC_FAULTS if name in plan.faults]
    intervals: list[FaultInterval] = []
    at = timeout * rng.uniform(0.5, 1.5)
    while kinds and at < plan.faults_s[1]:
        number, length = FIRST_PERIODIC_NUMBER + len(intervals), timeout * rng.uniform(1.5, 3.5)
        intervals.append(FaultInterval(number, at, rng.choice(kinds), length, rng.getrandbits(48)))
        at += length + timeout * rng.uniform(0.5, 1.5)
    return intervals


def _generate_rollbacks(seed: int, plan: Plan) -> list[FaultInterval]:
    """Generate the times at which data directories are copied, to be restored later."""
    rng = stream(seed, "copies")
    count = rng.randint(1, ROLLBACKS_MAX) if set(ROLLBACK_FAULTS) & set(plan.faults) else 0
    times = sorted(rng.random() * plan.faults_s[0] for _ in range(count))
    return [
        FaultInterval(
            FIRST_ROLLBACK_NUMBER + index, at, ROLLBACK_FAULTS[0], 0.0, rng.getrandbits(48)
        )
        for index, at in enumerate(times)
    ]


def _generate_tasks(seed: int, plan: Plan) -> list[FaultInterval]:
    """Generate administrative tasks, sometimes several at the same time."""
    rng = stream(seed, "churn")
    tasks: list[FaultInterval] = []
    at = 0.0
    while plan.churn:
        at += rng.expovariate(1 / plan.churn_s)
        if at >= plan.faults_s[1]:
            break
        for _ in range(rng.choice((1, 1, 1, 3))):
            kind = rng.choice(plan.churn)
            number = FIRST_TASK_NUMBER + len(tasks)
            tasks.append(FaultInterval(number, at, kind, 0.0, rng.getrandbits(48)))
    return tasks


def _start_time(interval: FaultInterval) -> float:
    return interval.at_s
