"""The figures that the README repeats, each beside the best other system of the same run."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from benchmarks.overload.tables import WAIT, sample_name
from benchmarks.peers.figures import (
    OURS,
    PAUSE,
    PEERS,
    PYSYNCOBJ,
    SEQUENTIAL_P50,
    WEB_PEERS,
    WIDE_AREA,
    Samples,
    SiteLoad,
    embedded_rate,
    figure,
    rate,
    web_rate,
)


class Headline(NamedTuple):
    """One row of the README's table."""

    label: str
    benchmark: str
    row: str
    peers: Mapping[str, str]
    """The name to show for each other system, by its name in the record. It may be empty."""
    higher_is_better: bool = False
    ours: str = OURS

    def gain(self, ours: float, theirs: float) -> float:
        """Return how many times faster we are. Below 1, we are slower."""
        return ours / theirs if self.higher_is_better else theirs / ours

    def best_peer(self, samples: Samples) -> tuple[float, str] | None:
        """Return the best figure of the other systems and whose it is, unless one is missing."""
        known = [
            (value, system)
            for system in self.peers
            if (value := figure(samples, system, self.row)) is not None
        ]
        if len(known) < len(self.peers):
            return None
        return max(known) if self.higher_is_better else min(known)


_STORES = {name: name for name in PEERS}

HEADLINES = (
    Headline(
        "key-value: writes/s, 64 in flight",
        "peers",
        rate("write", 64),
        _STORES,
        higher_is_better=True,
    ),
    Headline("key-value: one write, ms", "peers", SEQUENTIAL_P50, _STORES),
    Headline(
        "key-value: reads/s, 64 in flight",
        "peers",
        rate("read", 64),
        _STORES,
        higher_is_better=True,
    ),
    Headline(
        "one write at a follower, sites 25 ms apart, ms",
        WIDE_AREA,
        SiteLoad(25, "write", "follower", 1).row,
        _STORES,
    ),
    Headline("failover after the leader is killed, s", "peers", PAUSE, _STORES),
    Headline(
        "failover after the leader freezes, s",
        "overload",
        sample_name("failover", "SIGSTOP of the leader", WAIT),
        {},
        ours="TCP",
    ),
    Headline(
        "library: commands/s, 1 in flight",
        "embedded",
        embedded_rate(1),
        dict.fromkeys(PYSYNCOBJ, "PySyncObj"),
        higher_is_better=True,
    ),
    Headline(
        f"FastAPI service: {web_rate(3)}",
        "web",
        web_rate(3),
        {name: name for name in WEB_PEERS},
        higher_is_better=True,
    ),
)
