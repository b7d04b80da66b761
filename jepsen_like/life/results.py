"""The outcome of a life-cycle run: its verdict, the pairs that it covered, and its report."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import asdict, dataclass, field
from itertools import pairwise
from typing import Any

from jepsen_like.history import Entry
from jepsen_like.life.schedule import Pair
from jepsen_like.report.facts import Band, Phase, ReportData, Step
from jepsen_like.verdict import Verdict


@dataclass(frozen=True, slots=True)
class Finding:
    """A violation, with the last two events that had started, and its time in the run."""

    name: str
    detail: str
    after: Sequence[str]
    time_s: float


@dataclass(slots=True)
class Life:
    """The record of one chain.

    Attributes:
        name: The name of its directory.
        seed: The seed that repeats its choices.
        script: The events that started.
        completed: Those that ended, including their checks.
        findings: The violations.
        sales: How many sales were compared with the ledger.
        start_s: When it started, in seconds since the run did.
        stop_s: When it ended.
    """

    name: str
    seed: int
    script: list[str] = field(default_factory=list)
    completed: list[Band] = field(default_factory=list)
    findings: list[Finding] = field(default_factory=list)
    sales: int = 0
    start_s: float = 0.0
    stop_s: float = 0.0


@dataclass(frozen=True, slots=True)
class Results:
    """A finished run.

    Attributes:
        lives: Its lives.
        all_pairs: The pairs of all parts.
        planned_pairs: Those that this run had to cover.
        is_interrupted: Whether the user ended it early.
    """

    lives: Sequence[Life]
    all_pairs: Collection[Pair]
    planned_pairs: Collection[Pair] = ()
    is_interrupted: bool = False

    @property
    def covered_pairs(self) -> set[Pair]:
        """The pairs whose events were completed directly after each other."""
        pairs = {(a.kind, b.kind) for life in self.lives for a, b in pairwise(life.completed)}
        return pairs.intersection(self.all_pairs)

    @property
    def missing_pairs(self) -> list[Pair]:
        """The planned pairs that were not covered."""
        return sorted(set(self.planned_pairs) - self.covered_pairs)

    @property
    def counts(self) -> dict[str, int]:
        """The size of the run."""
        return {
            "lives": len(self.lives),
            "events": sum(len(life.completed) for life in self.lives),
            "sales": sum(life.sales for life in self.lives),
            "seconds": round(sum(life.stop_s - life.start_s for life in self.lives)),
        }

    def judge(self) -> tuple[Verdict, str]:
        """Return the verdict and its reason."""
        if names := dict.fromkeys(each.name for life in self.lives for each in life.findings):
            return "no", "; ".join(names)
        if self.is_interrupted or self.missing_pairs or not self.counts["events"]:
            return "unknown", "the run ended before it had completed its events"
        if not self.counts["sales"]:
            return "unknown", "no sale succeeded, so nothing was compared with the ledger"
        return "yes", "the cluster agrees with the ledger, and no work was stuck"

    def to_json(self) -> dict[str, Any]:
        """Return the contents of ``result.json``."""
        verdict, reason = self.judge()
        pairs = {"covered": sorted(self.covered_pairs), "missing": self.missing_pairs}
        return {
            "verdict": verdict,
            "reason": reason,
            "counts": self.counts,
            "pairs": {"total": len(self.all_pairs), **pairs},
            "lives": [asdict(life) for life in self.lives],
        }

    def to_report(self, history: Sequence[Entry], replay: str) -> ReportData:
        """Return the data of ``report.html``, given the command that repeats the run."""
        verdict, reason = self.judge()
        bands = [band for life in self.lives for band in life.completed]
        steps = [Step(band.start_s, band.target, band.kind) for band in bands]
        steps += [
            Step(each.time_s, life.name, f"{each.name}: {each.detail}", wrong=True)
            for life in self.lives
            for each in life.findings
        ]
        return ReportData(
            title="life-cycle run",
            verdict=verdict,
            sentence=f"{reason[0].upper()}{reason[1:]}.",
            replay=replay,
            warnings=[f"Not covered: {a}, then {b}." for a, b in self.missing_pairs],
            story=sorted(steps, key=lambda step: step.time_s),
            history=history,
            bands=bands,
            phases=[Phase(life.name, life.start_s, life.stop_s) for life in self.lives],
            effects=Counter(band.kind for band in bands),
            marks={f"{a}, then {b}": 1 for a, b in sorted(self.covered_pairs)},
            counts=self.counts,
        )
