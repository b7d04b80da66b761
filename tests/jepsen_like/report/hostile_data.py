"""Report data with injected markup in every string."""

from __future__ import annotations

from jepsen_like.history import Entry
from jepsen_like.report.facts import Arrow, Band, Phase, ReportData, Slots, Step

EVIL = "</script><script>bad()</script><img src=x onerror=bad()>\"'&$x$ \ud800\x00\u202e{{ 7*7 }}"


def evil_facts() -> ReportData:
    """Return report data with injected markup in every string."""
    history = [
        Entry(0, "invoke", EVIL, EVIL, [EVIL], 1_000),
        Entry(0, "ok", EVIL, EVIL, {EVIL: EVIL}, 2_000),
        Entry(1, "invoke", "read", EVIL, None, 1_500),
        Entry(1, "fail", "read", EVIL, None, 4_000, EVIL),
        Entry(2, "invoke", "read", None, None, 1_600),
        Entry(2, "info", "read", None, None, 5_000, EVIL),
    ]
    return ReportData(
        title=EVIL,
        verdict="no",
        sentence=EVIL,
        replay=EVIL,
        warnings=[EVIL],
        story=[Step(0.1, EVIL, EVIL, wrong=True), Step(0.05, "n1", EVIL)],
        arrows=[Arrow(0.01, 0.02, EVIL, "n1", EVIL), Arrow(0.01, None, "n1", EVIL, EVIL)],
        history=history,
        impossible={EVIL: 1},
        explained={EVIL: [0]},
        bands=[Band(EVIL, EVIL, 0, 1, 0)],
        phases=[Phase(EVIL, 0, 1)],
        slots=Slots([EVIL], [(1, [EVIL])]),
        effects={EVIL: 0},
        marks={EVIL: 0},
        counts={EVIL: EVIL},
    )
