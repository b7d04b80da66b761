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
from jepsen_like.checkers.staleness import check_ages, check_outboxes
from jepsen_like.checkers.tasks import check_each_task, check_queue
from jepsen_like.checkers.transactions import check_transactions
from jepsen_like.checkers.watches import Judgement
from jepsen_like.history import Entry, read_history
from jepsen_like.live.coverage import (
    BESIDE,
    Counts,
    Evidence,
    count,
    count_between,
    settled_keys,
    shortfalls,
)
from jepsen_like.live.run import CALM, CALM_AGAIN, FINAL, Load, Run
from jepsen_like.verdict import Verdict, worst

Judge = Callable[[Sequence[Entry], Budget], Judgement]

CHECK_SECONDS = 120.0
"""The checker's time budget. ``Plan.key_operations`` keeps typical checks far below it."""


@dataclass(frozen=True, slots=True)
class Check:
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
class Judged:
    """The analysis of a live run.

    Attributes:
        verdict: "yes", "no" or "unknown".
        reason: A one-sentence explanation.
        warnings: The coverage requirements that the run missed.
        checks: Each checker's result.
        history: The main history.
        counts: Statistics of the main history.
        calm: Statistics of the fault-free phases, or None if there were none.
        keys: The number of keys used, and the number read at the end.
    """

    verdict: Verdict
    reason: str
    warnings: tuple[str, ...]
    checks: tuple[Check, ...]
    history: Sequence[Entry]
    counts: Counts
    calm: Counts | None
    keys: tuple[int, int]

    def __bool__(self) -> bool:
        """Return whether the verdict is ``yes``."""
        return self.verdict == "yes"


def judge(run: Run, check_seconds: float = CHECK_SECONDS) -> Judged:
    """Analyze a run that has finished or was aborted.

    Args:
        run: The run.
        check_seconds: The checker's time budget per history.
    """
    histories = [read_history(load.recorder.path) for load in run.loads]
    checks = [
        each
        for load, entries in zip(run.loads, histories, strict=True)
        for each in _checks(load, entries, Budget(seconds=check_seconds))
    ]
    missing: list[str] = []
    evidences = []
    for load, entries in zip(run.loads, histories, strict=True):
        evidence = _evidence(run, load, entries)
        evidences.append(evidence)
        if load is run.loads[0]:
            missing += shortfalls(evidence)
            missing += load.plan.workload.lacking(entries)
        else:
            name = load.plan.workload.name
            gaps = shortfalls(evidence, BESIDE) + load.plan.workload.lacking(entries)
            missing += [f"{name}: {each}" for each in gaps]
    if run.trouble:
        missing.insert(0, run.trouble)
    impossible = [f"invalid response: {each}" for load in run.loads for each in load.senseless]
    impossible += run.findings
    verdict, reason = _verdict(checks, impossible, missing)
    if verdict == "yes" and run.plan.workload.asks != "leader":
        reason = checks[0].reason  # this workload allows stale reads: do not claim linearizability
    first = evidences[0]
    return Judged(
        verdict=verdict,
        reason=reason,
        warnings=tuple(missing),
        checks=tuple(checks),
        history=histories[0],
        counts=first.whole,
        calm=first.calm,
        keys=(first.keys, first.keys_settled),
    )


def _verdict(
    checks: Sequence[Check], impossible: Sequence[str], missing: Sequence[str]
) -> tuple[Verdict, str]:
    """Return the verdict and its explanation."""
    for each in checks:
        if each.verdict == "no":
            return "no", f"{each.history}: {each.reason}"
    if impossible:
        return "no", impossible[0]
    for each in checks:
        if each.verdict == "unknown":
            return "unknown", f"{each.history}: {each.reason}"
    if missing:
        return "unknown", f"insufficient coverage: {missing[0]}"
    return worst(
        each.verdict for each in checks
    ), "all responses are consistent with one total order"


def _quick(judged_by: Callable[[Sequence[Entry]], Judgement]) -> Judge:
    """Adapt a checker that does no search and therefore needs no budget."""
    return lambda history, _: judged_by(history)


WHOLE: Mapping[str, Mapping[str, Judge]] = {
    "transactions": {"transactions": _quick(check_transactions)},
    "locks": {"locks": _quick(check_fencing)},
    "leases": {"leases": _quick(check_leases), "locks": _quick(check_fencing)},
    "elections": {"elections": _quick(check_elections), "locks": _quick(check_fencing)},
    "ages": {"ages": _quick(check_ages)},
    "edges": {"ages": _quick(check_ages), "outboxes": _quick(check_outboxes)},
    "tasks": {"tasks": _quick(check_queue), "task": check_each_task},
}
"""The checkers for histories without keys, by model and checker name."""


def _checks(load: Load, entries: Sequence[Entry], budget: Budget) -> Iterator[Check]:
    """Run every checker that applies to a history's model."""
    workload, name = load.plan.workload, load.recorder.path.name
    if workload.keyed:
        yield _check(name, workload.model, entries, budget)
        return
    for model, judged_by in WHOLE[workload.model].items():
        began = time.perf_counter()
        told = judged_by(entries, budget)
        seconds = time.perf_counter() - began
        yield Check(name, model, told.verdict, told.reason, seconds, told.entry)


def _check(name: str, model: str, entries: Sequence[Entry], budget: Budget) -> Check:
    found = check(entries, model, budget)
    return Check(
        name,
        model,
        found.verdict,
        found.reason,
        found.seconds,
        found.entry,
        found.key,
    )


def _evidence(run: Run, load: Load, entries: Sequence[Entry]) -> Evidence:
    """Collect one load's coverage data. Only the main load's data includes the faults."""
    workload = load.plan.workload
    spans = [(each.start_s, each.stop_s) for each in run.phases if each.name in (CALM, CALM_AGAIN)]
    final = next((each.start_s for each in run.phases if each.name == FINAL), None)
    keys = {entry.key for entry in entries if entry.type == "invoke"}
    settled = set() if final is None else settled_keys(entries, workload, final)
    main = load is run.loads[0]
    return Evidence(
        seconds=run.seconds,
        whole=count(entries, workload),
        calm=count_between(entries, workload, spans) if spans else None,
        keys=len(keys),
        keys_settled=len(keys & settled),
        effects={kind: run.effects[kind] for kind in run.plan.kinds} if main else {},
        in_flight=dict(run.in_flight) if main else {},
        details={kind: dict(told) for kind, told in run.details.items()} if main else {},
    )


# --- result.json ---------------------------------------------------------------------------------


def result_document(run: Run, judged: Judged) -> dict[str, Any]:
    """Return the contents of ``result.json``."""
    plan, counts, calm = run.plan, judged.counts, judged.calm
    return {
        "verdict": judged.verdict,
        "reason": judged.reason,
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
        "done": counts.answered,
        "observed": counts.observed,
        "calm": None
        if calm is None
        else {
            "operations": calm.operations,
            "done": calm.answered,
            "share": round(calm.answered / calm.operations, 4) if calm.operations else 0.0,
        },
        "keys": judged.keys[0],
        "keys_read_at_the_end": judged.keys[1],
        "faults": {kind: run.effects[kind] for kind in plan.kinds},
        "faults_in_flight": {kind: run.in_flight[kind] for kind in plan.kinds},
        "faults_on_the_leader": {kind: run.leader_effects[kind] for kind in plan.kinds},
        "fault_counts": {kind: dict(told) for kind, told in run.details.items() if told},
        "not_proved": list(judged.warnings),
        "checks": [_check_document(each) for each in judged.checks],
    }


def _check_document(each: Check) -> Mapping[str, Any]:
    return {
        "history": each.history,
        "model": each.model,
        "verdict": each.verdict,
        "reason": each.reason,
        "seconds": round(each.seconds, 3),
    }
