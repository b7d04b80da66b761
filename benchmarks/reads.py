"""Read throughput of three replicas: at the leader, at any replica, and with bounded staleness.

One client per replica reads a single key. All processes share this machine, so the table also
estimates the throughput with one CPU per replica: reads per CPU second of the busiest replica.

    python -m benchmarks.reads
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

import trio
import trio.testing

import paxos
from benchmarks.support.cluster import load_average, temporary_cluster
from benchmarks.support.read_rounds import (
    KEY,
    argument_parser,
    count_reads,
)
from statemachines.edge_config.client import get_query, put_command

NODES = (1, 2, 3)
QUERY = get_query(KEY)

KINDS: dict[str, tuple[bool, dict[str, Any]]] = {
    "linearizable, at the leader": (False, {}),
    "linearizable, at any replica": (True, {}),
    "`max_age=0.5`, at any replica": (True, {"max_age": 0.5}),
}
"""Whether each client prefers a replica of its own, and its read options."""


async def _reads(config: Path, kind: str, tasks: int, seconds: float) -> int:
    """Return the number of reads completed in ``seconds``."""
    spread, read_options = KINDS[kind]
    reads, end = 0, 0.0

    async def read_near(node: int, started: trio.Event) -> None:
        nonlocal reads
        async with paxos.open_client(config, near=node if spread else None) as client:
            read = partial(client.read, "config", QUERY, **read_options)
            await read()
            await started.wait()
            count = await count_reads(read, tasks, end)
            reads += count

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
    parser = argument_parser(__doc__)
    options = parser.parse_args(arguments)
    loads = [(kind, tasks) for kind in KINDS for tasks in options.in_flight]
    rates: dict[tuple[str, int], list[float]] = {load: [] for load in loads}
    served: dict[tuple[str, int], list[float]] = {load: [] for load in loads}
    with temporary_cluster("reads", len(NODES), options.directory) as cluster:
        cluster.serve_all()
        with paxos.blocking.open_client(cluster.config) as client:
            client.submit("config", put_command(KEY, b"25"))
            for _ in range(options.rounds):
                for load in loads:
                    before = _cpu_s(client)
                    count = trio.run(partial(_reads, cluster.config, *load, options.seconds))
                    rates[load].append(count / options.seconds)
                    used = (after - at for after, at in zip(_cpu_s(client), before, strict=True))
                    served[load].append(count / max(used))
    print("| reads | in flight per client | per second here | with a processor each |")
    print("|---|---:|---:|---:|")
    for load in loads:
        here, apart = (statistics.median(found[load]) for found in (rates, served))
        print(f"| {load[0]} | {load[1]} | {here:,.0f} | {apart:,.0f} |")
    print(f"\nmedians of {options.rounds} rounds; load average at the end {load_average()}")


if __name__ == "__main__":
    main()
