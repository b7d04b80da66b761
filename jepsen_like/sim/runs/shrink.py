"""Shrinking of a failing run to a small one with the same violation.

A run is a function of (seed, plan, schedule), and removing a fault or an operation changes no other
random choice. The search removes scheduled faults (delta debugging), disables background faults,
and reduces nodes, clients, keys and operations. A candidate is kept only if it violates the same
rule of the same invariant, because a different rule may indicate a different bug. This is much
faster than shrinking with Hypothesis alone.

See Zeller and Hildebrandt, "Simplifying and Isolating Failure-Inducing Input" (2002).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

from jepsen_like.report.facts import Step
from jepsen_like.sim.invariants import Violation
from jepsen_like.sim.nodes.setup import ReplicaFactory
from jepsen_like.sim.runs.failure_text import explain_violation
from jepsen_like.sim.runs.plan import PROFILES, Plan, generate_profile_plan, without_slow_work
from jepsen_like.sim.runs.replay import Case
from jepsen_like.sim.runs.schedule import Schedule, generate_schedule
from jepsen_like.sim.simulation import Outcome, Simulation
from jepsen_like.sim.world import TraceSink, World
from paxos.core.limits import Limits
from paxos.core.replica import Replica

DEFAULT_RUNS_MAX = 150
"""Default maximum number of simulations per search."""

TIME_LIMIT_FACTOR = 1.3
"""A candidate is abandoned after this multiple of the best case's simulated duration."""

OPERATION_LIMITS = (0, 1, 2, 4, 8, 16)
"""Per-client operation limits to try.

Each limit gives a different run, so a low limit may reproduce a failure that a higher one does not.
"""

FAULT_RATE_FIELDS = {
    "loss": "loss",
    "duplication": "duplication",
    "delay": "spikes",
    "reordering": "overtaking",
    "late replay": "replays",
    "corruption": "corruption",
    "clock rate": "drift",
}
"""The ``Plan`` field that holds the rate of each background fault."""


@dataclass(frozen=True, slots=True)
class ShrinkResult:
    """The result of shrinking.

    Attributes:
        case: The shrunk run, which can be replayed or saved.
        outcome: Its outcome, which violates the same rule as the original.
        steps: Its size: scheduled faults, background faults and operations started.
        runs: Number of simulations that the search used.
        trace: The full trace.
        explanation: The failure report, ending with the violation.
    """

    case: Case
    outcome: Outcome
    steps: int
    runs: int
    trace: Sequence[str]
    explanation: Sequence[Step]


class NothingToShrink(ValueError):
    """The run violates no invariant."""


def shrink(
    case: Case, factory: ReplicaFactory = Replica, runs: int = DEFAULT_RUNS_MAX
) -> ShrinkResult:
    """Return the smallest run found that violates the same rule as ``case``.

    The result is deterministic.

    Args:
        case: The failing run.
        factory: Creates the replicas.
        runs: Maximum number of simulations.

    Raises:
        NothingToShrink: The run violates no invariant.
    """
    search = _Shrinker(case, factory, runs)
    search.run()
    trace: list[str] = []
    outcome = run_case(search.best, factory, trace.append)
    steps = case_size(search.best, outcome)
    return ShrinkResult(
        search.best, outcome, steps, search.runs_used, trace, explain_violation(trace)
    )


def generate_case(seed: int, profile: str = PROFILES[0]) -> Case:
    """Return the unshrunk run that a seed generates."""
    plan = generate_profile_plan(profile, seed)
    return Case(seed, plan, generate_schedule(seed, plan))


def case_size(case: Case, outcome: Outcome) -> int:
    """Return a run's total number of scheduled faults, background faults and operations."""
    return len(case.schedule.spells) + len(background_faults(case.plan)) + outcome.operations


def background_faults(plan: Plan) -> list[str]:
    """Return the background faults that a plan enables."""
    return [fault for fault, rate in FAULT_RATE_FIELDS.items() if getattr(plan, rate)]


class _TimeLimitReached(BaseException):
    """The run reached its time limit. Not an ``Exception``, because a replica would catch that."""


def run_case(
    case: Case, factory: ReplicaFactory, sink: TraceSink | None = None, until_s: float = math.inf
) -> Outcome:
    """Run a case to its end, to the first violation, or to ``until_s``."""

    def stop() -> None:
        raise _TimeLimitReached

    try:
        simulation = Simulation(World(case.seed, case.plan, sink), factory, case.schedule)
    except Violation as violation:  # non-intersecting quorums are detected before the run
        return Outcome(case.seed, violation.number, violation.text, rule=violation.rule)
    if until_s < math.inf:
        simulation.world.at(until_s, stop)
    try:
        simulation.run()
    except _TimeLimitReached:
        pass
    except Violation as violation:
        simulation.world.trace(f"VIOLATION {violation}")
        return simulation.outcome(violation)
    return simulation.outcome(None)


class _Shrinker:
    """The search state: the smallest failing case so far and the remaining budget."""

    def __init__(self, case: Case, factory: ReplicaFactory, runs: int) -> None:
        self.best = case
        self.runs_used = 1
        self._factory = factory
        self._runs_max = runs
        self._rejected: list[Case] = []  # variants of ``best``, which the next pass offers again
        self._outcome = run_case(case, factory)
        if self._outcome.number is None:
            raise NothingToShrink(f"seed {case.seed} violates nothing")
        self._drop_late_faults()
        # A simpler case can run longer before it fails, so ``best`` may grow on its way.
        self._smallest = self.best, self._outcome

    def run(self) -> None:
        """Shrink the case until no step makes progress or the budget is exhausted."""
        before = -1
        while self.runs_used < self._runs_max and before != self._size():
            before = self._size()
            self._limit_operations()
            self._drop_faults()
            self._disable_background_faults()
            self._simplify_cluster()
            if self._size() == before:  # last, because it needs a run or more for each operation
                self._drop_operations()
        self.best, self._outcome = self._smallest

    def _size(self) -> int:
        return case_size(self.best, self._outcome)

    def _try_candidate(self, plan: Plan | None = None, schedule: Schedule | None = None) -> bool:
        """Try a variant of the best case, and keep it if it violates the same rule."""
        best = self.best
        candidate = Case(best.seed, plan or best.plan, schedule or best.schedule)
        if candidate == best or candidate in self._rejected or self.runs_used >= self._runs_max:
            return False
        self.runs_used += 1
        until_s = (
            TIME_LIMIT_FACTOR * self._outcome.seconds + candidate.plan.timing.election_timeout_s
        )
        outcome = run_case(candidate, self._factory, until_s=until_s)
        if (outcome.number, outcome.rule) != (self._outcome.number, self._outcome.rule):
            self._rejected.append(candidate)
            return False
        self._rejected.clear()
        self.best, self._outcome = candidate, outcome
        self._drop_late_faults()
        if self._size() <= case_size(*self._smallest):
            self._smallest = self.best, self._outcome
        return True

    def _drop_late_faults(self) -> None:
        """Remove the faults scheduled after the violation, which cannot affect it."""
        schedule = self.best.schedule
        intervals = tuple(each for each in schedule.spells if each.at_s <= self._outcome.seconds)
        self.best = replace(self.best, schedule=replace(schedule, spells=intervals))

    # --- shrinking steps ---

    def _drop_faults(self) -> None:
        def try_subset(intervals: Sequence[object]) -> bool:
            kept = tuple(each for each in self.best.schedule.spells if each in intervals)
            return self._try_candidate(schedule=replace(self.best.schedule, spells=kept))

        minimize(lambda: self.best.schedule.spells, try_subset)

    def _disable_background_faults(self) -> None:
        faults = background_faults(self.best.plan)
        if len(faults) > 1 and self._try_candidate(_without_faults(self.best.plan, faults)):
            return
        for fault in faults:
            self._try_candidate(_without_faults(self.best.plan, [fault]))

    def _simplify_cluster(self) -> None:
        for change in _simplifications(self.best.plan):
            self._try_candidate(change(self.best.plan))

    def _limit_operations(self) -> None:
        """Limit the operations per client, trying the lowest limit first since it runs fastest."""
        limit = self.best.schedule.operations_max or self._outcome.operations
        for bound in (*OPERATION_LIMITS, limit - 1):
            if bound < limit and self._try_candidate(
                schedule=replace(self.best.schedule, operations_max=bound)
            ):
                return

    def _drop_operations(self) -> None:
        limit = self.best.schedule.operations_max
        if limit is None:
            return
        clients = range(1, self.best.plan.all_clients + 1)
        candidates = [(client, number) for client in clients for number in range(1, limit + 1)]

        def remaining() -> list[tuple[int, int]]:
            return [each for each in candidates if each not in self.best.schedule.skip]

        def try_subset(operations: Sequence[object]) -> bool:
            skip = frozenset(each for each in candidates if each not in operations)
            return self._try_candidate(schedule=replace(self.best.schedule, skip=skip))

        minimize(remaining, try_subset)


def minimize[T](
    remaining: Callable[[], Sequence[T]], try_subset: Callable[[Sequence[T]], bool]
) -> None:
    """Remove as many items as possible: try all at once, then ever smaller chunks.

    ``remaining`` returns the current items. ``try_subset`` is called with the items that would
    remain, and returns whether it accepted the removal.
    """
    if not remaining() or try_subset(()):
        return
    size = len(remaining())
    while size > 1:
        size = (size + 1) // 2
        start = 0
        while start < len(remaining()):
            items = remaining()
            if not try_subset([*items[:start], *items[start + size :]]):
                start += size


def _without_faults(plan: Plan, faults: Sequence[str]) -> Plan:
    remaining = tuple(fault for fault in plan.faults if fault not in faults)
    zero_rates: dict[str, Any] = {FAULT_RATE_FIELDS[fault]: 0.0 for fault in faults}
    return replace(plan, faults=remaining, **zero_rates)


def _simplifications(plan: Plan) -> Iterator[Callable[[Plan], Plan]]:
    """Yield simplifications of a plan, the most significant first."""
    yield lambda p: replace(
        p, edge_config=False, watchers=0, codec=False, impatient=0.0, permanent=False
    )
    # Fewer than three nodes would have no healthy quorum beside a lasting fault.
    for nodes in (3,) if plan.lasting_fault else (1, 2, 3):
        if nodes < plan.nodes:
            majority = nodes // 2 + 1
            yield lambda p, node_count=nodes, quorum_size=majority: (  # type: ignore[misc]
                replace(p, nodes=node_count, phase1=quorum_size, phase2=quorum_size)
                if node_count < p.nodes
                else p
            )
    for clients in range(1, plan.clients):
        yield lambda p, client_count=clients: replace(  # type: ignore[misc]
            p, clients=min(client_count, p.clients), watchers=min(client_count, p.watchers)
        )
    yield lambda p: replace(p, reader=False)
    yield lambda p: replace(p, faults=tuple(f for f in p.faults if f != "split change"))  # readers
    for read_replicas in range(plan.read_replicas):
        yield lambda p, count=read_replicas: replace(  # type: ignore[misc]
            p, read_replicas=min(count, p.read_replicas)
        )
    yield lambda p: replace(p, link_spread_s=0.0)
    yield without_slow_work
    yield lambda p: replace(p, confirmation="off")
    yield lambda p: replace(p, subscribers=0)
    yield lambda p: replace(p, kv=False)
    yield lambda p: replace(p, keys=1)
    yield lambda p: replace(p, burst=1)
    yield lambda p: replace(p, outstanding=1)
    yield lambda p: replace(p, limits=Limits())
    yield lambda p: replace(p, watchers=0)
    yield lambda p: replace(p, edge_config=False)
    yield lambda p: replace(p, codec=False)
    yield lambda p: replace(p, real_log=False)
    yield lambda p: replace(p, churn=())
    yield lambda p: replace(p, permanent=False, beyond=False)
