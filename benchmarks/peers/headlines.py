"""The figures that the README repeats, each beside the best other system of the same run."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from benchmarks.peers.figures import (
    MEMORY,
    OURS,
    PAUSE,
    PEERS,
    POSTGRESQL,
    PYSYNCOBJ,
    RESTART,
    SEQUENTIAL_P50,
    SQLITE,
    WEB_CONNECTIONS,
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
    """The name to show for each other system, by its name in the record."""
    higher_is_better: bool = False
    ours: str = OURS

    def best_peer(self, samples: Samples) -> tuple[float, str] | None:
        """Return the best figure of the other systems and its name, unless one was not measured."""
        known = [
            (value, name)
            for system, name in self.peers.items()
            if (value := figure(samples, system, self.row)) is not None
        ]
        if len(known) < len(self.peers):
            return None
        return max(known) if self.higher_is_better else min(known)


_STORES = {name: name for name in PEERS}

HEADLINES = (
    *(
        Headline(
            f"FastAPI service: {web_rate(connections)}, against {kind}",
            "web",
            web_rate(connections),
            {peer: peer},
            higher_is_better=True,
        )
        for kind, peer in zip(("an ORM", "plain SQL"), WEB_PEERS, strict=True)
        for connections in WEB_CONNECTIONS
    ),
    *(
        Headline(
            f"library: commands/s, {in_flight} in flight",
            "embedded",
            embedded_rate(in_flight),
            dict.fromkeys(PYSYNCOBJ, "PySyncObj"),
            higher_is_better=True,
        )
        for in_flight in (1, 64)
    ),
    Headline(
        "library: unofficial TPC-C transactions/s, 16 clients",
        "tpcc",
        "transactions/s, 16 clients",
        {name: name for name in POSTGRESQL},
        higher_is_better=True,
    ),
    *(
        Headline(
            f"blog of a million articles: {row}",
            "conduit",
            row,
            {f"{SQLITE}, 1,000,000": SQLITE},
            ours=f"{OURS}, 1,000,000",
        )
        for row in ("first page, ms", "memory, MiB")
    ),
    Headline(
        "key-value: writes/s, 64 in flight",
        "peers",
        rate("write", 64),
        _STORES,
        higher_is_better=True,
    ),
    Headline(
        "key-value: reads/s, 64 in flight",
        "peers",
        rate("read", 64),
        _STORES,
        higher_is_better=True,
    ),
    Headline("key-value: one write, ms", "peers", SEQUENTIAL_P50, _STORES),
    Headline(
        "key-value: one write in a follower's region (50 ms round trip), ms",
        WIDE_AREA,
        SiteLoad(25, "write", "follower", 1).row,
        _STORES,
    ),
    Headline("key-value: failover after the leader is killed, s", "peers", PAUSE, _STORES),
    Headline("key-value: restart with 100,000 entries, s", "peers", RESTART, _STORES),
    Headline("key-value: memory after 100,000 writes, MiB", "peers", MEMORY, _STORES),
)
