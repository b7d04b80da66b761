"""Workloads whose total cost must be linear: lock waiters, leases, watches, grants and deletions.

``python -m benchmarks.growth --parts scaling`` runs each at two sizes, one 10 times the other, and
compares their CPU time and peak memory. Lock waiters and watches use a node and its clients in this
process. The other workloads call the state directly.
"""

from __future__ import annotations

import gc
import time
import tracemalloc
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from statistics import median

import trio

import paxos
from paxos.core.acl import AccessControlList, Grant, change
from paxos.core.errors import ensure
from paxos.core.state_machine import Stamp
from statemachines.edge_config import client as config
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.lease_requests import grant_command, renew_command, revoke_command
from statemachines.edge_config.machine import EdgeConfig

GROWTH_MAX = 15.0
"""How many times the CPU time and memory may grow for 10 times the size."""

_WATCHES_PER_CLIENT = 500


@asynccontextmanager
async def _clients(watches: int) -> AsyncIterator[list[paxos.Client]]:
    """Run a node, and enough clients for that many watches."""
    cluster = paxos.memory_cluster(1)
    async with AsyncExitStack() as stack:
        node = paxos.open_node(cluster, 1, machines={"config": EdgeConfig()})
        await stack.enter_async_context(node)
        yield [
            await stack.enter_async_context(paxos.open_client(cluster, timeout=600))
            for _ in range(0, watches, _WATCHES_PER_CLIENT)
        ]


def lock_waiters(count: int) -> None:
    """Queue waiters behind a held lock, then serve them all in order."""
    tokens: list[int] = []

    async def contend(client: paxos.Client) -> None:
        async with client.lock("it", seconds=3600) as lock:
            tokens.append(lock.token)

    async def main() -> None:
        async with (
            _clients(count) as clients,
            trio.open_nursery() as nursery,
            clients[0].lock("it", seconds=3600),
        ):
            for number in range(count):
                nursery.start_soon(contend, clients[number % len(clients)])
            while (await config.EdgeConfigClient(clients[0]).stats()).keys <= count:
                pass

    trio.run(main)
    ensure(tokens == list(range(2, count + 2)), "the waiters were not served in order")


def watches(count: int) -> None:
    """Watch as many prefixes, then write to one after the other."""

    async def main() -> None:
        async with _clients(count) as clients, trio.open_nursery() as nursery:
            stores = [config.EdgeConfigClient(client) for client in clients]
            for number in range(count):
                events = stores[number % len(stores)].watch(f"site-{number}/", after=0)
                nursery.start_soon(events.__anext__)
            for number in range(count):
                await stores[0].put(f"site-{number}/fps", b"25")

    trio.run(main)


def leases(count: int) -> None:
    """Grant leases with one key each, renew them, and let them expire together."""
    machine, at = EdgeConfig(), Stamp(1, 0, 0, 0)
    for lease in range(1, count + 1):
        machine.apply(grant_command(1), at)
        put = config.Put(f"site-{lease}/up", b"", lease=lease)
        machine.apply(config.transaction_command([], [put]), at)
    for lease in range(1, count + 1):
        machine.apply(renew_command(lease), Stamp(2, 0, lease, lease))
        machine.due()
    machine.pass_time(Stamp(3, 0, 10**9, 10**9))
    ensure(machine.due() is None, "a lease did not expire")


def grants(count: int) -> None:
    """Add grants one at a time, then revoke them one at a time."""
    acl, at = AccessControlList(), Stamp(1, 0, 0, 0)
    acl.apply("admin", change("grant", [Grant("admin", "administer")]), at)
    for verb in ("grant", "revoke"):
        for number in range(1, count):
            acl.apply("admin", change(verb, [Grant(f"user-{number}", "read", "", "site")]), at)


def deletions(count: int) -> None:
    """Delete keys at one revision, then snapshot their history and restore it."""
    limits = EdgeConfigLimits(lease_keys_max=count, keep_revisions=1)
    machine, at = EdgeConfig(limits), Stamp(1, 0, 0, 0)
    machine.apply(grant_command(1), at)
    for number in range(count):
        put = config.Put(f"site-{number}/up", b"", lease=1)
        machine.apply(config.transaction_command([], [put]), at)
    machine.apply(revoke_command(1), at)
    EdgeConfig(limits).restore(machine.snapshot())


WORKLOADS: dict[str, tuple[Callable[[int], None], int]] = {
    "lock waiters": (lock_waiters, 500),
    "leases": (leases, 10_000),
    "watches": (watches, 500),
    "grants": (grants, 1_000),
    "keys deleted at once": (deletions, 3_330),
}
"""Each workload, and the smaller of its two sizes."""


@dataclass(frozen=True, slots=True)
class Scaling:
    """The cost of one workload. Each pair is for the smaller and the larger size."""

    workload: str
    sizes: tuple[int, int]
    cpu_s: tuple[float, float]
    peak_bytes: tuple[int, int]

    @property
    def growth(self) -> tuple[float, float]:
        """How many times the CPU time and the peak memory have grown."""
        return self.cpu_s[1] / self.cpu_s[0], self.peak_bytes[1] / self.peak_bytes[0]


def measure(rounds: int, scale: float) -> list[Scaling]:
    """Measure every workload, with its sizes multiplied by ``scale``."""
    found = []
    for name, (run, size) in WORKLOADS.items():
        run(2)  # imports and caches are not part of the cost
        few = max(2, round(size * scale))
        many = 10 * few
        times = [(_cpu_s(run, few), _cpu_s(run, many)) for _ in range(rounds)]
        cpu_s = median(each[0] for each in times), median(each[1] for each in times)
        peaks = peak_bytes(run, few), peak_bytes(run, many)
        found.append(Scaling(name, (few, many), cpu_s, peaks))
    return found


def _cpu_s(run: Callable[[int], None], size: int) -> float:
    gc.collect()
    began = time.process_time()
    run(size)
    return time.process_time() - began


def peak_bytes(run: Callable[[int], object], size: int) -> int:
    """Return the most memory that ``run(size)`` has allocated at one time."""
    tracemalloc.start()
    try:
        run(size)
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
