"""Linearizable and bounded-staleness read throughput at an embedded follower.

The other two replicas run on the same machine. A writer changes the value ten times per second.

    python -m benchmarks.local_reads
"""

from __future__ import annotations

import asyncio
import itertools
import threading
import time
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import trio

import paxos
from benchmarks.support.cluster import load_average, temporary_cluster
from benchmarks.support.read_rounds import (
    KEY,
    MAX_AGES,
    RunTasks,
    argument_parser,
    print_header,
    print_row,
    read_rates,
    trio_tasks,
)

EMBEDDED_NODE = 3


async def _asyncio_tasks(count: int, work: Callable[[], Awaitable[None]]) -> None:
    await asyncio.gather(*(work() for _ in range(count)))


async def _in_loop(
    run_tasks: RunTasks, config: Path, count: int, rounds: int, seconds: float
) -> list[float]:
    async with paxos.open_node(config, EMBEDDED_NODE) as node:
        await node.client.read_barrier()
        return await read_rates(node.client, count, rounds, seconds, run_tasks)


def _in_threads(config: Path, count: int, rounds: int, seconds: float) -> list[float]:
    with paxos.blocking.open_node(config, EMBEDDED_NODE) as node, ThreadPoolExecutor(count) as pool:

        def read(max_age: float | None) -> float:
            reads, began = 0, time.monotonic()
            while time.monotonic() < began + seconds:
                node.client.config.get(KEY, max_age=max_age)
                reads += 1
            return reads / seconds

        node.client.read_barrier()
        return [sum(pool.map(read, [max_age] * count)) for max_age in MAX_AGES * rounds]


RUNNERS: dict[str, Callable[[Path, int, int, float], list[float]]] = {
    "trio": lambda *args: trio.run(_in_loop, trio_tasks, *args),
    "asyncio": lambda *args: asyncio.run(_in_loop(_asyncio_tasks, *args)),
    "threads": _in_threads,
}


def _write(config: Path, stop: threading.Event) -> None:
    with paxos.blocking.open_client(config) as client:
        for value in itertools.count():
            client.config.put(KEY, value)
            if stop.wait(0.1):
                return


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the measurement."""
    parser = argument_parser(__doc__)
    options = parser.parse_args(arguments)
    stop = threading.Event()
    with (
        temporary_cluster("local", EMBEDDED_NODE, options.directory) as cluster,
        ThreadPoolExecutor(1) as writer,
    ):
        for node in range(1, EMBEDDED_NODE):
            cluster.serve(node)
        cluster.wait_for_leader()
        writing = writer.submit(_write, cluster.config, stop)
        print_header("program")
        try:
            for (name, run), count in itertools.product(RUNNERS.items(), options.in_flight):
                rates = run(cluster.config, count, options.rounds, options.seconds)
                print_row(name, count, rates)
        finally:
            stop.set()
        writing.result()
    print(f"\nmedians of {options.rounds} rounds; load average at the end {load_average()}")


if __name__ == "__main__":
    main()
