"""The options and timing rounds that the read benchmarks share."""

from __future__ import annotations

import argparse
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from statistics import median

import trio

import paxos

KEY = "site-7/fps"
MAX_AGES = (None, 0.5)
"""The ``max_age`` values of one round. They alternate, so that noise affects both equally."""

RunTasks = Callable[[int, Callable[[], Awaitable[None]]], Awaitable[None]]


def argument_parser(description: str | None) -> argparse.ArgumentParser:
    """Return a parser with the common options."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--rounds", type=int, default=5, help="results are medians over rounds")
    parser.add_argument("--seconds", type=float, default=1.0, help="per measurement")
    parser.add_argument("--in-flight", type=int, nargs="+", default=[1, 64], help="per client")
    parser.add_argument("--directory", type=Path, help="parent directory for data")
    return parser


async def trio_tasks(count: int, work: Callable[[], Awaitable[None]]) -> None:
    """Run ``work`` in ``count`` trio tasks, and wait for them."""
    async with trio.open_nursery() as nursery:
        for _ in range(count):
            nursery.start_soon(work)


async def count_reads(
    read: Callable[[], Awaitable[object]],
    in_flight: int,
    deadline: float,
    run_tasks: RunTasks = trio_tasks,
) -> int:
    """Read in a closed loop until a monotonic deadline, and return the number of reads."""
    reads = 0

    async def loop() -> None:
        nonlocal reads
        while time.monotonic() < deadline:
            await read()
            reads += 1

    await run_tasks(in_flight, loop)
    return reads


async def read_rates(
    client: paxos.Client,
    in_flight: int,
    rounds: int,
    seconds: float,
    run_tasks: RunTasks = trio_tasks,
) -> list[float]:
    """Return the reads per second for each of ``MAX_AGES``, round after round."""
    rates = []
    for max_age in MAX_AGES * rounds:
        read = partial(client.config.get, KEY, max_age=max_age)
        await read()
        start = time.monotonic()
        reads = await count_reads(read, in_flight, start + seconds, run_tasks)
        rates.append(reads / (time.monotonic() - start))
    return rates


def print_header(title: str) -> None:
    """Print the table header for ``print_row``."""
    print(f"| {title} | in flight | linearizable | `max_age={MAX_AGES[1]}` | ratio |")
    print("|---|---:|---:|---:|---:|")


def print_row(label: str, in_flight: int, rates: Sequence[float]) -> None:
    """Print the medians of a result of ``read_rates``, and the median ratio."""
    strict, bounded = rates[::2], rates[1::2]
    ratio = median(b / s for b, s in zip(bounded, strict, strict=True))
    print(
        f"| {label} | {in_flight} | {median(strict):,.0f} | {median(bounded):,.0f} | {ratio:.1f} |"
    )
