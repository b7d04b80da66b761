"""Writes per second from trio, asyncio and plain threads, on the same replicas.

They take turns, so that what else the machine does disturbs all of them alike: compare the ratios.
Those are to the trio client of release 0.2.0, which runs from its wheel in ``tests/golden``.

    python -m benchmarks.ways_of_calling [--under-way 1 16 64]
"""

from __future__ import annotations

import argparse
import asyncio
import os
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import trio
from statemachines.edge_config_client import put_command  # release 0.2.0 runs this file too

import paxos
from benchmarks.cluster import founded, load_average
from paxos.cluster import load
from tests.golden import release

COMMAND = put_command("site-7/fps", b"25")

Way = Callable[[Path, float, int], int]
"""Writes for so many seconds, with so many under way; returns how often."""


async def _write_in_loop(client: Any, seconds: float, together: Callable[..., Any]) -> int:
    """Write from tasks that ``together`` runs."""
    await client.submit("config", COMMAND)
    writes, end = 0, time.monotonic() + seconds

    async def write() -> None:
        nonlocal writes
        while time.monotonic() < end:
            await client.submit("config", COMMAND)
            writes += 1

    await together(write)
    return writes


async def trio_tasks(count: int, work: Callable[[], Awaitable[None]]) -> None:
    """Run so many tasks until all have ended."""
    async with trio.open_nursery() as nursery:
        for _ in range(count):
            nursery.start_soon(work)


async def asyncio_tasks(count: int, work: Callable[[], Awaitable[None]]) -> None:
    """Run so many tasks until all have ended."""
    await asyncio.gather(*(work() for _ in range(count)))


async def _in_loop(config: Path, seconds: float, count: int, together: Callable[..., Any]) -> int:
    async with paxos.open_client(config) as client:
        return await _write_in_loop(client, seconds, partial(together, count))


def _threads(config: Path, seconds: float, count: int) -> int:
    """Write from as many threads, one call at a time in each."""
    writes = [0] * count
    with paxos.blocking.open_client(config) as client:
        client.submit("config", COMMAND)
        end = time.monotonic() + seconds

        def write(number: int) -> None:
            while time.monotonic() < end:
                client.submit("config", COMMAND)
                writes[number] += 1

        threads = [threading.Thread(target=write, args=(each,)) for each in range(count)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    return sum(writes)


def _thread(config: Path, seconds: float, count: int) -> int:
    """Write from one thread, which submits as many at a time."""
    writes = 0
    with paxos.blocking.open_client(config) as client:
        client.submit("config", COMMAND)
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            writes += len(client.submit_many("config", [COMMAND] * count))
    return writes


def _wake_s(seconds: float, count: int) -> float:
    """Return how long it takes to wake one of so many threads, which only fall asleep again."""
    asleep, all_asleep = [], threading.Lock()
    all_asleep.acquire()
    is_over = False

    def sleep() -> None:
        while not is_over:
            lock = threading.Lock()
            lock.acquire()
            asleep.append(lock)
            if len(asleep) == count and asleep[-1] is lock:
                all_asleep.release()
            lock.acquire()

    for _ in range(count):
        threading.Thread(target=sleep).start()
    woken, began = 0, time.monotonic()
    while not is_over:
        all_asleep.acquire()
        is_over = time.monotonic() > began + seconds
        locks, asleep[:] = asleep[:], []
        for lock in locks:
            lock.release()
        woken += count
    return (time.monotonic() - began) / woken


WAYS: dict[str, Way] = {
    "trio tasks": lambda *given: trio.run(_in_loop, *given, trio_tasks),
    "asyncio tasks": lambda *given: asyncio.run(_in_loop(*given, asyncio_tasks)),
    "threads": _threads,
    "1 thread, submit_many": _thread,
}


def _released(unpacked: Path, config: Path, seconds: float, count: int) -> int:
    """Write from trio tasks, in a process in which ``paxos`` is the release."""
    urls = list(load(config).urls.values())  # it cannot read the file of a later release
    program = (
        "from benchmarks.ways_of_calling import WAYS;"
        f" print(WAYS['trio tasks']({urls!r}, {seconds}, {count}))"
    )
    environment = release.environment(unpacked)
    environment["PYTHONPATH"] += f"{os.pathsep}{Path(__file__).parent.parent}"
    return int(subprocess.check_output([sys.executable, "-c", program], env=environment))


def _tell(count: int, rates: dict[str, list[float]], wake_s: float) -> None:
    first = next(iter(rates.values()))
    print(f"\n| {count} under way, from | writes per second | of 0.2.0's |\n|---|---|---|")
    for name, found in rates.items():
        ratio = statistics.median(rate / base for rate, base in zip(found, first, strict=True))
        print(f"| {name} | {statistics.median(found):,.0f} | {ratio:.2f} |")
    write_s = 1 / statistics.median(first)
    print(
        f"\nto wake a thread takes {wake_s * 1e6:.0f} µs without any client: added to a write of"
        f" 0.2.0's, that alone leaves {write_s / (write_s + wake_s):.2f}"
    )


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the measurement."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--turns", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=1.0, help="of each turn")
    parser.add_argument("--under-way", type=int, nargs="+", default=[1, 16, 64])
    parser.add_argument("--directory", type=Path, help="where data is kept")
    options = parser.parse_args(arguments)
    seconds = options.seconds
    with founded("ways", 3, options.directory) as cluster:
        released = partial(_released, release.V0_2.unpack(cluster.owned.directory))
        ways = {"trio tasks of 0.2.0": released, **WAYS}
        cluster.serve_all()
        for count in options.under_way:
            rates: dict[str, list[float]] = {name: [] for name in ways}
            for _ in range(options.turns):
                for name, way in ways.items():
                    rates[name].append(way(cluster.config, seconds, count) / seconds)
            _tell(count, rates, _wake_s(seconds, count))
    print(f"\nmedians of {options.turns} turns; load average at the end {load_average()}")


if __name__ == "__main__":
    main()
