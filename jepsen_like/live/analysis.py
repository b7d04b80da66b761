"""The verdict of a live run, computed from its saved histories and counters.

The verdict is "no" if a checker rejects a history or the cluster behaved incorrectly in another
way. It is "unknown" if the run had insufficient coverage, ended early, or exhausted a checker's
budget. Otherwise it is "yes". Histories are read back from disk, so the verdict applies to the
saved files.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from jepsen_like.checkers.fencing import check_fencing
from jepsen_like.checkers.leases import check_elections, check_leases
from jepsen_like.checkers.linearizability import Budget, check
from jepsen_like.checkers.staleness import check_outboxes, check_staleness
from jepsen_like.checkers.tasks import check_each_task, check_queue
from jepsen_like.checkers.transactions import check_transactions
from jepsen_like.checkers.watches import CheckResult
from jepsen_like.history import Entry, read_history
from jepsen_like.live.coverage import (
    SECONDARY_LOAD_REQUIREMENTS,
    Coverage,
    OperationCounts,
    count_in_intervals,
    count_operations,
    coverage_gaps,
    keys_with_final_read,
)
from jepsen_like.live.run import (
    FINAL_READS_PHASE,
    POST_FAULT_PHASE,
    PRE_FAULT_PHASE,
    LoadRunner,
    Run,
)
from jepsen_like.verdict import Verdict, worst_verdict

Checker = Callable[[Sequence[Entry], Budget], CheckResult]

CHECK_TIMEOUT_S = 120.0
"""The checker's time budget. ``Plan.key_operations`` keeps typical checks far below it."""


@dataclass(frozen=True, slots=True)
class CheckerReport:
    """One checker's result for one history.

    Attributes:
        history: The history's file name.
        model: The model that was checked.
        verdict: "yes", "no" or "unknown".
        reason: The explanation of the verdict.
        seconds: The duration of the check.
        position: The index of the first invalid entry, if any.
        key: The key of that entry.
    """

    history: str
    model: str
    verdict: Verdict
    reason: str
    seconds: float = 0.0
    position: int | None = None
    key: str | None = None

    def __bool__(self) -> bool:
        """Return whether the verdict is ``yes``."""
        return self.verdict == "yes"


@dataclass(frozen=True, slots=True)
class Analysis:
    """The analysis of a live run.

    Attributes:
        verdict: "yes", "no" or "unknown".
        reason: A one-sentence explanation.
        warnings: The coverage requirements that the run missed.
        checks: Each checker's result.
        history: The main history.
        counts: Statistics of the main history.
        fault_free_counts: Statistics of the fault-free phases, or None if there were none.
        keys: The number of keys used, and the number read at the end.
    """

    verdict: Verdict
    reason: str
    warnings: tuple[str, ...]
    checks: tuple[CheckerReport, ...]
    history: Sequence[Entry]
    counts: OperationCounts
    fault_free_counts: OperationCounts | None
    keys: tuple[int, int]

    def __bool__(self) -> bool:
        """Return whether the verdict is ``yes``."""
        return self.verdict == "yes"


def analyze(run: Run, check_seconds: float = CHECK_TIMEOUT_S) -> Analysis:
    """Analyze a run that has finished or was aborted.

    Args:
        run: The run.
        check_seconds: The checker's time budget per history.
    """
    histories = [read_history(load.recorder.path) for load in run.load_runners]
    checks = [
        each
        for load, entries in zip(run.load_runners, histories, strict=True)
        for each in _run_checkers(load, entries, Budget(seconds=check_seconds))
    ]
    missing: list[str] = []
    coverages = []
    for load, entries in zip(run.load_runners, histories, strict=True):
        coverage = _collect_coverage(run, load, entries)
        coverages.append(coverage)
        if load is run.load_runners[0]:
            missing += coverage_gaps(coverage)
            missing += load.plan.workload.lacking(entries)
        else:
            name = load.plan.workload.name
            gaps = coverage_gaps(
                coverage, SECONDARY_LOAD_REQUIREMENTS
            ) + load.plan.workload.lacking(entries)
            missing += [f"{name}: {each}" for each in gaps]
    if run.abort_reason:
        missing.insert(0, run.abort_reason)
    violations = [
        f"invalid response: {each}" for load in run.load_runners for each in load.invalid_responses
    ]
    violations += run.anomalies
    verdict, reason = _compute_verdict(checks, violations, missing)
    if verdict == "yes" and run.plan.workload.asks != "leader":
        reason = checks[0].reason  # this workload allows stale reads: do not claim linearizability
    first = coverages[0]
    return Analysis(
        verdict=verdict,
        reason=reason,
        warnings=tuple(missing),
        checks=tuple(checks),
        history=histories[0],
        counts=first.total,
        fault_free_counts=first.fault_free_counts,
        keys=(first.keys, first.keys_read),
    )


def _compute_verdict(
    checks: Sequence[CheckerReport], violations: Sequence[str], missing: Sequence[str]
) -> tuple[Verdict, str]:
    """Return the verdict and its explanation."""
    for each in checks:
        if each.verdict == "no":
            return "no", f"{each.history}: {each.reason}"
    if violations:
        return "no", violations[0]
    for each in checks:
        if each.verdict == "unknown":
            return "unknown", f"{each.history}: {each.reason}"
    if missing:
        return "unknown", f"insufficient coverage: {missing[0]}"
    return worst_verdict(
        each.verdict for each in checks
    ), "all responses are consistent with one total order"


def _ignore_budget(checker: Callable[[Sequence[Entry]], CheckResult]) -> Checker:
    """Adapt a checker that does no search and therefore needs no budget."""
    return lambda history, _: checker(history)


UNKEYED_CHECKERS: Mapping[str, Mapping[str, Checker]] = {
    "transactions": {"transactions": _ignore_budget(check_transactions)},
    "locks": {"locks": _ignore_budget(check_fencing)},
    "leases": {"leases": _ignore_budget(check_leases), "locks": _ignore_budget(check_fencing)},
    "elections": {
        "elections": _ignore_budget(check_elections),
        "locks": _ignore_budget(check_fencing),
    },
    "ages": {"ages": _ignore_budget(check_staleness)},
    "edges": {"ages": _ignore_budget(check_staleness), "outboxes": _ignore_budget(check_outboxes)},
    "tasks": {"tasks": _ignore_budget(check_queue), "task": check_each_task},
}
"""The checkers for histories without keys, by model and checker name."""


def _run_checkers(
    load: LoadRunner, entries: Sequence[Entry], budget: Budget
) -> Iterator[CheckerReport]:
    """Run every checker that applies to a history's model."""
    workload, name = load.plan.workload, load.recorder.path.name
    if workload.keyed:
        yield _check_linearizability(name, workload.model, entries, budget)
        return
    for model, checker in UNKEYED_CHECKERS[workload.model].items():
        started_at = time.perf_counter()
        result = checker(entries, budget)
        seconds = time.perf_counter() - started_at
        yield CheckerReport(name, model, result.verdict, result.reason, seconds, result.entry)


def _check_linearizability(
    name: str, model: str, entries: Sequence[Entry], budget: Budget
) -> CheckerReport:
    found = check(entries, model, budget)
    return CheckerReport(
        name, model, found.verdict, found.reason, found.seconds, found.entry, found.key
    )


def _collect_coverage(run: Run, load: LoadRunner, entries: Sequence[Entry]) -> Coverage:
    """Collect one load's coverage data. Only the main load's data includes the faults."""
    workload = load.plan.workload
    spans = [
        (each.start_s, each.stop_s)
        for each in run.phases
        if each.name in (PRE_FAULT_PHASE, POST_FAULT_PHASE)
    ]
    final_reads_start_s = next(
        (each.start_s for each in run.phases if each.name == FINAL_READS_PHASE), None
    )
    keys = {entry.key for entry in entries if entry.type == "invoke"}
    final_read_keys = (
        set()
        if final_reads_start_s is None
        else keys_with_final_read(entries, workload, final_reads_start_s)
    )
    main = load is run.load_runners[0]
    return Coverage(
        seconds=run.seconds,
        total=count_operations(entries, workload),
        fault_free_counts=count_in_intervals(entries, workload, spans) if spans else None,
        keys=len(keys),
        keys_read=len(keys & final_read_keys),
        effects={kind: run.effects[kind] for kind in run.plan.kinds} if main else {},
        in_flight=dict(run.in_flight) if main else {},
        details={kind: dict(counters) for kind, counters in run.details.items()} if main else {},
    )


# --- result.json ---------------------------------------------------------------------------------


def build_result_json(run: Run, analysis: Analysis) -> dict[str, Any]:
    """Return the contents of ``result.json``."""
    plan, counts, fault_free_counts = run.plan, analysis.counts, analysis.fault_free_counts
    return {
        "verdict": analysis.verdict,
        "reason": analysis.reason,
        "workload": plan.workload.name,
        "model": plan.workload.model,
        "machine": plan.machine,
        "gateways": plan.gateways,
        "seed": plan.seed,
        "seconds": round(run.seconds, 3),
        "operations": counts.operations,
        "ok": counts.ok,
        "fail": counts.fail,
        "info": counts.info,
        "done": counts.completed,
        "observed": counts.observed_writes,
        "calm": None
        if fault_free_counts is None
        else {
            "operations": fault_free_counts.operations,
            "done": fault_free_counts.completed,
            "share": round(fault_free_counts.completed / fault_free_counts.operations, 4)
            if fault_free_counts.operations
            else 0.0,
        },
        "keys": analysis.keys[0],
        "keys_read_at_the_end": analysis.keys[1],
        "faults": {kind: run.effects[kind] for kind in plan.kinds},
        "faults_in_flight": {kind: run.in_flight[kind] for kind in plan.kinds},
        "faults_on_the_leader": {kind: run.effects_on_leader[kind] for kind in plan.kinds},
        "fault_counts": {
            kind: dict(counters) for kind, counters in run.details.items() if counters
        },
        "not_proved": list(analysis.warnings),
        "checks": [_check_to_json(each) for each in analysis.checks],
    }


def _check_to_json(each: CheckerReport) -> Mapping[str, Any]:
    return {
        "history": each.history,
        "model": each.model,
        "verdict": each.verdict,
        "reason": each.reason,
        "seconds": round(each.seconds, 3),
    }
