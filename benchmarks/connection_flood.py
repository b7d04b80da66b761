"""Write latency with and without 2,000 misbehaving connections to the leader.

``python -m benchmarks.connection_flood [--rounds 15] [--plain] [--json FILE]`` runs sequential
writes on four connections to a TLS cluster. ``benchmarks.workers.connection_flood`` opens the other
connections. The target is that p99 latency grows by less than 25 %.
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

from benchmarks.support.cluster import (
    Cluster,
    load_average,
    temporary_cluster,
    wait_until,
    write_results,
)
from benchmarks.support.machine import description

CONNECTIONS = 4
TARGET = 1.25
START_TIMEOUT_S = 30.0


@dataclass(frozen=True, slots=True)
class FloodResult:
    """The results of a run.

    Attributes:
        baseline_ms: The p99 latency without the flood, by round.
        flooded_ms: The same with the flood.
        writes_s: Median writes per second, without and with the flood.
        ratio: The median of the rounds' ratios.
        load: The load average at the end.
    """

    baseline_ms: tuple[float, ...]
    flooded_ms: tuple[float, ...]
    writes_s: tuple[float, float]
    ratio: float
    load: float


@contextmanager
def flooded(cluster: Cluster, port: int) -> Iterator[None]:
    """Run the flood worker inside the context."""
    process = cluster.owned.serve(
        "flood", [sys.executable, "-m", "benchmarks.workers.connection_flood", str(port)]
    )
    log = cluster.owned.directory / "flood.log"
    try:
        wait_until(START_TIMEOUT_S, lambda: "all have been" in log.read_text(), "flood")
        yield
    finally:
        cluster.owned.end(process)
        log.unlink()


def measure(rounds: int, duration_s: float, secure: bool, parent: Path | None) -> FloodResult:
    """Load one cluster with and without the flood, in alternating order."""
    found: dict[bool, list[dict[str, float]]] = {False: [], True: []}
    load = ("--connections", str(CONNECTIONS), "--outstanding", str(CONNECTIONS))
    with temporary_cluster("flood", 3, parent, options=("--secure",) if secure else ()) as cluster:
        port = urlsplit(cluster.serve_all()["url"]).port or 0
        argv = ("bench", "--config", str(cluster.config), *load, "--duration", str(duration_s))
        for number in range(rounds):
            for is_flooded in (False, True) if number % 2 else (True, False):
                if is_flooded:
                    with flooded(cluster, port):
                        output = cluster.paxos(*argv, "--json")
                else:
                    output = cluster.paxos(*argv, "--json")
                found[is_flooded].append(json.loads(output))
    baseline, with_flood = ([each["p99_ms"] for each in found[kind]] for kind in (False, True))
    return FloodResult(
        tuple(baseline),
        tuple(with_flood),
        (
            median(each["ops_s"] for each in found[False]),
            median(each["ops_s"] for each in found[True]),
        ),
        round(median(b / a for a, b in zip(baseline, with_flood, strict=True)), 2),
        load_average(),
    )


def main(arguments: Sequence[str] | None = None) -> int:
    """Print the results. Return 1 if the target is missed."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=15, help="a stable p99 needs many")
    parser.add_argument("--duration", type=float, default=5.0, help="seconds per load")
    parser.add_argument("--plain", action="store_true", help="a cluster without encryption")
    parser.add_argument("--directory", type=Path, help="parent directory for data")
    parser.add_argument("--json", type=Path, help="output file for the results")
    options = parser.parse_args(arguments)
    found = measure(options.rounds, options.duration, not options.plain, options.directory)
    for name, figures, writes in zip(
        ("baseline", "flooded"), (found.baseline_ms, found.flooded_ms), found.writes_s, strict=True
    ):
        print(f"{name:8} p99 {median(figures):7.2f} ms {figures}, {writes:,.0f} writes/s")
    print(f"ratio {found.ratio} (target: below {TARGET}); load {found.load}")
    if options.json:
        write_results(options.json, description(options.directory or Path.cwd()), found)
    return int(found.ratio >= TARGET)


if __name__ == "__main__":
    sys.exit(main())
