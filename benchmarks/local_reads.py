"""Reads per second of a program that has a follower inside: linearizable, and with a bound.

The other two replicas are on the same machine, so that nothing is gained by distance; a writer
changes the value ten times in a second. The kinds of read take turns.

    python -m benchmarks.local_reads
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import statistics
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import trio

import paxos
from benchmarks.cluster import founded, load_average
from benchmarks.ways_of_calling import asyncio_tasks, trio_tasks

KEY = "site-7/fps"
MAX_AGE_S = 0.5
INSIDE = 3

Rates = list[float]
"""Per second: linearizable reads and those with a bound, one after the other in each turn."""


async def _in_loop(
    together: Callable[..., Any], config: Path, count: int, turns: int, seconds: float
) -> Rates:
    rates = []
    async with paxos.open_node(config, INSIDE) as node:

        async def read(max_age: float | None) -> None:
            while time.monotonic() < began + seconds:
                await node.client.config.get(KEY, max_age=max_age)
                rates[-1] += 1 / seconds

        await node.client.barrier()
        for max_age in (None, MAX_AGE_S) * turns:
            rates.append(0.0)
            began = time.monotonic()
            await together(count, partial(read, max_age))
    return rates


def _in_threads(config: Path, count: int, turns: int, seconds: float) -> Rates:
    with paxos.blocking.open_node(config, INSIDE) as node, ThreadPoolExecutor(count) as pool:

        def read(max_age: float | None) -> float:
            reads, began = 0, time.monotonic()
            while time.monotonic() < began + seconds:
                node.client.config.get(KEY, max_age=max_age)
                reads += 1
            return reads / seconds

        node.client.barrier()
        return [sum(pool.map(read, [max_age] * count)) for max_age in (None, MAX_AGE_S) * turns]


WAYS: dict[str, Callable[[Path, int, int, float], Rates]] = {
    "trio": lambda *given: trio.run(_in_loop, trio_tasks, *given),
    "asyncio": lambda *given: asyncio.run(_in_loop(asyncio_tasks, *given)),
    "threads": _in_threads,
}


def _write(config: Path, is_over: threading.Event) -> None:
    with paxos.blocking.open_client(config) as client:
        for value in itertools.count():
            client.config.put(KEY, value)
            if is_over.wait(0.1):
                return


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the measurement."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--turns", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1.0, help="of each turn")
    parser.add_argument("--under-way", type=int, nargs="+", default=[1, 16, 64])
    parser.add_argument("--directory", type=Path, help="where data is kept")
    options = parser.parse_args(arguments)
    is_over = threading.Event()
    with founded("local", INSIDE, options.directory) as cluster, ThreadPoolExecutor(1) as writer:
        for node in range(1, INSIDE):
            cluster.serve(node)
        cluster.wait_for_leader()
        writing = writer.submit(_write, cluster.config, is_over)
        print("| from | under way | linearizable | `max_age=0.5` | times |")
        print("|---|---:|---:|---:|---:|")
        try:
            for (name, way), count in itertools.product(WAYS.items(), options.under_way):
                rates = way(cluster.config, count, options.turns, options.seconds)
                strict, bounded = rates[::2], rates[1::2]
                ratio = statistics.median(b / s for b, s in zip(bounded, strict, strict=True))
                medians = " | ".join(
                    f"{statistics.median(each):,.0f}" for each in (strict, bounded)
                )
                print(f"| {name} | {count} | {medians} | {ratio:.1f} |")
        finally:
            is_over.set()
        writing.result()
    print(f"\nmedians of {options.turns} turns; load average at the end {load_average()}")


if __name__ == "__main__":
    main()
