"""Linearizable and bounded-staleness read throughput at a follower far from the leader.

A proxy delays the traffic between replicas. A writer at the leader changes the value ten times per
second. ``benchmarks.reads`` measures reads without the delay.

    python -m benchmarks.far_reads
"""

from __future__ import annotations

import argparse
import itertools
import tempfile
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path

import trio

import paxos
from benchmarks.support.read_rounds import (
    KEY,
    argument_parser,
    print_header,
    print_row,
    read_rates,
)
from jepsen_like.live.cluster import LiveCluster, open_cluster
from jepsen_like.live.network import Link, LinkConditions, node_endpoint

MACHINES = {"config": "statemachines.edge_config:EdgeConfig"}


async def _read(url: str, in_flight: int, rounds: int, seconds: float) -> list[float]:
    async with paxos.open_client(url, near=url) as client:
        return await read_rates(client, in_flight, rounds, seconds)


async def _write(cluster: LiveCluster) -> None:
    async with paxos.open_client(cluster.urls[await cluster.wait_for_leader(30)]) as client:
        for value in itertools.count():
            await client.config.put(KEY, value)
            await trio.sleep(0.1)


async def _measure(
    directory: Path, reader: ProcessPoolExecutor, options: argparse.Namespace
) -> None:
    async with (
        open_cluster(directory, machines=MACHINES) as cluster,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(_write, cluster)
        links = [
            Link(*pair) for pair in itertools.permutations(map(node_endpoint, cluster.nodes), 2)
        ]
        print_header("one-way delay, ms")
        for delay_ms, tasks in itertools.product(options.delays_ms, options.in_flight):
            cluster.network.set_conditions(links, LinkConditions(delay_s=delay_ms / 1e3))
            leader = await cluster.wait_for_leader(30)
            url = next(url for node, url in cluster.urls.items() if node != leader)
            work = reader.submit(trio.run, _read, url, tasks, options.rounds, options.seconds)
            print_row(f"{delay_ms:g}", tasks, await trio.to_thread.run_sync(work.result))
        nursery.cancel_scope.cancel()


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the measurement."""
    parser = argument_parser(__doc__)
    parser.add_argument("--delays-ms", type=float, nargs="+", default=[1, 5], help="one way")
    options = parser.parse_args(arguments)
    # The reader runs in its own process, so that it does not stall the proxy.
    with (
        tempfile.TemporaryDirectory(dir=options.directory) as directory,
        ProcessPoolExecutor(1, get_context("spawn")) as reader,
    ):
        trio.run(_measure, Path(directory), reader, options)


if __name__ == "__main__":
    main()
