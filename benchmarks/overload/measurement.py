"""The measurement of one scenario on one cluster."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import trio

from benchmarks.overload.cluster import Cluster, Incidents

WRITE_INTERVAL_S = 0.02


@dataclass
class Measurement:
    """The figures of one row. Those that do not apply to a scenario are None.

    Attributes:
        waits_s: How long each small write of the separate client took.
        outcomes: Those of the load.
        failover_s: The median time from a SIGKILL until a write succeeds.
        pause_ratio: How long a migration paused writes, divided by its duration.
        link_ratio: The rate of acknowledged bulk data, divided by the link's rate.
        slow_node: The node whose uplink is too slow for its own client to keep a lock.
        has_recovered: If false, the cluster timed out, and there are no figures.
    """

    incidents: Incidents = field(default_factory=lambda: Incidents(0, 0))
    waits_s: list[float] = field(default_factory=list)
    outcomes: Counter[str] = field(default_factory=Counter)
    failover_s: float | None = None
    pause_ratio: float | None = None
    link_ratio: float | None = None
    slow_node: int | None = None
    has_recovered: bool = True

    @property
    def slow_node_locks(self) -> int | None:
        """How many of the lost locks belonged to the slow node's own client."""
        return None if self.slow_node is None else self.incidents.lock_holders.count(self.slow_node)

    @property
    def longest_wait_s(self) -> float:
        """The longest wait of a small write."""
        return max(self.waits_s)


@asynccontextmanager
async def measuring(cluster: Cluster) -> AsyncIterator[Measurement]:
    """Write small values and count incidents, in the context and until the cluster has settled."""
    measurement, ended = Measurement(), trio.Event()

    async def write() -> None:
        while not ended.is_set():
            began = trio.current_time()
            await cluster.small_write()
            measurement.waits_s.append(trio.current_time() - began)
            await trio.sleep(WRITE_INTERVAL_S)

    await cluster.take_incidents()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(write)
        yield measurement
        await cluster.settle()
        ended.set()
    measurement.incidents = await cluster.take_incidents()
