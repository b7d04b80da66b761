"""TLS overhead: the same loads alternate between a plaintext and a TLS cluster.

``python -m benchmarks.encryption [--rounds 5] [--json FILE]`` measures durable writes with 1 in
flight on one connection, and with 64 in flight on 8. The target is at least 0.8 of the plaintext
throughput with 64 in flight.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections import defaultdict
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from benchmarks.support.cluster import Cluster, load_average, temporary_cluster, write_results
from benchmarks.support.machine import description

LOADS = {1: 1, 64: 8}
"""The number of connections, by writes in flight."""

TARGET = 0.8
KINDS = ("plain", "secure")


@dataclass(frozen=True, slots=True)
class Cost:
    """The medians for one load. Each pair is for plaintext and TLS.

    Attributes:
        outstanding: Writes in flight.
        writes_s: Writes per second.
        p50_ms, p99_ms: Latency percentiles.
        ratios: TLS throughput divided by plaintext throughput, per round.
    """

    outstanding: int
    writes_s: tuple[float, float]
    p50_ms: tuple[float, float]
    p99_ms: tuple[float, float]
    ratios: tuple[float, ...]

    @property
    def ratio(self) -> float:
        """The median of the rounds' ratios."""
        return median(self.ratios)


@dataclass(frozen=True, slots=True)
class Encryption:
    """The results, and the load average at the end."""

    costs: tuple[Cost, ...]
    load: float


def loaded(cluster: Cluster, outstanding: int, duration_s: float) -> dict[str, float]:
    """Load a running cluster, and return the load generator's report."""
    load = ("--connections", str(LOADS[outstanding]), "--outstanding", str(outstanding))
    argv = ("bench", "--config", str(cluster.config), *load, "--duration", str(duration_s))
    output: dict[str, float] = json.loads(cluster.paxos(*argv, "--json"))
    return output


def measure(rounds: int, duration_s: float, parent: Path | None) -> Encryption:
    """Run both clusters, and load one at a time in alternating order."""
    found: dict[tuple[str, int], list[dict[str, float]]] = defaultdict(list)
    with ExitStack() as stack:
        clusters: dict[str, Cluster] = {}
        for name, options in zip(KINDS, ((), ("--secure",)), strict=True):
            clusters[name] = stack.enter_context(
                temporary_cluster(name, 3, parent, options=options)
            )
            clusters[name].serve_all()  # before the next one looks for free ports
        for number in range(rounds):
            for outstanding in LOADS:
                for name in sorted(clusters, reverse=bool(number % 2)):
                    output = loaded(clusters[name], outstanding, duration_s)
                    found[name, outstanding].append(output)

    def both(outstanding: int, key: str) -> tuple[float, float]:
        plain, secure = (median(each[key] for each in found[name, outstanding]) for name in KINDS)
        return plain, secure

    costs = [
        Cost(
            each,
            both(each, "ops_s"),
            both(each, "p50_ms"),
            both(each, "p99_ms"),
            tuple(
                round(secure["ops_s"] / plain["ops_s"], 3)
                for plain, secure in zip(found["plain", each], found["secure", each], strict=True)
            ),
        )
        for each in LOADS
    ]
    return Encryption(tuple(costs), load_average())


def main(arguments: Sequence[str] | None = None) -> int:
    """Print the results. Return 1 if the target is missed."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--duration", type=float, default=3.0, help="seconds per load")
    parser.add_argument("--directory", type=Path, help="parent directory for data")
    parser.add_argument("--json", type=Path, help="output file for the results")
    options = parser.parse_args(arguments)
    found = measure(options.rounds, options.duration, options.directory)
    for cost in found.costs:
        for place, name in enumerate(KINDS):
            print(
                f"{cost.outstanding:3} outstanding {name:8}{cost.writes_s[place]:10,.0f} writes/s,"
                f" p50 {cost.p50_ms[place]:.2f} ms, p99 {cost.p99_ms[place]:.2f} ms"
            )
        print(f"    ratio {cost.ratio:.2f}, by round {cost.ratios}")
    print(f"target: {TARGET} with 64 outstanding; load {found.load}")
    if options.json:
        write_results(options.json, description(options.directory or Path.cwd()), found)
    return int(found.costs[-1].ratio < TARGET)


if __name__ == "__main__":
    sys.exit(main())
