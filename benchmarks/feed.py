"""The cost of a change feed, its delay beside PostgreSQL's, and the time of a first copy.

Each cluster is three processes of ``benchmarks.embedded``, and this process is the consumer.

- ``rate``: the leader's process writes with 64 in flight. Clusters with and without ``feed=`` take
  short turns. A consumer keeps up if no change is older than a second when it arrives.
- ``delay``: one write at a time, until the consumer has it. PostgreSQL has two standbys and quorum
  commit, and its consumer is ``pg_recvlogical`` with ``test_decoding``.
- ``copy``: the first copy of each number of records, and one more while the leader is killed.
"""

from __future__ import annotations

import argparse
import subprocess
import tempfile
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from statistics import median, quantiles
from typing import Any

import trio

import paxos
from benchmarks.embedded import WARM_UP_S, ask, find_leader, open_workers
from benchmarks.peers.figures import OURS
from benchmarks.support import feed_machines
from benchmarks.support.children import ClusterFailed, children
from benchmarks.support.feed_machines import Fill
from benchmarks.tpcc import postgres
from paxos import typed
from paxos.testing.processes import ReplicaProcesses

PARTS = ("rate", "delay", "copy")
MACHINE = "inventory"
"""The name under which ``open_workers`` hosts any machine."""

IN_FLIGHT = 64
RATE_RATIO_MIN = 0.85
LAG_S_MAX = 1.0
COPY_GROWTH_MAX = 1.2
"""How much more a record may cost in the largest copy than in the smallest."""

FILL_RECORDS = 5_000
PAUSE_S = 0.005
"""Between the writes of ``delay``, so that each finds an idle system."""


@asynccontextmanager
async def open_cluster(
    parent: Path | None, machine: str
) -> AsyncIterator[tuple[ReplicaProcesses, Any]]:
    """Yield three new processes that run ``module:function``, and a client of them."""
    with tempfile.TemporaryDirectory(dir=parent) as name:
        async with (
            open_workers(OURS, Path(name), machine=f"benchmarks.support.{machine}") as processes,
            paxos.open_client(Path(name) / "cluster.toml", timeout=120) as client,
        ):
            await find_leader(processes)
            yield processes, client


async def measure_rates(parent: Path | None, turns: int, seconds: float) -> bool:
    """Print the write rates. Return whether they and the consumer meet their targets."""

    async def load(processes: ReplicaProcesses, seconds: float = seconds) -> float:
        leader = await find_leader(processes)
        return (await ask(processes, leader, in_flight=IN_FLIGHT, seconds=seconds))["writes_per_s"]

    lags_s: list[float] = []

    async def load_and_consume() -> float:
        batches = typed.Client(client, MACHINE).changes(feed_machines.inventory())
        slot = (await anext(batches)).slot

        async def consume() -> None:
            nonlocal slot
            async for batch in batches:
                times = [each.calendar for each in batch.changes[:1] if each.calendar]
                lags_s.extend(time.time() - each / 1e6 for each in times)
                slot = batch.slot

        async with trio.open_nursery() as nursery:
            nursery.start_soon(consume)
            rate = await load(with_feed)
            last = (await anext(typed.Client(client, MACHINE).changes(machine))).slot
            while slot < last:  # noqa: ASYNC110 - it ends within milliseconds
                await trio.sleep(0.001)
            nursery.cancel_scope.cancel()
        return rate

    machine = feed_machines.inventory()
    async with (
        open_cluster(parent, "inventory:machine") as (without_feed, _),
        open_cluster(parent, "feed_machines:inventory") as (with_feed, client),
    ):
        for processes in without_feed, with_feed:
            await load(processes, WARM_UP_S)
        rounds = [
            (await load(without_feed), await load(with_feed), await load_and_consume())
            for _ in range(turns)
        ]
    ratios = [median(each[column] / each[0] for each in rounds) for column in range(3)]
    print(f"writes/s at {IN_FLIGHT} in flight, and the ratio; medians of {turns} turns")
    for column, name in enumerate(("without feed=", "with feed=", "with feed= and a consumer")):
        print(f"  {name:<28}{median(each[column] for each in rounds):>9,.0f}{ratios[column]:>7.2f}")
    keeps_up = max(lags_s) <= LAG_S_MAX
    print(
        f"  the consumer {'keeps up' if keeps_up else 'FALLS BEHIND'}: its lag has a median of"
        f" {median(lags_s) * 1e3:.1f} ms and a maximum of {max(lags_s) * 1e3:.1f} ms"
    )
    return keeps_up and min(ratios) >= RATE_RATIO_MIN


async def measure_our_delays(parent: Path | None, writes: int) -> list[tuple[float, float]]:
    """Return the seconds from each write's start to its result, and to the consumer."""
    async with open_cluster(parent, "feed_machines:shop") as (_, client):
        shop, delays = typed.Client(client, MACHINE), []
        await shop.submit(Fill(0, 0))
        sender, receiver = trio.open_memory_channel[float](writes + 1)

        async def consume() -> None:
            async with paxos.open_client(client.urls) as own:
                async for batch in typed.Client(own, MACHINE).changes(feed_machines.shop()):
                    if batch.changes:
                        sender.send_nowait(time.perf_counter())

        async with trio.open_nursery() as nursery:
            nursery.start_soon(consume)
            await receiver.receive()  # the reset
            for number in range(writes):
                await trio.sleep(PAUSE_S)
                started_at = time.perf_counter()
                await shop.submit(Fill(number, number + 1))
                acknowledged_at = time.perf_counter()
                delays.append((acknowledged_at - started_at, await receiver.receive() - started_at))
            nursery.cancel_scope.cancel()
    return delays


def measure_postgresql_delays(
    parent: Path | None, programs: Path, writes: int
) -> list[tuple[float, float]]:
    """Return the same for logical decoding. A line that precedes the result counts as with it."""
    with (
        children("feed", parent) as owned,
        postgres.run_servers(owned, programs, "wal_level = logical") as dsn,
        postgres.connect(dsn) as db,
    ):
        db.execute("create table orders (number bigint primary key, customer text, cents bigint)")
        db.execute("select pg_create_logical_replication_slot('feed', 'test_decoding')")
        options = "--slot=feed", "--start", "--file=-", "--no-loop", "--fsync-interval=0"
        consumer: subprocess.Popen[str] = owned.talk(
            [str(programs / "pg_recvlogical"), f"--dbname={dsn}", *options]
        )
        assert consumer.stdout is not None
        delays = []
        for number in range(-1, writes):  # the first also waits for the consumer's start
            time.sleep(PAUSE_S)
            started_at = time.perf_counter()
            db.execute("insert into orders values (%s, 'customer', 1)", (number,))
            acknowledged_at = time.perf_counter()
            if not any(line.startswith("table public.orders") for line in consumer.stdout):
                raise ClusterFailed(f"pg_recvlogical has exited: {owned.last_log_lines()}")
            delays.append((acknowledged_at - started_at, time.perf_counter() - started_at))
        owned.end(consumer)
    return delays[1:]


def measure_delays(parent: Path | None, writes: int) -> bool:
    """Print the delays. They have no target."""
    systems = {OURS: trio.run(measure_our_delays, parent, writes)}
    if (programs := postgres.find_programs()) is not None:
        systems["PostgreSQL"] = measure_postgresql_delays(parent, programs, writes)
    print(f"ms from the start of a write, median and 99th percentile of {writes}")
    for name, delays in systems.items():
        result, consumer = (
            f"{median(each) * 1e3:.2f}, {quantiles(each, n=100, method='inclusive')[-1] * 1e3:.2f}"
            for each in zip(*delays, strict=True)
        )
        print(f"  {name:<12}to its result: {result}; to the consumer: {consumer}")
    if programs is None:
        print("  PostgreSQL is not installed")
    return True


async def copy(client: Any, count: int, victim: ReplicaProcesses | None = None) -> float:
    """Return the seconds of a first copy. If there is a victim, kill its leader halfway."""
    seen, copied, started_at = bytearray(count), 0, time.perf_counter()
    async for batch in typed.Client(client, MACHINE).changes(feed_machines.shop()):
        for each in batch.changes:
            if each.kind == "copy":
                seen[each.key] = each.value.cents == each.key
                copied += 1
        if batch.is_complete:
            break
        if victim is not None and 2 * copied >= count:
            await victim.kill(await find_leader(victim))
            victim = None
    if victim is not None:
        raise ClusterFailed(f"{count:,} records are too few to kill the leader during their copy")
    if copied != count or not all(seen):
        raise ClusterFailed(f"the copy has {copied:,} rows, and lacks {seen.count(0):,} records")
    return time.perf_counter() - started_at


async def read_ballots(client: Any) -> set[str]:
    """Return the ballots that the nodes have promised. Every election changes them."""
    return {each["promised"] for each in (await client.members_status()).values()}


async def measure_copies(parent: Path | None, counts: Sequence[int]) -> bool:
    """Print the times of the copies. Return whether they are linear, and cause no election."""
    seconds, filled, has_elected = [], 0, False
    print("seconds of a first copy")
    async with open_cluster(parent, "feed_machines:shop") as (processes, client):
        for count in counts:
            for start in range(filled, count, FILL_RECORDS):
                await typed.Client(client, MACHINE).submit(
                    Fill(start, min(count, start + FILL_RECORDS))
                )
            filled, ballot = count, await read_ballots(client)
            seconds.append(await copy(client, count))
            is_same = await read_ballots(client) == ballot
            has_elected |= not is_same
            note = "no election" if is_same else "AN ELECTION"
            print(f"  {count:>11,} records{seconds[-1]:>8.2f}  {note}", flush=True)
        failover_s = await copy(client, filled, processes)
        print(f"  {filled:>11,} records{failover_s:>8.2f}  with a failover")
    ratio, growth = seconds[-1] / seconds[0], counts[-1] / counts[0]
    print(f"  {growth:g} times the records take {ratio:.2f} times as long")
    return ratio <= COPY_GROWTH_MAX * growth and not has_elected


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument("--turns", type=int, default=15)
    parser.add_argument("--seconds", type=float, default=1.0, help="per turn")
    parser.add_argument("--writes", type=int, default=1000, help="for the delay")
    parser.add_argument("--records", type=int, nargs="+", default=(1_000_000, 5_000_000))
    parser.add_argument("--directory", type=Path, help="where to put the logs; not a tmpfs")
    options = parser.parse_args(arguments)
    parent = options.directory
    parts = {
        "rate": lambda: trio.run(measure_rates, parent, options.turns, options.seconds),
        "delay": lambda: measure_delays(parent, options.writes),
        "copy": lambda: trio.run(measure_copies, parent, sorted(options.records)),
    }
    if missed := [name for name in options.parts if not parts[name]()]:
        raise SystemExit(f"missed the target: {', '.join(missed)}")


if __name__ == "__main__":
    main()
