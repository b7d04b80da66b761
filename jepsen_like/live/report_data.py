"""Conversion of an analyzed live run to report data."""

from __future__ import annotations

from jepsen_like.live.analysis import Analysis
from jepsen_like.live.run import Run
from jepsen_like.report.facts import ReportData


def build_report_data(run: Run, analysis: Analysis, replay: str) -> ReportData:
    """Return the report data for a run.

    Args:
        run: The run.
        analysis: Its analysis.
        replay: The command line that repeats the run.
    """
    plan = run.plan
    faults = ", ".join(plan.kinds) or "no faults"
    violations: dict[str | None, int] = {}
    first = analysis.checks[0]
    if first.position is not None:
        violations[first.key] = first.position
    counts: dict[str, int | float | str] = {
        "operations": analysis.counts.operations,
        "ok": analysis.counts.ok,
        "fail": analysis.counts.fail,
        "info": analysis.counts.info,
        "keys": analysis.keys[0],
        "nodes": plan.replicas,
        "concurrent processes": plan.threads,
        "seconds": round(run.seconds, 1),
        "seed": plan.seed,
    }
    if analysis.fault_free_counts is not None:
        counts["completed in calm phases"] = (
            f"{analysis.fault_free_counts.completed} of {analysis.fault_free_counts.operations}"
        )
    for kind in plan.kinds:
        counts[f"{kind}, operations in flight"] = run.in_flight[kind]
        if run.effects_on_leader[kind]:
            counts[f"{kind}, on the leader"] = run.effects_on_leader[kind]
        for name, count in run.details.get(kind, {}).items():
            counts[f"{kind}: {name}"] = count
    return ReportData(
        title=f"live run: {plan.workload.name} on {plan.replicas} nodes under {faults}",
        verdict=analysis.verdict,
        sentence=_format_summary(analysis, is_linearizable=plan.workload.asks == "leader"),
        replay=replay,
        warnings=analysis.warnings,
        history=analysis.history,
        impossible=violations,
        bands=tuple(run.bands),
        phases=tuple(run.phases),
        effects={kind: run.effects[kind] for kind in plan.kinds},
        counts=counts,
        valid_keys={entry.key for entry in analysis.history} if all(analysis.checks) else (),
    )


def _format_summary(analysis: Analysis, *, is_linearizable: bool) -> str:
    labels = {
        "yes": "Linearizable" if is_linearizable else "Guarantees hold",
        "no": "Not linearizable" if is_linearizable else "Guarantee violated",
        "unknown": "Inconclusive",
    }
    return f"{labels[analysis.verdict]}: {analysis.reason}."
