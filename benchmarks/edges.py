"""Many edges of one cluster on this machine, with real sockets.

``python -m benchmarks.edges [--edges N] [--processes P] [--json FILE]`` starts three replicas, and
N edges in P processes. It prints the propagation latency, the cost of an idle edge, and the write
throughput with and without edges.

Real edges have their own disks and cores, so these keep their logs in memory, and run at idle
priority during the write load. To reduce noise from other processes, CPU times are reported too,
and the load alternates between suspended and running edges.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import count, pairwise
from math import ceil
from pathlib import Path
from statistics import median

import trio

from benchmarks.support.children import ClusterFailed
from benchmarks.support.cluster import Cluster, load_average, temporary_cluster, write_results
from benchmarks.support.machine import cpu_s, description, rss_mib
from benchmarks.support.progress import log_progress
from benchmarks.support.writers import writing
from paxos import service
from statemachines.edge_config.client import put_command

CHANGES = 10
SETTLE_S = 20.0
"""Until all edges have reported, and left the leader."""
IDLE_S = 10.0
TURNS = 7
WRITES_S = 2.0
"""Short enough that no suspended edge times out."""
CATCH_UP_S = 3.0
"""Time for a resumed edge to finish its overdue work."""
OUTSTANDING = 64


@dataclass(frozen=True, slots=True)
class Figures:
    """The results of a run.

    Attributes:
        edges: The number of edges.
        start_s: The time until all were synchronized.
        p50_ms, p99_ms: Latency from submission to an edge, as medians over all changes.
        change_cpu_ms: An edge's CPU time per change.
        idle_cpu_ms: An idle edge's CPU time per second.
        idle_kb: Memory of all replicas per idle edge.
        writes_per_s: Median throughput without and with edges.
        writes_ratio: The median ratio of throughput with edges to that without.
        load: The load average at the end.
    """

    edges: int
    start_s: float
    p50_ms: float
    p99_ms: float
    change_cpu_ms: float
    idle_cpu_ms: float
    idle_kb: float
    writes_per_s: tuple[float, float]
    writes_ratio: float
    load: float


class Edges:
    """Processes that run edges."""

    def __init__(self, cluster: Cluster, edges: int, processes: int) -> None:
        self._cluster = cluster
        urls, data = ",".join(urls_of(cluster)), cluster.owned.directory / "edges"
        firsts = [edges * number // processes for number in range(processes + 1)]
        self._processes = [
            cluster.owned.talk(
                [
                    *(sys.executable, "-m", "benchmarks.workers.edges", urls),
                    *(str(data), str(first), str(following - first)),
                ],
            )
            for first, following in pairwise(firsts)
        ]
        for process in self._processes:
            self._receive(process, "ready")

    def change(self) -> list[float]:
        """Change a key that all edges follow, and return the sorted latencies."""
        for process in self._processes:
            assert process.stdin is not None
            process.stdin.write("watch\n")
            process.stdin.flush()
        for process in self._processes:
            self._receive(process, "watching")
        began = trio.run(put, urls_of(self._cluster))
        moments = [
            each for process in self._processes for each in json.loads(self._receive(process))
        ]
        return sorted(moment - began for moment in moments)

    def _receive(self, process: subprocess.Popen[str], wanted: str = "") -> str:
        """Return a process's next line.

        Raises:
            ClusterFailed: The process exited, or printed an unexpected line.
        """
        assert process.stdout is not None
        line = process.stdout.readline().strip()
        if not line or (wanted and line != wanted):
            log = (self._cluster.owned.directory / "talk.log").read_text()
            raise ClusterFailed(f"a process with edges said {line!r}, or ended: {log[-1000:]}")
        return line

    def cpu_s(self) -> float:
        """Return the CPU seconds used so far."""
        return sum(cpu_s(process.pid) for process in self._processes)

    def yield_cores(self) -> None:
        """Switch the processes to idle priority."""
        for process in self._processes:
            os.setpriority(os.PRIO_PROCESS, process.pid, 19)

    def send_signal(self, number: signal.Signals) -> None:
        """Suspend or resume all processes."""
        for process in self._processes:
            process.send_signal(number)

    def end(self) -> None:
        """Stop all processes."""
        for process in self._processes:
            self._cluster.owned.end(process)


def urls_of(cluster: Cluster) -> list[str]:
    """Return the replicas' URLs."""
    return [f"tcp://127.0.0.1:{port}" for port in cluster.ports[:3]]


async def put(urls: Sequence[str]) -> float:
    """Change a key that all edges follow, and return the start time."""
    async with service.open_client(urls) as client:
        await client.read_barrier()  # the connection is there
        began = time.monotonic()
        await client.config.put("global/setting", began)
        return began


async def writes_per_s(urls: Sequence[str]) -> float:
    """Return the write throughput for keys that no edge follows."""
    commands = (put_command(f"elsewhere/{number % 1000}", b"x" * 100) for number in count())
    async with writing(urls, commands, 1, OUTSTANDING) as writers:
        await trio.sleep(1)
        began = time.monotonic()
        await trio.sleep(WRITES_S)
        return writers.phase(began, time.monotonic()).writes_per_s


def writes_in_turns(cluster: Cluster, edges: Edges) -> tuple[list[float], list[float]]:
    """Measure throughput alternately with suspended and running edges."""
    urls, without, with_edges = urls_of(cluster), [], []
    for _ in range(TURNS):
        edges.send_signal(signal.SIGSTOP)
        without.append(trio.run(writes_per_s, urls))
        edges.send_signal(signal.SIGCONT)
        time.sleep(CATCH_UP_S)
        with_edges.append(trio.run(writes_per_s, urls))
    return without, with_edges


def measure(cluster: Cluster, number: int, processes: int) -> Figures:
    """Measure edges on a populated cluster."""
    urls = urls_of(cluster)
    trio.run(put, urls)
    trio.run(writes_per_s, urls)
    log_progress(f"{number} edges start")
    kept_mib, began = sum(map(rss_mib, cluster.pids)), time.monotonic()
    edges = Edges(cluster, number, processes)
    start_s = time.monotonic() - began
    log_progress(f"started in {start_s:.0f} s")
    time.sleep(SETTLE_S)
    clock = edges.cpu_s()
    time.sleep(IDLE_S)
    idle_cores = (edges.cpu_s() - clock) / IDLE_S
    idle_kb = (sum(map(rss_mib, cluster.pids)) - kept_mib) * 1024 / number
    clock, began = edges.cpu_s(), time.monotonic()
    changes = [edges.change() for _ in range(CHANGES)]
    change_cpu_s = edges.cpu_s() - clock - idle_cores * (time.monotonic() - began)
    edges.yield_cores()
    without, with_edges = writes_in_turns(cluster, edges)
    edges.end()
    return Figures(
        edges=number,
        start_s=round(start_s, 1),
        p50_ms=round(median(quantile(each, 0.5) for each in changes) * 1000),
        p99_ms=round(median(quantile(each, 0.99) for each in changes) * 1000),
        change_cpu_ms=round(change_cpu_s * 1000 / CHANGES / number, 2),
        idle_cpu_ms=round(idle_cores * 1000 / number, 2),
        idle_kb=round(idle_kb, 1),
        writes_per_s=(median(without), median(with_edges)),
        writes_ratio=round(median(b / a for a, b in zip(without, with_edges, strict=True)), 2),
        load=load_average(),
    )


def quantile(ordered: Sequence[float], share: float) -> float:
    """Return a quantile of the values."""
    return ordered[ceil(share * len(ordered)) - 1]


def table(found: Figures) -> str:
    """Format the results."""
    without, with_edges = found.writes_per_s
    return f"""\
{found.edges} edges, which started in {found.start_s} s; load {found.load}
a change reaches them  p50 {found.p50_ms} ms, p99 {found.p99_ms} ms; asked 1000
writes of the cluster  {found.writes_ratio} of those without edges; asked 0.8
                       ({with_edges:.0f}/s with them, {without:.0f} without)
memory of replicas     {found.idle_kb} KB per idle edge; asked 60
processor time an edge {found.change_cpu_ms} ms per change, {found.idle_cpu_ms} ms/s idle"""


def main(arguments: Sequence[str] | None = None) -> None:
    """Measure, and print."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--edges", type=int, default=1000)
    parser.add_argument("--processes", type=int, default=4)
    parser.add_argument("--json", type=Path)
    options = parser.parse_args(arguments)
    with temporary_cluster("edges", 3, None) as cluster:
        cluster.serve_all()
        machine = description(cluster.owned.directory)
        found = measure(cluster, options.edges, options.processes)
    print(table(found))
    if options.json:
        write_results(options.json, machine, found)


if __name__ == "__main__":
    main()
