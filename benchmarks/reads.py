"""Reads per second of three replicas: at the leader, at any replica, and of a bounded age.

A client near each replica reads one value, from as many tasks as are named. Replicas and clients
share this machine here. So it also tells what the replicas could serve if each had a processor of
its own: reads per second of processor time of the busiest one. The kinds take turns, so that what
else the machine does disturbs all alike.

    python -m benchmarks.reads
"""

from __future__ import annotations

import argparse
import statistics
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

import trio
import trio.testing

import paxos
from benchmarks.cluster import founded, load_average
from statemachines.edge_config.client import get_query, put_command

NODES = (1, 2, 3)
QUERY = get_query("site-7/fps")

KINDS: dict[str, tuple[bool, dict[str, Any]]] = {
    "linearizable, at the leader": (False, {}),
    "linearizable, at any replica": (True, {}),
    "`max_age=0.5`, at any replica": (True, {"max_age": 0.5}),
}
"""Whether each client prefers a replica of its own, and what it asks for."""


async def _reads(config: Path, kind: str, tasks: int, seconds: float) -> int:
    """Read for so many seconds; return how often."""
    spread, fresh = KINDS[kind]
    reads, end = 0, 0.0

    async def read(client: paxos.Client) -> None:
        nonlocal reads
        while time.monotonic() < end:
            await client.read("config", QUERY, **fresh)
            reads += 1

    async def read_near(node: int, started: trio.Event) -> None:
        async with paxos.open_client(config, near=node if spread else None) as client:
            await client.read("config", QUERY, **fresh)
            await started.wait()
            async with trio.open_nursery() as nursery:
                for _ in range(tasks):
                    nursery.start_soon(read, client)

    started = trio.Event()
    async with trio.open_nursery() as nursery:
        for node in NODES:
            nursery.start_soon(read_near, node, started)
        await trio.testing.wait_all_tasks_blocked(0.2)
        end = time.monotonic() + seconds
        started.set()
    return reads


def _cpu_s(client: paxos.blocking.Client) -> list[float]:
    """Return how much processor time each replica has used."""
    return [float(each["cpu_s"]) for each in client.status().values()]


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the measurement."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--turns", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1.0, help="of each turn")
    parser.add_argument("--tasks", type=int, nargs="+", default=[1, 64], help="of each client")
    parser.add_argument("--directory", type=Path, help="where data is kept")
    options = parser.parse_args(arguments)
    loads = [(kind, tasks) for kind in KINDS for tasks in options.tasks]
    rates: dict[tuple[str, int], list[float]] = {load: [] for load in loads}
    served: dict[tuple[str, int], list[float]] = {load: [] for load in loads}
    with founded("reads", len(NODES), options.directory) as cluster:
        cluster.serve_all()
        with paxos.blocking.open_client(cluster.config) as client:
            client.submit("config", put_command("site-7/fps", b"25"))
            for _ in range(options.turns):
                for load in loads:
                    before = _cpu_s(client)
                    count = trio.run(partial(_reads, cluster.config, *load, options.seconds))
                    rates[load].append(count / options.seconds)
                    used = (after - at for after, at in zip(_cpu_s(client), before, strict=True))
                    served[load].append(count / max(used))
    print("| reads | tasks of each client | per second here | with a processor each |")
    print("|---|---:|---:|---:|")
    for load in loads:
        here, apart = (statistics.median(found[load]) for found in (rates, served))
        print(f"| {load[0]} | {load[1]} | {here:,.0f} | {apart:,.0f} |")
    print(f"\nmedians of {options.turns} turns; load average at the end {load_average()}")


if __name__ == "__main__":
    main()
