"""How the cost of a write grows with keys, log length, sessions, connections and replicas.

``python -m benchmarks.growth [--parts ...] [--counters] [--json FILE]``. A write must cost the same
at 1,000,000 keys as at 1,000, and at 10,000,000 log entries as at 1,000,000: within 10 % in
function calls, and within 1.4 times in CPU time. Otherwise the exit status is 1.

Keys, entries and sessions are measured on ``benchmarks.support.hot_path``, with a real log and
snapshots. The sizes alternate, so that noise affects all equally. Connections and replicas are
measured on real clusters. ``benchmarks.support.growth_scaling`` describes the part ``scaling``.

``--counters`` skips all timing, so its results are exact on a busy machine. It counts calls because
most virtual machines hide the CPU's instruction counters.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import median
from subprocess import Popen
from typing import Any

from benchmarks.support.children import Children, ClusterFailed, children
from benchmarks.support.cluster import Cluster, load_average, temporary_cluster, write_results
from benchmarks.support.growth_costs import RATIO_MAX, Cost, GrowthFactor, grown
from benchmarks.support.growth_scaling import GROWTH_MAX, Scaling, measure
from benchmarks.support.hot_path import CONFIG, MINIMAL
from benchmarks.support.machine import description
from benchmarks.support.progress import log_progress
from paxos.cli.output import print_table

ROUNDS = 5
OUTSTANDING = 256
WARMUP_S, DURATION_S = 1, 2


@dataclass(frozen=True, slots=True)
class Shape:
    """The workload of one leader process.

    Attributes:
        part, size: The dimension that grows (keys, entries or sessions), and its value.
        machine: The state machine.
        keys, entries, sessions: The number of each.
        submissions: Submissions per slot.
        commands: Commands per submission.
        slots: Slots per round.
    """

    part: str
    size: int
    machine: str
    keys: int = 10_000
    entries: int = 60_000
    sessions: int = 8
    submissions: int = 8
    commands: int = 32
    slots: int = 160


PARTS: dict[str, tuple[Shape, ...]] = {
    "keys": tuple(
        Shape("keys", size, machine, keys=size, entries=max(60_000, 2 * size))
        for machine in (CONFIG, MINIMAL)
        for size in (1_000, 10_000, 100_000, 1_000_000)
    ),
    "entries": tuple(
        Shape("entries", size, machine, entries=size)
        for machine in (CONFIG, MINIMAL)
        for size in (1_000_000, 10_000_000)
    ),
    # One submission in a slot: with one session and with many, slots are alike.
    "sessions": tuple(
        Shape(
            "sessions",
            size,
            machine,
            entries=640_000,
            sessions=size,
            submissions=1,
            slots=1280,
        )
        for machine in (CONFIG, MINIMAL)
        for size in (1, 100, 10_000)
    ),
}
CONNECTIONS = (1, 4, 16, 64, 256)
REPLICAS = (3, 5, 7)
SERVED_PARTS = ("connections", "replicas")


@dataclass(frozen=True, slots=True)
class ClusterCost:
    """The cost of writes on a cluster.

    Attributes:
        part, size: The dimension that grows, and its value.
        ops_s: Writes per second, by round.
        us: CPU µs per write on all servers together, by round.
    """

    part: str
    size: int
    ops_s: tuple[float, ...]
    us: tuple[float, ...]


@dataclass(frozen=True, slots=True)
class Growth:
    """The results of a run.

    Attributes:
        costs: Single-process results.
        served: Cluster results.
        load: The load average at the end.
        scaling: The workloads whose total cost must be linear.
    """

    costs: tuple[Cost, ...]
    served: tuple[ClusterCost, ...]
    load: float
    scaling: tuple[Scaling, ...] = ()


# --- in one process ------------------------------------------------------------------------------


class WorkerProcess:
    """A ``benchmarks.workers.growth``."""

    def __init__(self, owned: Children, shape: Shape) -> None:
        self.shape = shape
        argv = [sys.executable, "-m", "benchmarks.workers.growth"]
        names = ("machine", "keys", "entries", "sessions", "submissions", "commands", "slots")
        for name in names:
            argv += [f"--{name}", str(getattr(shape, name))]
        self._owned = owned
        self._process: Popen[str] = owned.talk(argv)

    def filled(self) -> dict[str, Any]:
        """Wait until the log has the requested length."""
        while True:
            answer = self._answer()
            if "written" not in answer:
                return answer
            shape = self.shape
            log_progress(
                f"{shape.part} {shape.size:,}, {shape.machine}: {answer['written']:.0%} filled"
            )

    def request(self, what: str) -> dict[str, Any]:
        """Send a command, and wait for its result."""
        assert self._process.stdin is not None
        self._process.stdin.write(f"{what}\n")
        self._process.stdin.flush()
        return self._answer()

    def _answer(self) -> dict[str, Any]:
        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        if not line:
            raise ClusterFailed(f"a worker ended: {self._owned.last_log_lines()}")
        answer: dict[str, Any] = json.loads(line)
        return answer


def in_one_process(
    shapes: Sequence[Shape], rounds: int, parent: Path | None, *, counters: bool
) -> list[Cost]:
    """Fill a leader for each shape, then measure them in interleaved rounds."""
    with children("growth", parent) as owned:
        workers = [WorkerProcess(owned, shape) for shape in shapes]
        filled = [worker.filled() for worker in workers]
        times: list[list[float]] = [[] for _ in workers]
        snapshots = [each["snapshots"] for each in filled]
        for number in range(0 if counters else rounds):
            log_progress(f"{shapes[0].part}, {shapes[0].machine}: round {number + 1} of {rounds}")
            for at, worker in enumerate(workers):
                answer = worker.request("round")
                times[at].append(round(answer["us"], 3))
                snapshots[at] = answer["snapshots"]
        counts = [worker.request("count") for worker in workers]
    costs = [
        Cost(
            shape.part,
            shape.size,
            shape.machine,
            round(counted["python_calls"], 3),
            round(counted["c_calls"], 3),
            round(counted["blocks"], 3),
            tuple(us),
            None if counters else round(fill["first_us"], 3),
            None if counters else round(fill["last_us"], 3),
            made,
        )
        for shape, counted, us, fill, made in zip(
            shapes, counts, times, filled, snapshots, strict=True
        )
    ]
    for cost in costs:
        log_progress(str(cost))  # what is found so far, should the run be ended before its end
    return costs


def scaled(shape: Shape, scale: float) -> Shape:
    """Return a shape with a shorter log that is still long enough to be compacted."""
    entries = max(60_000, int(shape.entries * scale))
    return replace(shape, entries=entries, size=entries if shape.part == "entries" else shape.size)


# --- clusters ------------------------------------------------------------------------------------


def put_load(cluster: Cluster, connections: int) -> tuple[float, float]:
    """Write for a while; return writes per second, and the servers' CPU µs for each."""
    argv = ["bench", "--config", str(cluster.config), "--connections", str(connections)]
    argv += ["--outstanding", str(OUTSTANDING), "--value-size", "64", "--json"]
    argv += ["--warmup", str(WARMUP_S), "--duration", str(DURATION_S)]
    printed = json.loads(cluster.paxos(*argv))
    return printed["ops"] / printed["seconds"], printed["srv_cpu_s_per_1000"] * 1000


@contextmanager
def serving(nodes: int, parent: Path | None) -> Iterator[Cluster]:
    """Run a cluster inside the context, with a leader."""
    with temporary_cluster("growth", nodes, parent) as cluster:
        for node in range(1, nodes + 1):
            cluster.serve(node)
        cluster.wait_for_leader()
        yield cluster


def by_connections(rounds: int, parent: Path | None) -> list[ClusterCost]:
    """Measure one cluster with different numbers of connections in turn."""
    found: dict[int, list[tuple[float, float]]] = {size: [] for size in CONNECTIONS}
    with serving(3, parent) as cluster:
        for number in range(rounds):
            log_progress(f"connections: round {number + 1} of {rounds}")
            for size in CONNECTIONS:
                found[size].append(put_load(cluster, size))
    return _served("connections", found)


def by_replicas(rounds: int, parent: Path | None) -> list[ClusterCost]:
    """Measure fresh clusters of different size in turn."""
    found: dict[int, list[tuple[float, float]]] = {size: [] for size in REPLICAS}
    for number in range(rounds):
        log_progress(f"replicas: round {number + 1} of {rounds}")
        for size in REPLICAS:
            with serving(size, parent) as cluster:
                found[size].append(put_load(cluster, 8))
    return _served("replicas", found)


def _served(part: str, found: dict[int, list[tuple[float, float]]]) -> list[ClusterCost]:
    return [
        ClusterCost(
            part,
            size,
            tuple(round(ops_s, 1) for ops_s, _ in rounds),
            tuple(round(us, 2) for _, us in rounds),
        )
        for size, rounds in found.items()
    ]


# --- output --------------------------------------------------------------------------------------


def show(result: Growth) -> None:
    """Print the figures as tables."""
    columns = ["what grows", "to", "machine", "Python calls", "C calls", "blocks kept"]
    columns += ["CPU µs", "least to most", "filling, first to last tenth"]
    rows = []
    for cost in result.costs:
        row = [cost.part, f"{cost.size:,}", cost.machine]
        row += [f"{cost.python_calls:.2f}", f"{cost.c_calls:.2f}", f"{cost.blocks:.2f}"]
        if cost.us:
            row += [f"{median(cost.us):.2f}", f"{min(cost.us):.2f} to {max(cost.us):.2f}"]
            row.append(f"{cost.first_us:.2f} to {cost.last_us:.2f}")
        rows.append(row + [""] * (len(columns) - len(row)))
    if rows:
        print_table(columns, rows, "A write, at the leader")
    verdicts = growth_factors(result.costs)
    if verdicts:
        print()
        print_table(["what grows", "machine", "by", "times", "target", ""], verdicts)
    if result.served:
        print()
        columns = ["what grows", "to", "writes/s", "CPU µs of a write, all servers"]
        rows = [
            [
                each.part,
                f"{each.size:,}",
                f"{median(each.ops_s):,.0f} ({min(each.ops_s):,.0f} to {max(each.ops_s):,.0f})",
                f"{median(each.us):.1f} ({min(each.us):.1f} to {max(each.us):.1f})",
            ]
            for each in result.served
        ]
        print_table(columns, rows, f"A cluster, {OUTSTANDING} writes outstanding")
    if result.scaling:
        print()
        columns = ["what grows", "from, to", "CPU s", "times", "peak MiB", "times", ""]
        rows = [
            [
                each.workload,
                "{:,} to {:,}".format(*each.sizes),
                "{:.2f} to {:.2f}".format(*each.cpu_s),
                f"{each.growth[0]:.1f}",
                " to ".join(f"{peak / 2**20:.1f}" for peak in each.peak_bytes),
                f"{each.growth[1]:.1f}",
                "linear" if max(each.growth) <= GROWTH_MAX else "NOT LINEAR",
            ]
            for each in result.scaling
        ]
        print_table(columns, rows, "Total cost at 10 times the size")
    print(f"\nload average at the end {result.load}")


def growth_factors(costs: Sequence[Cost]) -> list[list[str]]:
    """Return the growth factor of each cost that must stay constant."""
    return [_verdict(each) for each in grown(costs)]


def is_flat(each: GrowthFactor) -> bool:
    """Return whether the growth is within the limit."""
    return each.times <= RATIO_MAX[each.by]


def _verdict(each: GrowthFactor) -> list[str]:
    found = "flat" if is_flat(each) else "NOT FLAT"
    most = f"up to {RATIO_MAX[each.by]}"
    return [each.part, each.machine, each.by, f"{each.times:.3f}", most, found]


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the measurement."""
    parser = argparse.ArgumentParser(description=__doc__)
    every = [*PARTS, *SERVED_PARTS, "scaling"]
    parser.add_argument(
        "--parts", nargs="+", choices=every, default=every, help="dimensions to measure"
    )
    parser.add_argument("--rounds", type=int, default=ROUNDS)
    parser.add_argument("--counters", action="store_true", help="count calls, and skip timing")
    parser.add_argument("--scale", type=float, default=1.0, help="factor for log and scaling sizes")
    parser.add_argument("--directory", type=Path, help="parent directory for data")
    parser.add_argument("--json", type=Path, help="output file for the results")
    options = parser.parse_args(arguments)
    costs: list[Cost] = []
    served: list[ClusterCost] = []
    scaling: list[Scaling] = []
    for part in (each for each in PARTS if each in options.parts):
        for machine in (CONFIG, MINIMAL):
            shapes = [
                scaled(shape, options.scale) for shape in PARTS[part] if shape.machine == machine
            ]
            costs += in_one_process(
                shapes, options.rounds, options.directory, counters=options.counters
            )
    if not options.counters:
        if "connections" in options.parts:
            served += by_connections(options.rounds, options.directory)
        if "replicas" in options.parts:
            served += by_replicas(options.rounds, options.directory)
        if "scaling" in options.parts:
            scaling += measure(options.rounds, options.scale)
    result = Growth(tuple(costs), tuple(served), load_average(), tuple(scaling))
    show(result)
    if options.json is not None:
        write_results(options.json, description(options.directory or Path.cwd()), result)
    linear = all(max(each.growth) <= GROWTH_MAX for each in scaling)
    if not linear or not all(map(is_flat, grown(costs))):
        sys.exit(1)


if __name__ == "__main__":
    main()
