"""Writes per second of the tutorial's inventory with an embedded replica, and on PySyncObj.

Each system runs as three asyncio processes on loopback, and the leader's process generates the
load. The systems run in turns, each time with new processes. A run takes about three minutes.

    pip install pysyncobj
    python -m benchmarks.embedded
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from importlib import metadata
from pathlib import Path

import trio

from benchmarks.cluster import load_average
from benchmarks.embedded_worker import OURS, SYSTEMS
from paxos import cluster
from paxos.testing.processes import ReplicaProcesses, free_base_port, replica_processes

NODES = (1, 2, 3)
IN_FLIGHT = (1, 16, 64, 1024)
WARM_UP_S = 0.5
ELECTION_TIMEOUT_S = 30.0

DURABILITY = (
    "multipaxos acknowledges a write after an fsync on a majority.\n"
    "PySyncObj acknowledges a write once a majority has copied it to a memory-mapped journal,"
    " without an fsync."
)


async def _ask(processes: ReplicaProcesses, node: int, **question: float) -> dict[str, float]:
    answer = await processes.ask(node, question)
    if answer is None:
        raise SystemExit(f"node {node} exited:\n{processes.log_tail(node)}")
    return answer


async def _leader(processes: ReplicaProcesses) -> int:
    with trio.fail_after(ELECTION_TIMEOUT_S):
        while True:
            for node in NODES:
                if (await _ask(processes, node))["leads"]:
                    return node
            await trio.sleep(0.1)


async def measure(system: str, directory: Path, seconds: float) -> dict[int, float]:
    """Start three processes, and return their writes per second for each number in flight."""
    port = free_base_port(len(NODES))
    if system == OURS:
        machines = {"inventory": "examples.inventory.inventory:machine"}
        cluster.found(directory, replicas=len(NODES), machines=machines, base_port=port)

    def command(node: int) -> list[str]:
        worker = [sys.executable, "-m", "benchmarks.embedded_worker"]
        return [*worker, system, str(directory), str(port), str(node)]

    rates = {}
    async with replica_processes(command, directory, asked=True) as processes:
        await processes.start_all(NODES)
        for count in IN_FLIGHT:
            load = partial(_ask, processes, await _leader(processes), in_flight=count)
            await load(seconds=min(WARM_UP_S, seconds))
            rates[count] = (await load(seconds=seconds))["writes_per_s"]
    return rates


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=3.0, help="per measurement")
    parser.add_argument("--directory", type=Path, help="where to put the logs; not a tmpfs")
    options = parser.parse_args(arguments)
    try:
        version = metadata.version("pysyncobj")
    except metadata.PackageNotFoundError:
        raise SystemExit("PySyncObj is not installed: pip install pysyncobj") from None
    print(f"PySyncObj {version}, load average {load_average()}", file=sys.stderr)
    rates: dict[tuple[str, int], list[float]] = defaultdict(list)
    for turn in range(options.rounds):
        first = turn % len(SYSTEMS)
        for system in (*SYSTEMS[first:], *SYSTEMS[:first]):
            with tempfile.TemporaryDirectory(dir=options.directory) as directory:
                measured = trio.run(measure, system, Path(directory), options.seconds)
            for count, rate in measured.items():
                rates[system, count].append(rate)
            print(system, *(f"{rate:,.0f}" for rate in measured.values()), file=sys.stderr)
    print("| writes in flight |", " | ".join(SYSTEMS), "|")
    print("|---" * (1 + len(SYSTEMS)) + "|")
    for count in IN_FLIGHT:
        medians = (statistics.median(rates[system, count]) for system in SYSTEMS)
        print(f"| {count:,} |", " | ".join(f"{each:,.0f}" for each in medians), "|")
    print(f"\nMedian writes per second of {options.rounds} rounds of {options.seconds:g} s.")
    print(DURABILITY)


if __name__ == "__main__":
    main()
