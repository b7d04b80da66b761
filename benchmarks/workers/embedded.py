"""One process of ``benchmarks.embedded``: an asyncio service with a replica of the inventory.

It answers JSON lines on standard input. Both systems run the same ``apply`` methods.
"""

from __future__ import annotations

import asyncio
import gc
import json
import secrets
import sys
import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

import paxos
from benchmarks.peers.figures import OURS, PYSYNCOBJ
from benchmarks.support.inventory import Confirm, Inventory, Reserve, Restock
from paxos import typed
from paxos.service import GC_THRESHOLDS

BATCHED, UNBATCHED = PYSYNCOBJ
TUNINGS: dict[str, dict[str, Any]] = {
    # The default waits up to 100 ms for a batch. Neither setting is best at every concurrency.
    BATCHED: {"appendEntriesPeriod": 0.001, "autoTickPeriod": 0.001},
    UNBATCHED: {"appendEntriesUseBatch": False},
}
ITEMS = 10**9


class Service(NamedTuple):
    restock: Callable[[str, int], Awaitable[int]]
    reserve: Callable[[str, str, int], Awaitable[None]]
    confirm: Callable[[str], Awaitable[bool]]
    leads: Callable[[], bool]


@asynccontextmanager
async def ours(directory: Path, node: int) -> AsyncIterator[Service]:
    async with paxos.open_node(directory / "cluster.toml", node) as replica:
        submit = typed.Client(replica.client, "inventory").submit
        yield Service(
            lambda sku, count: submit(Restock(sku, count)),
            lambda order, sku, seconds: submit(Reserve(order, sku, seconds)),
            lambda order: submit(Confirm(order)),
            lambda: replica.status()["role"] == "leader",
        )


class Completions:
    """Awaitable PySyncObj calls. Results that arrive together wake the event loop once."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._done: deque[tuple[asyncio.Future[Any], Any, int]] = deque()
        self._scheduled = False

    def awaitable(self, method: Callable[..., None]) -> Callable[..., Awaitable[Any]]:
        def call(*arguments: Any) -> asyncio.Future[Any]:
            future = self._loop.create_future()
            method(*arguments, callback=lambda result, error: self._add(future, result, error))
            return future

        return call

    def _add(self, future: asyncio.Future[Any], result: Any, error: int) -> None:
        self._done.append((future, result, error))
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon_threadsafe(self._deliver)

    def _deliver(self) -> None:
        self._scheduled = False
        while self._done:
            future, result, error = self._done.popleft()
            if error:
                future.set_exception(RuntimeError(f"PySyncObj failed with reason {error}"))
            else:
                future.set_result(result)


@asynccontextmanager
async def theirs(system: str, directory: Path, port: int, node: int) -> AsyncIterator[Service]:
    from pysyncobj import SyncObj, SyncObjConf, replicated  # only this benchmark needs it

    class Replicated(SyncObj):
        """The inventory without expiry, because PySyncObj has no replicated clock or timers."""

        def __init__(self, me: str, others: list[str], settings: SyncObjConf) -> None:
            super().__init__(me, others, settings)
            self.state = Inventory()

        @replicated
        def restock(self, sku: str, count: int) -> int:
            return Restock(sku, count).apply(self.state, at)

        @replicated
        def reserve(self, order: str, sku: str, seconds: int) -> None:
            return Reserve(order, sku, seconds).apply(self.state, at)

        @replicated
        def confirm(self, order: str) -> bool:
            return Confirm(order).apply(self.state, at)

    at = paxos.Stamp(0, 0, 0)
    addresses = [f"127.0.0.1:{port + offset}" for offset in range(3)]
    settings = SyncObjConf(
        journalFile=str(directory / f"journal-{node}"),
        fullDumpFile=str(directory / f"dump-{node}"),
        logCompactionMinEntries=100_000,  # about as often as our snapshots
        sendBufferSize=2**20,
        recvBufferSize=2**20,
        connectionRetryTime=0.2,
        **TUNINGS[system],
    )
    replica = Replicated(addresses.pop(node - 1), addresses, settings)
    awaitable = Completions().awaitable
    try:
        yield Service(
            awaitable(replica.restock),
            awaitable(replica.reserve),
            awaitable(replica.confirm),
            lambda: replica.getStatus()["leader"] == replica.selfNode,
        )
    finally:
        replica.destroy_synchronous()


async def load(service: Service, in_flight: int, seconds: float) -> float:
    """Reserve and confirm orders in a closed loop. Return the writes per second."""
    sku, orders = secrets.token_hex(4), 0

    async def buy(order: str) -> None:
        nonlocal orders
        while time.monotonic() < began + seconds:
            await service.reserve(order, sku, 600)
            if not await service.confirm(order):
                raise RuntimeError(f"the reservation of order {order} was lost")
            orders += 1

    await service.restock(sku, ITEMS)
    began = time.monotonic()
    await asyncio.gather(*(buy(f"order-{number}") for number in range(in_flight)))
    elapsed = time.monotonic() - began
    if (left := await service.restock(sku, 1) - 1) != ITEMS - orders:
        raise RuntimeError(f"{orders} orders were acknowledged, but {ITEMS - left} were applied")
    return 2 * orders / elapsed


async def main(system: str, directory: Path, port: int, node: int) -> None:
    opening = ours(directory, node) if system == OURS else theirs(system, directory, port, node)
    async with opening as service:
        gc.freeze()
        gc.set_threshold(*GC_THRESHOLDS)
        print(json.dumps({"event": "ready"}), flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            asked = json.loads(line)
            answer = {"number": asked["number"], "leads": service.leads()}
            if "in_flight" in asked:
                answer["writes_per_s"] = await load(service, asked["in_flight"], asked["seconds"])
            print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], Path(sys.argv[2]), int(sys.argv[3]), int(sys.argv[4])))
