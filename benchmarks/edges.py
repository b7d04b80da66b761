"""Many edges of one cluster, on this machine, with real sockets.

``python -m benchmarks.edges [--edges N] [--processes P] [--json FILE]`` starts three replicas and N
edges in P processes, and prints how soon all have a change, what an idle edge costs, and what the
cluster writes with and without them. An edge's log is in memory: they would wait for one disk,
where elsewhere each has its own. Likewise their processes run only where the cluster leaves a core
idle, while that is written to. Beside times stand processor seconds, which say more where others
use the machine. For the same reason writes with and without edges take turns: without them, their
processes stand still.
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

from benchmarks.cluster import Cluster, founded, load_average, write_figures
from benchmarks.peers.children import ClusterFailed
from benchmarks.peers.machine import cpu_s, description, rss_mib
from benchmarks.peers.progress import say
from benchmarks.writers import writing
from paxos import service
from statemachines.edge_config.client import put_command

CHANGES = 10
SETTLE_S = 20.0
"""Until all edges have reported, and left the leader."""
IDLE_S = 10.0
TURNS = 7
WRITES_S = 2.0
"""Short enough that no edge is given up while it stands still."""
CATCH_UP_S = 3.0
"""Until what an edge has put off is done."""
OUTSTANDING = 64


@dataclass(frozen=True, slots=True)
class Figures:
    """What came out.

    Attributes:
        edges: How many there were.
        start_s: Until all had their first copy.
        p50_ms, p99_ms: From a change's submission until an edge had it; the median of all changes.
        change_cpu_ms: Processor time that an edge takes for a change.
        idle_cpu_ms: What it takes per second while nothing changes.
        idle_kb: Memory of all replicas per idle edge.
        writes_per_s: Without edges and with them, the medians.
        writes_ratio: With them, to without them in the turn before; the median.
        load: Processes that wanted to run, on average, at the end.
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
                    *(sys.executable, "-m", "benchmarks.edge_worker", urls),
                    *(str(data), str(first), str(following - first)),
                ],
            )
            for first, following in pairwise(firsts)
        ]
        for process in self._processes:
            self._hear(process, "ready")

    def change(self) -> list[float]:
        """Change what concerns all edges; return how long each took to have it, in order."""
        for process in self._processes:
            assert process.stdin is not None
            process.stdin.write("watch\n")
            process.stdin.flush()
        for process in self._processes:
            self._hear(process, "watching")
        began = trio.run(put, urls_of(self._cluster))
        moments = [each for process in self._processes for each in json.loads(self._hear(process))]
        return sorted(moment - began for moment in moments)

    def _hear(self, process: subprocess.Popen[str], wanted: str = "") -> str:
        """Return the next line of a process.

        Raises:
            ClusterFailed: It has ended, or said something else.
        """
        assert process.stdout is not None
        line = process.stdout.readline().strip()
        if not line or (wanted and line != wanted):
            log = (self._cluster.owned.directory / "talk.log").read_text()
            raise ClusterFailed(f"a process with edges said {line!r}, or ended: {log[-1000:]}")
        return line

    def cpu_s(self) -> float:
        """Return what they have used of the processors so far."""
        return sum(cpu_s(process.pid) for process in self._processes)

    def yield_cores(self) -> None:
        """Let them run only where nobody else wants to, from now on."""
        for process in self._processes:
            os.setpriority(os.PRIO_PROCESS, process.pid, 19)

    def tell(self, number: signal.Signals) -> None:
        """Stop them all, or let them go on."""
        for process in self._processes:
            process.send_signal(number)

    def end(self) -> None:
        """End them all."""
        for process in self._processes:
            self._cluster.owned.end(process)


def urls_of(cluster: Cluster) -> list[str]:
    """Return where the replicas listen."""
    return [f"tcp://127.0.0.1:{port}" for port in cluster.ports[:3]]


async def put(urls: Sequence[str]) -> float:
    """Change what concerns all edges; return when that began."""
    async with service.open_client(urls) as client:
        await client.barrier()  # the connection is there
        began = time.monotonic()
        await client.config.put("global/setting", began)
        return began


async def writes_per_s(urls: Sequence[str]) -> float:
    """Write for a while what concerns no edge."""
    commands = (put_command(f"elsewhere/{number % 1000}", b"x" * 100) for number in count())
    async with writing(urls, commands, 1, OUTSTANDING) as writers:
        await trio.sleep(1)
        began = time.monotonic()
        await trio.sleep(WRITES_S)
        return writers.phase(began, time.monotonic()).writes_per_s


def writes_in_turns(cluster: Cluster, edges: Edges) -> tuple[list[float], list[float]]:
    """Write while the edges stand still, and while they run, again and again."""
    urls, without, beside = urls_of(cluster), [], []
    for _ in range(TURNS):
        edges.tell(signal.SIGSTOP)
        without.append(trio.run(writes_per_s, urls))
        edges.tell(signal.SIGCONT)
        time.sleep(CATCH_UP_S)
        beside.append(trio.run(writes_per_s, urls))
    return without, beside


def measure(cluster: Cluster, number: int, processes: int) -> Figures:
    """Run edges beside a cluster that has been written to."""
    urls = urls_of(cluster)
    trio.run(put, urls)
    trio.run(writes_per_s, urls)
    say(f"{number} edges start")
    kept_mib, began = sum(map(rss_mib, cluster.pids)), time.monotonic()
    edges = Edges(cluster, number, processes)
    start_s = time.monotonic() - began
    say(f"started in {start_s:.0f} s")
    time.sleep(SETTLE_S)
    clock = edges.cpu_s()
    time.sleep(IDLE_S)
    idle_cores = (edges.cpu_s() - clock) / IDLE_S
    idle_kb = (sum(map(rss_mib, cluster.pids)) - kept_mib) * 1024 / number
    clock, began = edges.cpu_s(), time.monotonic()
    changes = [edges.change() for _ in range(CHANGES)]
    change_cpu_s = edges.cpu_s() - clock - idle_cores * (time.monotonic() - began)
    edges.yield_cores()
    without, beside = writes_in_turns(cluster, edges)
    edges.end()
    return Figures(
        edges=number,
        start_s=round(start_s, 1),
        p50_ms=round(median(quantile(each, 0.5) for each in changes) * 1000),
        p99_ms=round(median(quantile(each, 0.99) for each in changes) * 1000),
        change_cpu_ms=round(change_cpu_s * 1000 / CHANGES / number, 2),
        idle_cpu_ms=round(idle_cores * 1000 / number, 2),
        idle_kb=round(idle_kb, 1),
        writes_per_s=(median(without), median(beside)),
        writes_ratio=round(median(b / a for a, b in zip(without, beside, strict=True)), 2),
        load=load_average(),
    )


def quantile(ordered: Sequence[float], share: float) -> float:
    """Return what a share of the values does not exceed."""
    return ordered[ceil(share * len(ordered)) - 1]


def table(found: Figures) -> str:
    """Return the figures for people."""
    without, beside = found.writes_per_s
    return f"""\
{found.edges} edges, which started in {found.start_s} s; load {found.load}
a change reaches them  p50 {found.p50_ms} ms, p99 {found.p99_ms} ms; asked 1000
writes of the cluster  {found.writes_ratio} of those without edges; asked 0.8
                       ({beside:.0f}/s with them, {without:.0f} without)
memory of replicas     {found.idle_kb} KB per idle edge; asked 60
processor time an edge {found.change_cpu_ms} ms per change, {found.idle_cpu_ms} ms/s idle"""


def main(arguments: Sequence[str] | None = None) -> None:
    """Measure, and print."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--edges", type=int, default=1000)
    parser.add_argument("--processes", type=int, default=4)
    parser.add_argument("--json", type=Path)
    options = parser.parse_args(arguments)
    with founded("edges", 3, None) as cluster:
        cluster.serve_all()
        machine = description(cluster.owned.directory)
        found = measure(cluster, options.edges, options.processes)
    print(table(found))
    if options.json:
        write_figures(options.json, machine, found)


if __name__ == "__main__":
    main()
