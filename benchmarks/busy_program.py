"""Scheduling delay of an embedded node while the program blocks its asyncio loop.

A node keeps its leadership if the delay is below the election timeout (0.5 s by default).

    python -m benchmarks.busy_program
"""

from __future__ import annotations

import argparse
import asyncio
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import trio

import paxos
from benchmarks.support.cluster import load_average
from paxos import cluster as cluster_file
from paxos.embedding.node_thread import AsyncioNode
from paxos.testing.processes import free_base_port

TICK_S = 0.01
MACHINES = {"config": "statemachines.edge_config:EdgeConfig"}


def _python(seconds: float) -> None:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        pass


WORK: dict[str, Callable[[float], object]] = {
    "nothing": lambda seconds: None,
    "a call that waits: time.sleep": time.sleep,
    "Python code": _python,
    "one long call in C: sum(range(...))": lambda seconds: sum(range(int(seconds * 30_000_000))),
}


async def _late(seconds: float) -> list[float]:
    """Return the delay of each of many short sleeps in the node's trio loop."""
    late, end = [], trio.current_time() + seconds
    while (now := trio.current_time()) < end:
        await trio.sleep(TICK_S)
        late.append(trio.current_time() - now - TICK_S)
    return sorted(late)


async def measure(seconds: float) -> None:
    """Block the loop in each way while the node's thread measures how late it is."""
    with tempfile.TemporaryDirectory() as directory:
        file = cluster_file.bootstrap_cluster(
            Path(directory) / "c", replicas=1, machines=MACHINES, base_port=free_base_port(1)
        )
        async with paxos.open_node(file, 1) as node:
            assert isinstance(node, AsyncioNode)
            print(
                "| the loop is blocked by | for | late, median | late, at most |\n|---|---|---|---|"
            )
            for name, work in WORK.items():
                measuring = asyncio.create_task(node._run_in_node_thread(lambda: _late(seconds)))
                await asyncio.sleep(5 * TICK_S)
                began = time.monotonic()
                work(seconds * 0.8)
                took = time.monotonic() - began
                late = await measuring
                print(
                    f"| {name} | {took:.1f} s | {late[len(late) // 2] * 1e3:.1f} ms"
                    f" | {late[-1] * 1e3:.0f} ms |"
                )
    print(f"\nload average at the end {load_average()}")


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the measurement."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=5.0, help="duration of each workload")
    asyncio.run(measure(parser.parse_args(arguments).seconds))


if __name__ == "__main__":
    main()
