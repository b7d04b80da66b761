"""The load generator for multipaxos. Each task awaits one ordinary client call after another.

It has the same arguments, behavior and reports as ``load/loop.go``, which loads the peers:
``python -m benchmarks.peers.our_load write 64 8 tcp://HOST:PORT,...``

With ``--near`` as the first argument, each client names its first URL as its nearby replica.
"""

from __future__ import annotations

import gc
import json
import sys
import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from random import Random
from typing import Any

import trio

import paxos
from paxos.service import GC_THRESHOLDS

KEYS = [f"key-{number:012}" for number in range(1000)]
VALUE = b"v" * 64
RETRY_S = 0.05


class Tally:
    """Statistics of the operations that ended since the previous report."""

    def __init__(self) -> None:
        self._latest = time.perf_counter()
        self._clear()

    def _clear(self) -> None:
        self._began = time.perf_counter()
        self._latencies: list[float] = []
        self._pause_s = 0.0
        self.failed = 0

    def note(self, started: float) -> None:
        """Count a successful operation."""
        now = time.perf_counter()
        self._latencies.append(now - started)
        self._pause_s = max(self._pause_s, now - self._latest)
        self._latest = now

    def report(self) -> dict[str, Any]:
        """Return the statistics and reset them."""
        seconds = time.perf_counter() - self._began
        ordered, failed, pause_s = sorted(self._latencies), self.failed, self._pause_s
        self._clear()

        def quantile_ms(share: float) -> float | None:
            return ordered[int(share * len(ordered))] * 1000 if ordered else None

        return {
            "done": len(ordered),
            "failed": failed,
            "seconds": seconds,
            "pause_s": pause_s,
            "p50_ms": quantile_ms(0.5),
            "p99_ms": quantile_ms(0.99),
        }


async def operate(client: paxos.Client, operation: str, key: str, tally: Tally) -> None:
    """Run one write or read, and count its outcome."""
    started = time.perf_counter()
    try:
        if operation == "read":
            await client.config.get(key)
        else:
            await client.config.put(key, VALUE)
    except paxos.PaxosError:
        tally.failed += 1
        await trio.sleep(RETRY_S)
    else:
        tally.note(started)


async def repeat(client: paxos.Client, operation: str, seed: int, tally: Tally) -> None:
    """Run operations in a closed loop."""
    random = Random(seed)
    while True:
        await operate(client, operation, random.choice(KEYS), tally)


async def arrive(
    clients: list[paxos.Client], rate: int, tally: Tally, nursery: trio.Nursery
) -> None:
    """Start ``rate`` writes per second in an open loop."""
    began, number = trio.current_time(), 0
    while True:
        await trio.sleep_until(began + number / rate)
        client, key = clients[number % len(clients)], KEYS[number % len(KEYS)]
        nursery.start_soon(operate, client, "write", key, tally)
        number += 1


async def main(arguments: list[str], open_client: Callable[..., Any] = paxos.open_client) -> None:
    """Run the load until standard input is closed."""
    operation, urls = arguments[0], arguments[3].split(",")
    number, connections = int(arguments[1]), int(arguments[2])
    async with AsyncExitStack() as stack:
        clients = []
        for connection in range(connections):
            first = connection % len(urls)  # spread the clients over the nodes
            opening = open_client([*urls[first:], *urls[:first]])
            clients.append(await stack.enter_async_context(opening))
        gc.freeze()
        gc.set_threshold(*GC_THRESHOLDS)
        # Entered last, so that the tasks end before the clients close.
        nursery = await stack.enter_async_context(trio.open_nursery())
        tally = Tally()
        if operation == "arrive":
            nursery.start_soon(arrive, clients, number, tally, nursery)
        else:
            for task in range(number):
                client = clients[task % len(clients)]
                nursery.start_soon(repeat, client, operation, task, tally)
        while await trio.to_thread.run_sync(sys.stdin.readline):
            print(json.dumps(tally.report()), flush=True)
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    if sys.argv[1] == "--near":
        trio.run(main, sys.argv[2:], lambda urls: paxos.open_client(urls, near=urls[0]))
    else:
        trio.run(main, sys.argv[1:])
