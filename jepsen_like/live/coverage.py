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
from jepsen_like.workload.base import ANSWERED, Workload

CALM_SHARE_MIN = 0.9
"""More than this fraction of the operations in calm phases must complete."""


@dataclass(frozen=True, slots=True)
class Demands:
    """Minimum operation counts.

    Attributes:
        done_min: Minimum number of completed operations, however short the run.
        done_per_second_min: Minimum average rate of completed operations.
        observed_min: Minimum number of operations that observed a write.
    """

    done_min: int = 100
    done_per_second_min: float = 5.0
    observed_min: int = 20


DAMAGES = 20
"""The minimum number of corruptions in a run of a minute or more.

Shorter runs need proportionally fewer.
"""

DAMAGES_PER_SECOND = 1 / 3
DECIDED_SHARE_MIN = 0.5
"""Minimum fraction of corruptions that must lie inside decided records."""

CHURN = ("add", "remove", "replace", "replace-wiped", "of the leader")
CHURN_ALL_S = 45.0
"""The run duration from which every type of membership change in ``CHURN`` is required."""

USUAL = Demands()
BESIDE = Demands(done_min=20, done_per_second_min=0.2, observed_min=5)
"""The requirements for the secondary load (``Workload.beside``), which runs at a lower rate."""


@dataclass(frozen=True, slots=True)
class Counts:
    """Operation counts of a history.

    Attributes:
        operations: Operations started.
        ok: Operations that took effect.
        fail: Operations that certainly did not take effect.
        info: Operations with an unknown outcome, including those that never ended.
        answered: Operations that the state machine accepted or rejected.
        observed: Operations that observed another operation's write.
    """

    operations: int = 0
    ok: int = 0
    fail: int = 0
    info: int = 0
    answered: int = 0
    observed: int = 0


@dataclass(frozen=True, slots=True)
class Evidence:
    """The coverage data of a run.

    Attributes:
        seconds: The duration of the load.
        whole: Counts for the whole history.
        calm: Counts for operations started in calm phases, or None if there were no such phases.
        keys: Number of keys used.
        keys_settled: Number of keys read at the end.
        effects: Number of effects per requested fault type.
        in_flight: Number of those effects that occurred with operations in flight.
        details: Additional counters, by fault type and name.
    """

    seconds: float
    whole: Counts
    calm: Counts | None
    keys: int
    keys_settled: int
    effects: Mapping[str, int] = field(default_factory=dict)
    in_flight: Mapping[str, int] = field(default_factory=dict)
    details: Mapping[str, Mapping[str, int]] = field(default_factory=dict)


def shortfalls(evidence: Evidence, demands: Demands = USUAL) -> list[str]:
    """Return one sentence for each coverage requirement that the run missed."""
    missing = []
    wanted = max(demands.done_min, round(evidence.seconds * demands.done_per_second_min))
    if evidence.whole.answered < wanted:
        missing.append(f"only {evidence.whole.answered} operations completed; {wanted} required")
    if evidence.whole.observed < demands.observed_min:
        saw = f"only {evidence.whole.observed} operations observed a write"
        missing.append(f"{saw}; {demands.observed_min} required")
    missing += _calm_shortfalls(evidence.calm)
    for kind, effects in evidence.effects.items():
        if not effects:
            missing.append(f"the fault {kind} had no effect")
        elif not evidence.in_flight.get(kind, 0):
            missing.append(f"the fault {kind} had no effect while operations were in flight")
    if "damage" in evidence.effects:
        missing += _damage_shortfalls(evidence.details.get("damage", {}), evidence.seconds)
    if "churn" in evidence.effects and evidence.seconds >= CHURN_ALL_S:
        told = evidence.details.get("churn", {})
        missing += [
            f"no membership change of type {name!r}" for name in CHURN if not told.get(name)
        ]
    if not evidence.keys or evidence.keys_settled < evidence.keys:
        missing.append(f"{evidence.keys_settled} of {evidence.keys} keys were read at the end")
    return missing


def _damage_shortfalls(told: Mapping[str, int], seconds: float) -> list[str]:
    missing = []
    damages, decided = told.get("damages", 0), told.get("inside decided records", 0)
    wanted = max(1, round(min(DAMAGES, seconds * DAMAGES_PER_SECOND)))
    if damages < wanted:
        missing.append(f"only {damages} corruptions were injected; {wanted} required")
    if decided < DECIDED_SHARE_MIN * damages:
        missing.append(f"only {decided} of {damages} corruptions were inside decided records")
    cured = told.get("mended", 0) + told.get("lost with a node", 0)
    if cured < damages:
        missing.append(f"only {cured} of {damages} corruptions were repaired or on a replaced node")
    return missing


def _calm_shortfalls(calm: Counts | None) -> list[str]:
    if calm is None or not calm.operations:
        return ["no operation began in a calm phase"]
    if calm.answered <= CALM_SHARE_MIN * calm.operations:
        done = f"only {calm.answered} of {calm.operations} operations in calm phases completed"
        return [f"{done}; more than {CALM_SHARE_MIN:.0%} required"]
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
    begun: dict[int | str, int] = {}
    found: list[tuple[Entry, Entry | None]] = []
    for entry in history:
        if entry.process == NEMESIS:
            continue
        if entry.type == "invoke":
            begun[entry.process] = len(found)
            found.append((entry, None))
        else:
            position = begun.pop(entry.process)
            found[position] = (found[position][0], entry)
    return found


def was_answered(entry: Entry | None) -> bool:
    """Return whether the state machine accepted or rejected the operation."""
    if entry is None:
        return False
    if entry.type == "fail":
        return entry.error is None or entry.error.startswith(ANSWERED)
    return entry.type == "ok"


def settled_keys(history: Sequence[Entry], workload: Workload, since_s: float) -> set[str | None]:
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
        answered=sum(was_answered(end) for end in ends),
        observed=sum(
            end is not None and end.type == "ok" and workload.observed(end.f, end.value)
            for end in ends
        ),
    )
