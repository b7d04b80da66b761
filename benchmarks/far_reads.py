"""Reads per second at a site that is far from the leader: linearizable, and with a bound.

The reader is beside a follower. What replicas send each other goes through a proxy that delays it;
a writer beside the leader changes the value ten times in a second. The kinds of read take turns.
``benchmarks.reads`` has the same question without any distance.

    python -m benchmarks.far_reads
"""

from __future__ import annotations

import argparse
import itertools
import statistics
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path

import trio

import paxos
from jepsen_like.live.cluster import LiveCluster, open_cluster
from jepsen_like.live.network import Link, LinkConditions, node_endpoint

KEY = "site-7/fps"
MAX_AGE_S = 0.5
MACHINES = {"config": "statemachines.edge_config:EdgeConfig"}


async def _rate(client: paxos.Client, max_age: float | None, tasks: int, seconds: float) -> float:
    await client.config.get(KEY, max_age=max_age)
    reads, began = 0, time.monotonic()

    async def read() -> None:
        nonlocal reads
        while time.monotonic() < began + seconds:
            await client.config.get(KEY, max_age=max_age)
            reads += 1

    async with trio.open_nursery() as nursery:
        for _ in range(tasks):
            nursery.start_soon(read)
    return reads / (time.monotonic() - began)


async def _in_turns(url: str, tasks: int, turns: int, seconds: float) -> list[float]:
    """Return the medians: linearizable reads per second, those with a bound, and their ratio."""
    found = []
    async with paxos.open_client(url, near=url) as client:
        for _ in range(turns):
            strict = await _rate(client, None, tasks, seconds)
            bounded = await _rate(client, MAX_AGE_S, tasks, seconds)
            found.append((strict, bounded, bounded / strict))
    return [statistics.median(column) for column in zip(*found, strict=True)]


async def _write(cluster: LiveCluster) -> None:
    async with paxos.open_client(cluster.urls[await cluster.wait_leader(30)]) as client:
        for value in itertools.count():
            await client.config.put(KEY, value)
            await trio.sleep(0.1)


async def _measure(
    directory: Path, reader: ProcessPoolExecutor, options: argparse.Namespace
) -> None:
    async with open_cluster(directory, machines=MACHINES) as cluster, trio.open_nursery() as beside:
        beside.start_soon(_write, cluster)
        links = [
            Link(*pair) for pair in itertools.permutations(map(node_endpoint, cluster.nodes), 2)
        ]
        print("| ms one way | tasks | linearizable | `max_age=0.5` | times |")
        print("|---:|---:|---:|---:|---:|")
        for delay_ms, tasks in itertools.product(options.delays_ms, options.tasks):
            cluster.network.set_conditions(links, LinkConditions(delay_s=delay_ms / 1e3))
            leader = await cluster.wait_leader(30)
            url = next(url for node, url in cluster.urls.items() if node != leader)
            work = reader.submit(trio.run, _in_turns, url, tasks, options.turns, options.seconds)
            strict, bounded, ratio = await trio.to_thread.run_sync(work.result)
            print(f"| {delay_ms:g} | {tasks} | {strict:,.0f} | {bounded:,.0f} | {ratio:.1f} |")
        beside.cancel_scope.cancel()


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the measurement."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--turns", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1.0, help="of each turn")
    parser.add_argument("--tasks", type=int, nargs="+", default=[1, 64], help="that read")
    parser.add_argument("--delays-ms", type=float, nargs="+", default=[1, 5], help="one way")
    options = parser.parse_args(arguments)
    # The reader has a process of its own: in this one it would hold the proxy up.
    with (
        tempfile.TemporaryDirectory() as directory,
        ProcessPoolExecutor(1, get_context("spawn")) as reader,
    ):
        trio.run(_measure, Path(directory), reader, options)


if __name__ == "__main__":
    main()
