"""Writes per second of an inventory service with an embedded replica, and on PySyncObj.

Each system runs as three asyncio processes on loopback, and the leader's process generates the
load. The systems run in turns, each time with new processes. A run takes about three minutes.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from importlib import metadata
from pathlib import Path

import trio

from benchmarks.peers import page
from benchmarks.peers.figures import EMBEDDED_LEVELS, OURS, PYSYNCOBJ, embedded_rate
from benchmarks.peers.rounds import Results, run_rounds
from benchmarks.support.children import ClusterFailed
from paxos import cluster
from paxos.testing.processes import ReplicaProcesses, free_base_port, replica_processes

NODES = (1, 2, 3)
WARM_UP_S = 0.5
TIMEOUT_S = 30.0
"""The limit for an election, and for a response beyond the duration of its load."""

DURABILITY = (
    "multipaxos acknowledges a write after an fsync on a majority.\n"
    "PySyncObj acknowledges a write once a majority has copied it to a memory-mapped journal,"
    " without an fsync."
)


async def ask(processes: ReplicaProcesses, node: int, **request: float) -> dict[str, float]:
    """Send a request to a worker, and return its response."""
    with trio.fail_after(TIMEOUT_S + request.get("seconds", 0)):
        answer = await processes.send_request(node, request)
    if answer is None:
        raise ClusterFailed(f"node {node} exited: {processes.log_tail(node)}")
    return answer


async def find_leader(processes: ReplicaProcesses) -> int:
    """Wait until a worker leads, and return its node ID."""
    with trio.fail_after(TIMEOUT_S):
        while True:
            for node in NODES:
                if (await ask(processes, node))["leads"]:
                    return node
            await trio.sleep(0.1)


@asynccontextmanager
async def open_workers(
    system: str,
    directory: Path,
    release: Path | None = None,
    machine: str = "benchmarks.support.inventory:machine",
) -> AsyncIterator[ReplicaProcesses]:
    """Run a new cluster of three processes, with this tree or with an unpacked release."""
    python = [sys.executable]
    if release is not None:
        python = ["env", f"PYTHONPATH={release}:{Path(__file__).parents[1]}", *python, "-P"]
    port = free_base_port(len(NODES))
    if system == OURS:
        machines = {"inventory": machine}
        made = cluster.bootstrap_cluster(
            directory, replicas=len(NODES), machines=machines, base_port=port
        )
        if release is not None:
            program = "from paxos.core.config import FEATURE; print(FEATURE)"
            level = await trio.run_process([*python, "-c", program], capture_stdout=True)
            made.path.write_text(cluster.dump(replace(made, feature=int(level.stdout))))

    def command(node: int) -> list[str]:
        worker = [*python, "-m", "benchmarks.workers.embedded"]
        return [*worker, system, str(directory), str(port), str(node)]

    async with replica_processes(command, directory, accepts_requests=True) as processes:
        await processes.start_all(NODES)
        yield processes


async def measure_rate(processes: ReplicaProcesses, in_flight: int, seconds: float) -> float:
    """Return the leader's writes per second, after a warm-up."""
    load = partial(ask, processes, await find_leader(processes), in_flight=in_flight)
    await load(seconds=min(WARM_UP_S, seconds))
    return (await load(seconds=seconds))["writes_per_s"]


async def measure(system: str, directory: Path, seconds: float) -> Results:
    """Start three processes, and return their writes per second for each number in flight."""
    async with open_workers(system, directory) as processes:
        return {
            embedded_rate(count): await measure_rate(processes, count, seconds)
            for count in EMBEDDED_LEVELS
        }


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1.5, help="per measurement")
    parser.add_argument("--directory", type=Path, help="where to put the logs; not a tmpfs")
    parser.add_argument("--page", action="store_true", help=f"update {page.PAGE_NAME}")
    options = parser.parse_args(arguments)
    try:
        version = metadata.version("pysyncobj")
    except metadata.PackageNotFoundError:
        raise SystemExit("PySyncObj is not installed: pip install pysyncobj") from None

    def turn(system: str) -> Iterator[Results]:
        with tempfile.TemporaryDirectory(dir=options.directory) as directory:
            yield trio.run(measure, system, Path(directory), options.seconds)

    systems = (OURS, *PYSYNCOBJ)
    record = run_rounds(systems, turn, options.rounds, options.seconds, options.directory)
    record["versions"] = {OURS: metadata.version(OURS), "PySyncObj": version}
    print(f"{page.embedded_section(record)}\n\n{DURABILITY}")
    page.finish("embedded", record, updates_pages=options.page)


if __name__ == "__main__":
    main()
