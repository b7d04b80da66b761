"""A closed-loop write load."""

from __future__ import annotations

import gc
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from itertools import pairwise
from math import ceil
from typing import NamedTuple

import trio

from paxos import service
from paxos.client.client import Client
from paxos.core.client.events import Done, Outcome

MACHINE = "config"


class Write(NamedTuple):
    """A completed write: its monotonic end time and its latency."""

    ended: float
    seconds: float


@dataclass(frozen=True, slots=True)
class Phase:
    """Write statistics for an interval.

    Attributes:
        seconds: The interval's length.
        writes: The number of completed writes.
        p50_ms, p99_ms, max_ms: Latencies.
        pause_ms: The longest gap between completed writes.
    """

    seconds: float
    writes: int
    writes_per_s: float
    p50_ms: float
    p99_ms: float
    max_ms: float
    pause_ms: float


class Writers:
    """Runs writes and records their outcomes.

    Args:
        commands: An endless iterator of commands.
    """

    def __init__(self, commands: Iterator[bytes]) -> None:
        self.done: list[Write] = []
        self.failed = 0
        self._commands = commands
        self._stopped = False

    def stop(self) -> None:
        """Stop writing, and ignore the writes in flight."""
        self._stopped = True

    def start(self, client: Client, outstanding: int) -> None:
        """Keep ``outstanding`` writes in flight on one connection."""
        for _ in range(outstanding):
            self._write(client)

    def phase(self, begin: float, end: float) -> Phase:
        """Return statistics of the writes that completed in an interval."""
        writes = [write for write in self.done if begin <= write.ended < end]
        latencies = sorted(write.seconds for write in writes)
        ends = [begin, *(write.ended for write in writes), end]
        pause = max(later - earlier for earlier, later in pairwise(ends))

        def quantile(share: float) -> float:
            if not latencies:
                return 0.0
            return round(latencies[ceil(share * len(latencies)) - 1] * 1000, 2)

        return Phase(
            seconds=round(end - begin, 2),
            writes=len(writes),
            writes_per_s=round(len(writes) / (end - begin), 1),
            p50_ms=quantile(0.5),
            p99_ms=quantile(0.99),
            max_ms=quantile(1),
            pause_ms=round(pause * 1000, 2),
        )

    def _write(self, client: Client) -> None:
        began = time.monotonic()

        def ended(_: int, outcome: Outcome) -> None:
            now = time.monotonic()
            if self._stopped:
                return
            if type(outcome) is Done:
                self.done.append(Write(now, now - began))
            else:
                self.failed += 1
            self._write(client)

        client.submit_nowait(MACHINE, [next(self._commands)], ended)


@asynccontextmanager
async def writing(
    urls: Sequence[str], commands: Iterator[bytes], connections: int, outstanding: int
) -> AsyncIterator[Writers]:
    """Keep writes in flight inside the context.

    Args:
        urls: The replicas' URLs.
        commands: An endless iterator of commands.
        connections: The number of clients, each with its own session.
        outstanding: Writes in flight per connection.
    """
    writers = Writers(commands)
    gc.collect()
    gc.freeze()
    async with trio.open_nursery() as nursery:
        for _ in range(connections):
            await nursery.start(_write_on, urls, writers, outstanding)
        try:
            yield writers
        finally:
            writers.stop()
        nursery.cancel_scope.cancel()


async def _write_on(
    urls: Sequence[str],
    writers: Writers,
    outstanding: int,
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    async with service.open_client(urls, timeout=60) as client:
        writers.start(client, outstanding)
        task_status.started()
        await trio.sleep_forever()
