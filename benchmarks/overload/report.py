"""The table of the overload benchmark, and its comparison with the targets."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from benchmarks.overload import scenarios
from benchmarks.overload.measurement import Measurement
from benchmarks.peers import page
from benchmarks.peers.etcd import Etcd

HEADS = (
    *("scenario", "cluster", "elections", "lost locks", "longest wait, s"),
    *("done", "refused", "unknown", "median failover, s", "pause / duration", "rate / link"),
)


class Row(NamedTuple):
    """One scenario on one cluster. Targets apply only to our clusters."""

    scenario: scenarios.Scenario
    cluster: str
    measurement: Measurement

    def cells(self) -> list[str]:
        """Return the row's text under each of ``HEADS``."""
        figures, outcomes = self.measurement, self.measurement.outcomes
        return [
            self.scenario.label,
            self.cluster,
            str(figures.incidents.elections),
            str(figures.incidents.lost_locks),
            f"{figures.longest_wait_s:.2f}",
            *(f"{outcomes[each]:,}" if outcomes else "" for each in ("done", "refused", "unknown")),
            *map(page.times, (figures.failover_s, figures.pause_ratio, figures.link_ratio)),
        ]

    def losses(self) -> Iterator[str]:
        """Yield what fails the run: a lost lock, or an election although the leader was healthy."""
        incidents = self.measurement.incidents
        if self.cluster != Etcd.name:
            if incidents.elections and not self.scenario.is_fault:
                yield self._describe("the leader was lost")
            if incidents.lost_locks:
                yield self._describe("a lock was lost")

    def missed_targets(self) -> Iterator[str]:
        """Yield the missed targets for time and rate. A busy machine can miss them too."""
        if self.cluster == Etcd.name:
            return
        figures = self.measurement
        for name, value, limit in (
            ("longest wait", figures.longest_wait_s, self.scenario.wait_s_max),
            ("median failover", figures.failover_s, scenarios.FAILOVER_S_MAX),
            ("pause / duration", figures.pause_ratio, scenarios.PAUSE_RATIO_MAX),
        ):
            if value is not None and value > limit:
                yield self._describe(f"{name} is {value:.3f}, above {limit:g}")
        if figures.link_ratio is not None and figures.link_ratio < scenarios.LINK_RATIO_MIN:
            text = f"rate / link is {figures.link_ratio:.3f}, below {scenarios.LINK_RATIO_MIN:g}"
            yield self._describe(text)

    def _describe(self, text: str) -> str:
        return f"{self.scenario.label} ({self.cluster}): {text}"


def table(rows: Sequence[Row]) -> str:
    """Return the rows as a Markdown table."""
    return page.table(HEADS, (row.cells() for row in rows))
