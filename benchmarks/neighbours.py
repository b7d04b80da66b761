"""What clients notice of 2,000 connections that mean no good: the same load without and with them.

``python -m benchmarks.neighbours [--rounds 15] [--plain] [--json FILE]``: writes one after the
other from four connections, to a secure cluster, in turns; the crowd (see ``benchmarks.crowd``) is
at the leader's port. Asked for is that the p99 of latency grows by less than a quarter.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from urllib.parse import urlsplit

from benchmarks.cluster import Cluster, founded, load_average, wait_until, write_figures
from benchmarks.peers.machine import description

CONNECTIONS = 4
TARGET = 1.25
START_TIMEOUT_S = 30.0


@dataclass(frozen=True, slots=True)
class Neighbours:
    """What came out.

    Attributes:
        alone_ms: The 99th percentile of latency without the crowd, by round.
        crowded_ms: The same with it.
        writes_s: Writes per second, without and with it: the medians.
        ratio: The median of the rounds' ratios.
        load: Processes that wanted to run, on average, at the end.
    """

    alone_ms: tuple[float, ...]
    crowded_ms: tuple[float, ...]
    writes_s: tuple[float, float]
    ratio: float
    load: float


@contextmanager
def crowded(cluster: Cluster, port: int) -> Iterator[None]:
    """Have the crowd at a port inside the context."""
    process = cluster.owned.serve("crowd", [sys.executable, "-m", "benchmarks.crowd", str(port)])
    log = cluster.owned.directory / "crowd.log"
    try:
        wait_until(START_TIMEOUT_S, lambda: "all have been" in log.read_text(), "crowd")
        yield
    finally:
        cluster.owned.end(process)
        log.unlink()


def measure(rounds: int, duration_s: float, secure: bool, parent: Path | None) -> Neighbours:
    """Load one cluster, without the crowd and with it: which is first changes each round."""
    found: dict[bool, list[dict[str, float]]] = {False: [], True: []}
    load = ("--connections", str(CONNECTIONS), "--outstanding", str(CONNECTIONS))
    with founded("neighbours", 3, parent, options=("--secure",) if secure else ()) as cluster:
        port = urlsplit(cluster.serve_all()["url"]).port or 0
        words = ("bench", "--config", str(cluster.config), *load, "--duration", str(duration_s))
        for number in range(rounds):
            for is_crowded in (False, True) if number % 2 else (True, False):
                if is_crowded:
                    with crowded(cluster, port):
                        told = cluster.paxos(*words, "--json")
                else:
                    told = cluster.paxos(*words, "--json")
                found[is_crowded].append(json.loads(told))
    alone, beside = ([each["p99_ms"] for each in found[kind]] for kind in (False, True))
    return Neighbours(
        tuple(alone),
        tuple(beside),
        (
            median(each["ops_s"] for each in found[False]),
            median(each["ops_s"] for each in found[True]),
        ),
        round(median(b / a for a, b in zip(alone, beside, strict=True)), 2),
        load_average(),
    )


def main(arguments: Sequence[str] | None = None) -> int:
    """Measure and print; returns 1 if clients notice more than they may."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=15, help="five say little of a p99")
    parser.add_argument("--duration", type=float, default=5.0, help="of each load, in seconds")
    parser.add_argument("--plain", action="store_true", help="a cluster without encryption")
    parser.add_argument("--directory", type=Path, help="where data is written")
    parser.add_argument("--json", type=Path, help="where to write the figures")
    options = parser.parse_args(arguments)
    found = measure(options.rounds, options.duration, not options.plain, options.directory)
    for name, figures, writes in zip(
        ("alone", "crowded"), (found.alone_ms, found.crowded_ms), found.writes_s, strict=True
    ):
        print(f"{name:8} p99 {median(figures):7.2f} ms {figures}, {writes:,.0f} writes/s")
    print(f"ratio {found.ratio} (asked for: below {TARGET}); load {found.load}")
    if options.json:
        write_figures(options.json, description(options.directory or Path.cwd()), found)
    return int(found.ratio >= TARGET)


if __name__ == "__main__":
    sys.exit(main())
