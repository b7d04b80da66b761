"""Monitoring overhead: write throughput at full load, with and without scraping.

``python -m benchmarks.monitoring`` fetches each replica's metrics, health and readiness every 5 s,
and one dashboard every 2 s, as a browser does. It alternates many short turns, because the noise is
larger than the effect. The flight recorder is always on, so its event count is reported.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Sequence
from contextlib import closing
from http.client import HTTPConnection
from itertools import cycle
from statistics import mean, stdev

import trio

from benchmarks.support.children import ClusterFailed, free_ports
from benchmarks.support.cluster import load_average, temporary_cluster
from benchmarks.support.writers import writing
from paxos import cluster as cluster_file
from paxos.cluster import ClusterFile
from paxos.logging.flight_recorder import read_events
from statemachines.edge_config.client import put_command

TURN_S = 0.5
PAGE_TURNS, PROBE_TURNS = 4, 10
"""The intervals, in monitored turns, between dashboard requests and between probes."""

CONNECTIONS, OUTSTANDING = 4, 64


def scrape(file: ClusterFile, turn: int) -> None:
    """Send the requests that are due in a monitored turn."""
    asked = [(1, "/status.json")] if turn % PAGE_TURNS == 0 else []
    if (node := turn % PROBE_TURNS) in file.urls:
        asked += [(node, path) for path in ("/metrics", "/healthz", "/readyz")]
    for node, path in asked:
        with closing(HTTPConnection(file.http(node), timeout=10)) as connection:
            connection.request("GET", path)
            answer = connection.getresponse()
            text = answer.read()
        if answer.status != 200:
            raise ClusterFailed(f"{path} of node {node}: {text!r}")


async def in_turns(file: ClusterFile, pairs: int) -> tuple[list[float], list[float], int]:
    """Return each turn's throughput without and with monitoring, and the event count."""

    def events() -> int:
        return sum(len(read_events(file.data_directory(node))) for node in file.urls)

    commands = cycle([put_command(f"site-{n % 50}/{n}", b"x" * 64) for n in range(1000)])
    rates: dict[bool, list[float]] = {False: [], True: []}
    async with writing(list(file.urls.values()), commands, CONNECTIONS, OUTSTANDING) as writers:
        await trio.sleep(2)
        before = events()
        for turn in range(pairs):
            for is_watched in sorted(rates, reverse=bool(turn % 2)):
                writers.done.clear()
                began, until = time.monotonic(), trio.current_time() + TURN_S
                if is_watched:
                    await trio.to_thread.run_sync(scrape, file, turn)
                await trio.sleep_until(until)
                rates[is_watched].append(len(writers.done) / (time.monotonic() - began))
    return rates[False], rates[True], events() - before


def main(arguments: Sequence[str] | None = None) -> None:
    """Measure, and print."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--pairs", type=int, default=180, help="pairs of one-second turns")
    pairs = parser.parse_args(arguments).pairs
    pages = ("--http", f"127.0.0.1:{free_ports(3)[0]}")
    with temporary_cluster("monitoring", 3, None, options=pages) as cluster:
        cluster.serve_all()
        baseline, watched, events = trio.run(in_turns, cluster_file.load(cluster.config), pairs)
    costs = [(a - w) / mean(baseline) for a, w in zip(baseline, watched, strict=True)]
    print(f"writes per second: {mean(baseline):,.0f} alone, {mean(watched):,.0f} watched")
    print(f"cost {mean(costs):.1%}, standard error {stdev(costs) / pairs**0.5:.1%}; asked 3%")
    print(f"events recorded meanwhile: {events}; load {load_average()}")


if __name__ == "__main__":
    main()
