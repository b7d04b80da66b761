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

FAULT_FREE_SHARE_MIN = 0.9
"""More than this fraction of the operations in calm phases must complete."""


@dataclass(frozen=True, slots=True)
class Requirements:
    """Minimum operation counts.

    Attributes:
        done_min: Minimum number of completed operations, however short the run.
        done_per_second_min: Minimum average rate of completed operations.
        observed_min: Minimum number of operations that observed a write.
    """

    done_min: int = 100
    done_per_second_min: float = 5.0
    observed_min: int = 20


CORRUPTIONS_MIN = 20
"""The minimum number of corruptions in a run of a minute or more.

Shorter runs need proportionally fewer.
"""

CORRUPTIONS_PER_SECOND = 1 / 3
DECIDED_SHARE_MIN = 0.5
"""Minimum fraction of corruptions that must lie inside decided records."""

CHURN = ("add", "remove", "replace", "replace-wiped", "of the leader")
CHURN_ALL_S = 45.0
"""The run duration from which every type of membership change in ``CHURN`` is required."""

DEFAULT_REQUIREMENTS = Requirements()
SECONDARY_REQUIREMENTS = Requirements(done_min=20, done_per_second_min=0.2, observed_min=5)
"""The requirements for the secondary load (``Workload.beside``), which runs at a lower rate."""


@dataclass(frozen=True, slots=True)
class Counts:
    """Operation counts of a history.

    Attributes:
        operations: Operations started.
        ok: Operations that took effect.
        fail: Operations that certainly did not take effect.
        info: Operations with an unknown outcome, including those that never ended.
        completed: Operations that the state machine accepted or rejected.
        observed: Operations that observed another operation's write.
    """

    operations: int = 0
    ok: int = 0
    fail: int = 0
    info: int = 0
    completed: int = 0
    observed: int = 0


@dataclass(frozen=True, slots=True)
class Coverage:
    """The coverage data of a run.

    Attributes:
        seconds: The duration of the load.
        total: Counts for the whole history.
        fault_free: Counts for operations started in calm phases, or None if there were no such
            phases.
        keys: Number of keys used.
        keys_read: Number of keys read at the end.
        effects: Number of effects per requested fault type.
        in_flight: Number of those effects that occurred with operations in flight.
        details: Additional counters, by fault type and name.
    """

    seconds: float
    total: Counts
    fault_free: Counts | None
    keys: int
    keys_read: int
    effects: Mapping[str, int] = field(default_factory=dict)
    in_flight: Mapping[str, int] = field(default_factory=dict)
    details: Mapping[str, Mapping[str, int]] = field(default_factory=dict)


def coverage_gaps(
    coverage: Coverage, requirements: Requirements = DEFAULT_REQUIREMENTS
) -> list[str]:
    """Return one sentence for each coverage requirement that the run missed."""
    missing = []
    required = max(
        requirements.done_min, round(coverage.seconds * requirements.done_per_second_min)
    )
    if coverage.total.completed < required:
        missing.append(f"only {coverage.total.completed} operations completed; {required} required")
    if coverage.total.observed < requirements.observed_min:
        text = f"only {coverage.total.observed} operations observed a write"
        missing.append(f"{text}; {requirements.observed_min} required")
    missing += _fault_free_gaps(coverage.fault_free)
    for kind, effects in coverage.effects.items():
        if not effects:
            missing.append(f"the fault {kind} had no effect")
        elif not coverage.in_flight.get(kind, 0):
            missing.append(f"the fault {kind} had no effect while operations were in flight")
    if "damage" in coverage.effects:
        missing += _corruption_gaps(coverage.details.get("damage", {}), coverage.seconds)
    if "churn" in coverage.effects and coverage.seconds >= CHURN_ALL_S:
        counters = coverage.details.get("churn", {})
        missing += [
            f"no membership change of type {name!r}" for name in CHURN if not counters.get(name)
        ]
    if not coverage.keys or coverage.keys_read < coverage.keys:
        missing.append(f"{coverage.keys_read} of {coverage.keys} keys were read at the end")
    return missing


def _corruption_gaps(counters: Mapping[str, int], seconds: float) -> list[str]:
    missing = []
    corruptions, decided = counters.get("damages", 0), counters.get("inside decided records", 0)
    required = max(1, round(min(CORRUPTIONS_MIN, seconds * CORRUPTIONS_PER_SECOND)))
    if corruptions < required:
        missing.append(f"only {corruptions} corruptions were injected; {required} required")
    if decided < DECIDED_SHARE_MIN * corruptions:
        missing.append(f"only {decided} of {corruptions} corruptions were inside decided records")
    repaired = counters.get("mended", 0) + counters.get("lost with a node", 0)
    if repaired < corruptions:
        missing.append(
            f"only {repaired} of {corruptions} corruptions were repaired or on a replaced node"
        )
    return missing


def _fault_free_gaps(fault_free: Counts | None) -> list[str]:
    if fault_free is None or not fault_free.operations:
        return ["no operation began in a calm phase"]
    if fault_free.completed <= FAULT_FREE_SHARE_MIN * fault_free.operations:
        done = (
            f"only {fault_free.completed} of {fault_free.operations} operations in"
            " calm phases completed"
        )
        return [f"{done}; more than {FAULT_FREE_SHARE_MIN:.0%} required"]
    return []


# --- counting ------------------------------------------------------------------------------------


def count(history: Sequence[Entry], workload: Workload) -> Counts:
    """Count a whole history."""
    return _count(pairs(history), workload)


def count_between(
    history: Sequence[Entry], workload: Workload, spans: Iterable[tuple[float, float]]
) -> Counts:
    """Count the operations started within ``spans``, given in seconds since the run began."""
    limits = [(int(start * 1e9), int(stop * 1e9)) for start, stop in spans]
    chosen = [
        (invoke, end)
        for invoke, end in pairs(history)
        if any(start <= invoke.time < stop for start, stop in limits)
    ]
    return _count(chosen, workload)


def pairs(history: Sequence[Entry]) -> list[tuple[Entry, Entry | None]]:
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
    since, (final, _) = int(since_s * 1e9), workload.final
    return {
        invoke.key
        for invoke, end in pairs(history)
        if invoke.time >= since and invoke.f == final and end is not None and workload.settled(end)
    }


def _count(operations: Sequence[tuple[Entry, Entry | None]], workload: Workload) -> Counts:
    ends = [end for _, end in operations]
    kinds = ["info" if end is None else end.type for end in ends]
    return Counts(
        operations=len(operations),
        ok=kinds.count("ok"),
        fail=kinds.count("fail"),
        info=kinds.count("info"),
        completed=sum(has_response(end) for end in ends),
        observed=sum(
            end is not None and end.type == "ok" and workload.observed(end.f, end.value)
            for end in ends
        ),
    )
