"""The table and the record of the overload benchmark, and its comparison with the targets."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from importlib import metadata
from pathlib import Path
from typing import NamedTuple

from benchmarks.overload import scenarios, tables
from benchmarks.overload.measurement import Measurement
from benchmarks.peers import page
from benchmarks.peers.etcd import Etcd
from benchmarks.peers.figures import OURS, Record, Samples
from benchmarks.support.machine import description

HEADS = (
    *("scenario", "cluster", "elections", "lost locks", tables.SLOW_NODE_LOCKS, "longest wait, s"),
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
        if not figures.has_recovered:
            return [self.scenario.label, self.cluster, *[tables.NO_RECOVERY] * (len(HEADS) - 2)]
        return [
            self.scenario.label,
            self.cluster,
            str(figures.incidents.elections),
            str(figures.incidents.lost_locks),
            "" if figures.slow_node_locks is None else str(figures.slow_node_locks),
            f"{figures.longest_wait_s:.2f}",
            *(f"{outcomes[each]:,}" if outcomes else "" for each in ("done", "refused", "unknown")),
            *map(page.times, (figures.failover_s, figures.pause_ratio, figures.link_ratio)),
        ]

    def samples(self) -> dict[str, list[float]]:
        """Return the figures that are saved, by name."""
        figures = self.measurement
        name = partial(tables.sample_name, self.scenario.group, self.scenario.label)
        if not figures.has_recovered:
            return {name(tables.NO_RECOVERY): [1]}
        values = {
            tables.WAIT: figures.longest_wait_s,
            tables.ELECTIONS: figures.incidents.elections,
            tables.LOST_LOCKS: figures.incidents.lost_locks,
            tables.SLOW_NODE_LOCKS: figures.slow_node_locks,
            tables.FAILOVER: figures.failover_s,
            tables.PAUSE: figures.pause_ratio,
            tables.LINK: figures.link_ratio,
            **figures.outcomes,
        }
        return {
            name(figure): [round(value, 4)] for figure, value in values.items() if value is not None
        }

    def losses(self) -> Iterator[str]:
        """Yield what fails the run: a lost lock, or an election although the leader was healthy.

        The client behind a bad uplink cannot reach the new leader, so its lock does not count.
        """
        incidents = self.measurement.incidents
        if self.cluster != Etcd.name:
            if incidents.elections and not self.scenario.is_fault:
                yield self._describe("the leader was lost")
            if incidents.lost_locks > (self.measurement.slow_node_locks or 0):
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


def record(rows: Sequence[Row], directory: Path, other_cores: float) -> Record:
    """Return the results and conditions of a run whose data was in ``directory``."""
    samples: Samples = {}
    for row in rows:
        samples.setdefault(row.cluster, {}).update(row.samples())
    versions = {OURS: metadata.version(OURS)}
    if Etcd.name in samples:
        versions[Etcd.name] = Etcd.version()
    losses = [text for row in rows for text in row.losses()]
    return {
        "rounds": 1,
        "window_s": 0,
        "machine": description(directory),
        "versions": versions,
        "other_cores": other_cores,
        "failures": {OURS: losses} if losses else {},
        "samples": samples,
    }
