"""Conversion of an analyzed live run to report data."""

from __future__ import annotations

from jepsen_like.live.analysis import Judged
from jepsen_like.live.run import Run
from jepsen_like.report.facts import Facts


def facts_of(run: Run, judged: Judged, replay: str) -> Facts:
    """Return the report data for a run.

    Args:
        run: The run.
        judged: Its analysis.
        replay: The command line that repeats the run.
    """
    plan = run.plan
    faults = ", ".join(plan.kinds) or "no faults"
    impossible: dict[str | None, int] = {}
    first = judged.checks[0]
    if first.position is not None:
        impossible[first.key] = first.position
    counts: dict[str, int | float | str] = {
        "operations": judged.counts.operations,
        "ok": judged.counts.ok,
        "fail": judged.counts.fail,
        "info": judged.counts.info,
        "keys": judged.keys[0],
        "nodes": plan.replicas,
        "concurrent processes": plan.threads,
        "seconds": round(run.seconds, 1),
        "seed": plan.seed,
    }
    if judged.calm is not None:
        counts["completed in calm phases"] = f"{judged.calm.answered} of {judged.calm.operations}"
    for kind in plan.kinds:
        counts[f"{kind}, operations in flight"] = run.in_flight[kind]
        if run.leader_effects[kind]:
            counts[f"{kind}, on the leader"] = run.leader_effects[kind]
        for name, count in run.details.get(kind, {}).items():
            counts[f"{kind}: {name}"] = count
    return Facts(
        title=f"live run: {plan.workload.name} on {plan.replicas} nodes under {faults}",
        verdict=judged.verdict,
        sentence=_sentence(judged, is_ordered=plan.workload.asks == "leader"),
        replay=replay,
        warnings=judged.warnings,
        history=judged.history,
        impossible=impossible,
        bands=tuple(run.bands),
        phases=tuple(run.phases),
        effects={kind: run.effects[kind] for kind in plan.kinds},
        counts=counts,
    )


def _sentence(judged: Judged, *, is_ordered: bool) -> str:
    words = {
        "yes": "Linearizable" if is_ordered else "Guarantees hold",
        "no": "Not linearizable" if is_ordered else "Guarantee violated",
        "unknown": "Inconclusive",
    }
    return f"{words[judged.verdict]}: {judged.reason}."
