"""Coverage requirements for a live run. A run that misses one gets the verdict "unknown".

An empty history passes every checker, so a run must show that it tested something. It needs enough
completed operations, reads that observed writes, and faults that took effect while operations were
in flight. Nearly all operations in the fault-free ("calm") phases must complete, and every key must
be read at the end.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from jepsen_like.history import NEMESIS, Entry
from jepsen_like.workload.base import REJECTED_PREFIX, Workload

COMPLETION_RATIO_MIN = 0.9
"""More than this fraction of the operations in calm phases must complete."""


@dataclass(frozen=True, slots=True)
class CoverageRequirements:
    """Minimum operation counts.

    Attributes:
        completed_ops_min: Minimum number of completed operations, however short the run.
        ops_per_second_min: Minimum average rate of completed operations.
        observed_writes_min: Minimum number of operations that observed a write.
    """

    completed_ops_min: int = 100
    ops_per_second_min: float = 5.0
    observed_writes_min: int = 20


CORRUPTIONS_MIN = 20
"""The minimum number of corruptions in a run of a minute or more.

Shorter runs need proportionally fewer.
"""

CORRUPTIONS_PER_SECOND_MIN = 1 / 3
DECIDED_FRACTION_MIN = 0.5
"""Minimum fraction of corruptions that must lie inside decided records."""

MEMBERSHIP_CHANGE_KINDS = ("add", "remove", "replace", "replace-wiped", "of the leader")
FULL_CHURN_DURATION_S = 45.0
"""The run duration from which each of ``MEMBERSHIP_CHANGE_KINDS`` is required."""

DEFAULT_REQUIREMENTS = CoverageRequirements()
SECONDARY_LOAD_REQUIREMENTS = CoverageRequirements(
    completed_ops_min=20, ops_per_second_min=0.2, observed_writes_min=5
)
"""The requirements for the secondary load (``Workload.beside``), which runs at a lower rate."""


@dataclass(frozen=True, slots=True)
class OperationCounts:
    """Operation counts of a history.

    Attributes:
        operations: Operations started.
        ok: Operations that took effect.
        fail: Operations that certainly did not take effect.
        info: Operations with an unknown outcome, including those that never ended.
        completed: Operations that the state machine accepted or rejected.
        observed_writes: Operations that observed another operation's write.
    """

    operations: int = 0
    ok: int = 0
    fail: int = 0
    info: int = 0
    completed: int = 0
    observed_writes: int = 0


@dataclass(frozen=True, slots=True)
class Coverage:
    """The coverage data of a run.

    Attributes:
        seconds: The duration of the load.
        total: Counts for the whole history.
        fault_free_counts: Counts for operations started in calm phases, or None if there were no
            such phases.
        keys: Number of keys used.
        keys_read: Number of keys read at the end.
        effects: Number of effects per requested fault type.
        in_flight: Number of those effects that occurred with operations in flight.
        details: Additional counters, by fault type and name.
    """

    seconds: float
    total: OperationCounts
    fault_free_counts: OperationCounts | None
    keys: int
    keys_read: int
    effects: Mapping[str, int] = field(default_factory=dict)
    in_flight: Mapping[str, int] = field(default_factory=dict)
    details: Mapping[str, Mapping[str, int]] = field(default_factory=dict)


def coverage_gaps(
    coverage: Coverage, requirements: CoverageRequirements = DEFAULT_REQUIREMENTS
) -> list[str]:
    """Return one sentence for each coverage requirement that the run missed."""
    missing = []
    required = max(
        requirements.completed_ops_min, round(coverage.seconds * requirements.ops_per_second_min)
    )
    if coverage.total.completed < required:
        missing.append(f"only {coverage.total.completed} operations completed; {required} required")
    if coverage.total.observed_writes < requirements.observed_writes_min:
        text = f"only {coverage.total.observed_writes} operations observed a write"
        missing.append(f"{text}; {requirements.observed_writes_min} required")
    missing += _fault_free_coverage_gaps(coverage.fault_free_counts)
    for kind, effects in coverage.effects.items():
        if not effects:
            missing.append(f"the fault {kind} had no effect")
        elif not coverage.in_flight.get(kind, 0):
            missing.append(f"the fault {kind} had no effect while operations were in flight")
    if "damage" in coverage.effects:
        missing += _corruption_coverage_gaps(coverage.details.get("damage", {}), coverage.seconds)
    if "churn" in coverage.effects and coverage.seconds >= FULL_CHURN_DURATION_S:
        counters = coverage.details.get("churn", {})
        missing += [
            f"no membership change of type {name!r}"
            for name in MEMBERSHIP_CHANGE_KINDS
            if not counters.get(name)
        ]
    if not coverage.keys or coverage.keys_read < coverage.keys:
        missing.append(f"{coverage.keys_read} of {coverage.keys} keys were read at the end")
    return missing


def _corruption_coverage_gaps(counters: Mapping[str, int], seconds: float) -> list[str]:
    missing = []
    corruptions, decided = counters.get("damages", 0), counters.get("inside decided records", 0)
    required = max(1, round(min(CORRUPTIONS_MIN, seconds * CORRUPTIONS_PER_SECOND_MIN)))
    if corruptions < required:
        missing.append(f"only {corruptions} corruptions were injected; {required} required")
    if decided < DECIDED_FRACTION_MIN * corruptions:
        missing.append(f"only {decided} of {corruptions} corruptions were inside decided records")
    repaired_count = counters.get("mended", 0) + counters.get("lost with a node", 0)
    if repaired_count < corruptions:
        missing.append(
            f"only {repaired_count} of {corruptions} corruptions were repaired or on a"
            " replaced node"
        )
    return missing


def _fault_free_coverage_gaps(fault_free_counts: OperationCounts | None) -> list[str]:
    if fault_free_counts is None or not fault_free_counts.operations:
        return ["no operation began in a calm phase"]
    if fault_free_counts.completed <= COMPLETION_RATIO_MIN * fault_free_counts.operations:
        done = (
            f"only {fault_free_counts.completed} of {fault_free_counts.operations} operations in"
            " calm phases completed"
        )
        return [f"{done}; more than {COMPLETION_RATIO_MIN:.0%} required"]
    return []


# --- counting ------------------------------------------------------------------------------------


def count_operations(history: Sequence[Entry], workload: Workload) -> OperationCounts:
    """Count a whole history."""
    return _count_outcomes(pair_entries(history), workload)


def count_in_intervals(
    history: Sequence[Entry], workload: Workload, spans: Iterable[tuple[float, float]]
) -> OperationCounts:
    """Count the operations started within ``spans``, given in seconds since the run began.

    Idle operations are left out, because they say nothing about the cluster's availability.
    """
    limits = [(int(start * 1e9), int(stop * 1e9)) for start, stop in spans]
    chosen = [
        (invocation, end)
        for invocation, end in pair_entries(history)
        if any(start <= invocation.time < stop for start, stop in limits)
        and not (end and workload.was_idle and workload.was_idle(end, history))
    ]
    return _count_outcomes(chosen, workload)


def pair_entries(history: Sequence[Entry]) -> list[tuple[Entry, Entry | None]]:
    """Pair each invocation with its completion (or None), in invocation order."""
    pending: dict[int | str, int] = {}
    found: list[tuple[Entry, Entry | None]] = []
    for entry in history:
        if entry.process == NEMESIS:
            continue
        if entry.type == "invoke":
            pending[entry.process] = len(found)
            found.append((entry, None))
        else:
            position = pending.pop(entry.process)
            found[position] = (found[position][0], entry)
    return found


def has_response(entry: Entry | None) -> bool:
    """Return whether the state machine accepted or rejected the operation."""
    if entry is None:
        return False
    if entry.type == "fail":
        return entry.error is None or entry.error.startswith(REJECTED_PREFIX)
    return entry.type == "ok"


def keys_with_final_read(
    history: Sequence[Entry], workload: Workload, since_s: float
) -> set[str | None]:
    """Return the keys with a conclusive final operation started after ``since_s``."""
    since, (final_op_name, _) = int(since_s * 1e9), workload.final
    return {
        invocation.key
        for invocation, end in pair_entries(history)
        if invocation.time >= since
        and invocation.f == final_op_name
        and end is not None
        and workload.settled(end)
    }


def _count_outcomes(
    operations: Sequence[tuple[Entry, Entry | None]], workload: Workload
) -> OperationCounts:
    completions = [end for _, end in operations]
    kinds = ["info" if end is None else end.type for end in completions]
    return OperationCounts(
        operations=len(operations),
        ok=kinds.count("ok"),
        fail=kinds.count("fail"),
        info=kinds.count("info"),
        completed=sum(has_response(end) for end in completions),
        observed_writes=sum(
            end is not None and end.type == "ok" and workload.observed(end.f, end.value)
            for end in completions
        ),
    )
