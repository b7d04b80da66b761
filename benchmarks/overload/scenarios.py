"""The scenarios of the overload benchmark, and their targets."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from statistics import median
from typing import Any

import trio

from benchmarks.embedded import NODES
from benchmarks.overload.cluster import Cluster
from benchmarks.overload.ledger import MIGRATION_S
from benchmarks.overload.load import BULK_BYTES
from benchmarks.overload.measurement import Measurement, measuring
from benchmarks.overload.ours import ACCOUNTS, Services

KILLS = 5
HANG_S = 5.0
SCAN_S = 10.0

PAUSE_MIN_S = MIGRATION_S / 20
"""Every wait above this counts toward a migration's pause, so that several pauses add up."""

BULK_IN_FLIGHT = 4
BULK_S = 12.0
"""The link time of the bulk writes. A default lease is renewed three times in it."""

BULK_WRITES_MIN = 10
"""A follower's first write crosses two links in a row, which would dominate a shorter run."""

DEGRADED_S = 20.0
"""How long a cluster must work beside a bad link. A longer outage would end with the fault."""

TRICKLE_MBIT_PER_S, SLOW_FOLLOWER_MBIT_PER_S = 0.064, 2
IMPORT_WRITES, IMPORT_BYTES = 100, 100_000

FAILOVER_S_MAX = 0.3
TRICKLE_WAIT_S_MAX = 5.0
SLOW_FOLLOWER_WAIT_S_MAX = 4.0
HUNG_LEADER_WAIT_S_MAX = 3.0
SCAN_WAIT_S_MAX = 0.25
PAUSE_RATIO_MAX = 1.5
LINK_RATIO_MIN = 0.8


@dataclass(frozen=True)
class Scenario:
    """A load or a fault.

    Attributes:
        group: Its name on the command line.
        label: Its name in the table.
        run: Measures it on a cluster.
        needs_cores: Whether clusters must take turns, instead of running it at the same time.
        is_fault: Whether the leader fails, so that an election is correct.
        includes_etcd: Whether ``run`` accepts any ``Cluster``, and not only ``Services``.
        wait_s_max: The target for the longest wait of a small write.
    """

    group: str
    label: str
    run: Callable[[Any], Awaitable[Measurement]]
    needs_cores: bool = False
    is_fault: bool = False
    includes_etcd: bool = False
    wait_s_max: float = math.inf


async def _follower(cluster: Cluster) -> int:
    leader = await cluster.leader()
    return next(node for node in NODES if node != leader)


async def _kill_leaders(services: Services) -> Measurement:
    failovers_s = []
    async with measuring(services) as measurement:
        for _ in range(KILLS):
            leader = await services.leader()
            await services.small_write()  # the client has found this leader
            killed_at = trio.current_time()
            await services.processes.kill(leader)
            await services.small_write()
            failovers_s.append(trio.current_time() - killed_at)
            await services.processes.start(leader)
            await services.catch_up()
    measurement.failover_s = median(failovers_s)
    return measurement


async def _stop_leader(services: Services) -> Measurement:
    leader = await services.leader()
    async with measuring(services) as measurement:
        await services.processes.pause(leader)
        await trio.sleep(HANG_S)
        services.processes.resume(leader)
    return measurement


async def _hang_leader(services: Services) -> Measurement:
    pid, node = services.processes.pid(await services.leader()), await _follower(services)
    async with measuring(services) as measurement:
        measurement.outcomes = await services.load(node, "sleep", (HANG_S, pid), count=1)
    return measurement


async def _migrate(services: Services) -> Measurement:
    services.version = 2
    leader = await services.leader()
    for node in sorted(NODES, key=lambda node: node != leader):
        await services.catch_up()
        await services.processes.stop(node)
        await services.small_write()  # the election that a restart causes has ended
        await services.processes.start(node)
    async with measuring(services) as measurement:
        await services.wait_for(lambda seen: all(s["version"] == 2 for s in seen), "migration")
    pause_s = sum(wait_s for wait_s in measurement.waits_s if wait_s > PAUSE_MIN_S)
    measurement.pause_ratio = pause_s / MIGRATION_S
    return measurement


async def _slow_commands(count: int, seconds: float, services: Services) -> Measurement:
    node = await _follower(services)
    async with measuring(services) as measurement:
        measurement.outcomes = await services.load(node, "sleep", (seconds,), count, count=count)
    return measurement


async def _scans(operation: str, services: Services) -> Measurement:
    await services.open_accounts()
    await services.catch_up()
    leader = await services.leader()  # whose process also serves the small writes
    async with measuring(services) as measurement:
        measurement.outcomes = await services.load(leader, operation, seconds=SCAN_S)
    return measurement


async def _bulk_writes(mbit_per_s: int, role: str, cluster: Cluster) -> Measurement:
    write_s = BULK_BYTES * 8 / (mbit_per_s * 1e6)
    count = max(BULK_WRITES_MIN, round(BULK_S / write_s))
    node = await (cluster.leader() if role == "the leader" else _follower(cluster))
    with cluster.hosts.limited(mbit_per_s):
        async with measuring(cluster) as measurement:
            began = trio.current_time()
            measurement.outcomes = await cluster.bulk_writes(
                node, count, BULK_IN_FLIGHT, BULK_BYTES
            )
            elapsed_s = trio.current_time() - began
    measurement.link_ratio = measurement.outcomes["done"] * write_s / elapsed_s
    return measurement


async def _trickling_leader(cluster: Cluster) -> Measurement:
    leader, node = await cluster.leader(), await _follower(cluster)

    async def write() -> None:
        measurement.outcomes = await cluster.bulk_writes(node, 1, 1, BULK_BYTES)

    async with measuring(cluster) as measurement, trio.open_nursery() as nursery:
        with cluster.hosts.limited(TRICKLE_MBIT_PER_S, lambda sender, _: sender == leader):
            nursery.start_soon(write)
            await trio.sleep(DEGRADED_S)
    if isinstance(cluster, Services):
        measurement.slow_node = leader
    return measurement


async def _slow_follower(cluster: Cluster) -> Measurement:
    leader = await cluster.leader()
    near, far = (node for node in NODES if node != leader)
    async with measuring(cluster) as measurement:
        with cluster.hosts.limited(SLOW_FOLLOWER_MBIT_PER_S, lambda *ends: far in ends):
            measurement.outcomes = await cluster.bulk_writes(leader, IMPORT_WRITES, 1, IMPORT_BYTES)
            await cluster.kill(near)
            await trio.sleep(DEGRADED_S)
        await cluster.start(near)
    return measurement


_degraded = partial(Scenario, "degraded", includes_etcd=True)
_failover = partial(Scenario, "failover", is_fault=True)
_scan = partial(Scenario, "scans", needs_cores=True, wait_s_max=SCAN_WAIT_S_MAX)

# Scenarios that restart a service come first, because a restart replays every slow command.
SCENARIOS = (
    _failover(f"SIGKILL of the leader, {KILLS} times", _kill_leaders, needs_cores=True),
    _failover("SIGSTOP of the leader", _stop_leader, wait_s_max=HUNG_LEADER_WAIT_S_MAX),
    _failover("the leader hangs in a command", _hang_leader, wait_s_max=HUNG_LEADER_WAIT_S_MAX),
    Scenario("migration", f"a migration of {MIGRATION_S:g} s", _migrate, needs_cores=True),
    _degraded(
        "the leader's uplink has 64 kbit/s",
        _trickling_leader,
        is_fault=True,
        wait_s_max=TRICKLE_WAIT_S_MAX,
    ),
    _degraded(
        "only a follower at 2 Mbit/s is left", _slow_follower, wait_s_max=SLOW_FOLLOWER_WAIT_S_MAX
    ),
    Scenario("commands", "a command of 5 s", partial(_slow_commands, 1, 5.0)),
    Scenario("commands", "4,000 commands of 3 ms", partial(_slow_commands, 4000, 0.003)),
    Scenario("commands", "300 commands of 30 ms", partial(_slow_commands, 300, 0.03)),
    _scan(f"scans of {ACCOUNTS:,} records", partial(_scans, "scan")),
    _scan("scans that sort and render", partial(_scans, "render")),
    _scan("a watch that scans", partial(_scans, "watch")),
    *(
        Scenario(
            f"bulk-{mbit_per_s}",
            f"{BULK_BYTES // 1000} KB writes at {role}, {mbit_per_s} Mbit/s",
            partial(_bulk_writes, mbit_per_s, role),
            needs_cores=mbit_per_s >= 100,
            includes_etcd=True,
        )
        for mbit_per_s in (2, 20, 100)
        for role in ("the leader", "a follower")
    ),
)
