"""One simulated run of a change feed: faults, then progress, then a replay of each log."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

import trio

import paxos
from jepsen_like.node_sim.context import RunContext
from jepsen_like.node_sim.feed import shop
from jepsen_like.node_sim.feed.cluster import Cluster, ShopHost
from jepsen_like.node_sim.feed.consumer import Checkpoint, Consumer, check_copies, tables_of
from jepsen_like.outcome import Outcome
from jepsen_like.sim.rng import stream
from jepsen_like.world.network import Outage
from jepsen_like.world.process import Process
from paxos import typed
from paxos.client.admin import AdminRefused

FAULTS: Final = 4
KEYS: Final = 90
PREFIX: Final = "shared/blocked/"

SMALL_FEED_BYTES: Final = (2048, 6000)
"""Buffers that overflow. Their pages have a few items, so a copy takes many requests."""

LARGE_FEED_BYTES: Final = 1 << 20

REQUIRED_EVENTS: Final = (
    *("complete batch", "change during a copy", "reset by a migration", "cursor lost"),
    *("consumer crash", "crash during a copy", "leader lost", "leader lost during a copy"),
    *("deployment", "purge", "restore before a cursor", "restore after a cursor"),
    *("snapshot_saved", "snapshot_fetched", "prefix checked"),
)
"""The events that a range of seeds must reach. Those with underscores are a node's log events."""

_ACTIONS: Final = (
    *(shop.PUT, shop.PUT, shop.PUT, shop.APPEND, shop.DELETE, shop.DELETE, shop.MOVE),
    *(shop.BLOCK, shop.BLOCK, shop.UNBLOCK, shop.FAIL),
)
_REFUSALS: Final = (paxos.CommandFailed, paxos.RequestRefused, paxos.OutcomeUnknown, AdminRefused)


def summary(hits: Counter[str]) -> str:
    """Describe what a range of seeds did."""
    events = ", ".join(f"{event} {hits[event]}" for event in REQUIRED_EVENTS[1:])
    return f"{hits['complete batch']} copies compared; effects: {events}"


def simulate(seed: int, trace: Callable[[str], None] | None = None) -> Outcome:
    """Run one seed. The same seed gives the same run."""
    context = RunContext(seed, trace)
    scenario = _Scenario(context)
    return context.play(scenario.run, scenario.check)


class _Scenario:
    """The phases of a run."""

    def __init__(self, context: RunContext) -> None:
        self._context, self._rng = context, stream(context.seed, "scenario")
        self._feed_bytes = self._rng.choice((*SMALL_FEED_BYTES, LARGE_FEED_BYTES))
        self._machine = shop.make_machine(shop.LATEST_VERSION, self._feed_bytes)
        self._consumers = [Consumer(context, f"consumer-{n}", self._machine) for n in (1, 2)]
        self._publishers = ["publisher-1", "publisher-2"] if self._rng.random() < 0.3 else []
        self._clusters: list[tuple[Cluster, list[Checkpoint]]] = []
        self._version = 1  # the newest that any node may have
        self._acknowledged_slot = 0
        self._is_writing, self._wants_purge = True, False
        self._published: dict[str, Any] | None = None

    @property
    def _cluster(self) -> Cluster:
        return self._clusters[-1][0]

    async def run(self) -> None:
        context, rng = self._context, self._rng
        self._clusters.append((Cluster(context, 0, self._feed_bytes, rng.choice((8, 40))), []))
        context.start("writer", self._write)
        await context.wait(lambda: "" if self._acknowledged_slot else "nothing is written")
        for consumer, near in zip(self._consumers, (None, rng.randint(1, 3)), strict=True):
            consumer.may_lose_cursor = self._feed_bytes != LARGE_FEED_BYTES
            context.start(consumer.name, partial(self._consume, consumer, near))
        for name in self._publishers:
            context.start(name, self._publish)
        faults = (
            *(self._crash_program, self._crash_program, self._lose_node, self._lose_node),
            *(self._deploy, self._restore, self._purge),
        )
        for _ in range(FAULTS):
            await trio.sleep(rng.uniform(0.02, 0.4))
            await rng.choice(faults)()

        context.has_faults = self._is_writing = False
        for consumer in self._consumers:
            consumer.pause_s_max = 0.01
        context.start("auditor", self._read_prefix)
        await context.wait(self._find_lag, interval_s=0.2)
        if self._publishers:
            context.record("world", "prefix checked")

    def check(self) -> None:
        """Raise the run's violation, if it has one."""
        for cluster, checkpoints in self._clusters:
            check_copies(cluster, checkpoints)

    def _find_lag(self) -> str:
        nodes = [host.node for host in self._cluster.hosts if host.is_leader and host.node]
        if not nodes or nodes[0].applied_through < self._acknowledged_slot:
            return "no leader has every write"
        machine: Any = nodes[0].replica.executor.versions.machines[shop.MACHINE_NAME]
        expected = tables_of(machine.state)
        for each in self._consumers:
            if not each.is_complete or each.tables != expected:
                return f"{each.name} lacks the final state"
        if self._publishers and self._published != expected["blocked"]:
            return f"the store has {self._published} instead of {expected['blocked']}"
        return ""

    # --- processes ---

    async def _write(self, process: Process) -> None:
        rng = process.rng
        async with self._cluster.connect() as client:
            writer = typed.Client(client, shop.MACHINE_NAME)
            while self._is_writing:
                steps = [
                    shop.Step(
                        shop.REVERSE if rng.random() < 0.02 else rng.choice(_ACTIONS),
                        tuple(rng.sample(range(KEYS), rng.choice((1, 2, 6)))),
                    )
                    for _ in range(rng.choice((1, 1, 3)))
                ]
                if not self._acknowledged_slot:
                    steps = [shop.Step(shop.PUT, tuple(range(0, KEYS, rng.choice((1, 3)))))]
                with suppress(*_REFUSALS, typed.SubmitIncomplete, paxos.PurgeIncomplete):
                    if self._wants_purge:
                        self._wants_purge = False
                        await client.purge(timeout=0.3)
                    await writer.submit_many(steps)
                    self._acknowledged_slot = client.seen_through
                await trio.sleep(rng.uniform(0, 0.14))
            await trio.sleep_forever()

    async def _consume(self, consumer: Consumer, near: int | None, process: Process) -> None:
        cluster, checkpoints = self._clusters[-1]
        await consumer.run(process, cluster, near, checkpoints)

    async def _publish(self, _: Process) -> None:
        async with self._cluster.connect() as client:
            await typed.publish(client, shop.MACHINE_NAME, self._machine, "blocked", PREFIX)

    async def _read_prefix(self, _: Process) -> None:
        async with self._cluster.connect() as client:
            while self._publishers:
                with suppress(paxos.RequestRefused):
                    entries = await client.config.list(PREFIX)
                    self._published = {e.key.removeprefix(PREFIX): e.value for e in entries}
                await trio.sleep(0.2)

    # --- faults ---

    @property
    def _is_copying(self) -> bool:
        return any(each.slot and not each.is_complete for each in self._consumers)

    async def _crash_program(self) -> None:
        context = self._context
        name = self._rng.choice([*(each.name for each in self._consumers), *self._publishers])
        for each in self._consumers:
            if each.name == name:
                context.record(
                    name, "consumer crash" if each.is_complete else "crash during a copy"
                )
        context.process(name).kill()
        context.timers.call_later(self._rng.choice((0.01, 0.3, 1)), partial(context.restart, name))

    async def _lose_node(self) -> None:
        context, rng = self._context, self._rng
        leaders = [host for host in self._cluster.hosts if host.is_leader]
        host = rng.choice(leaders if leaders and rng.random() < 0.8 else self._cluster.hosts)
        if host.is_leader:
            context.record(
                host.name, "leader lost during a copy" if self._is_copying else "leader lost"
            )
        down_s = rng.choice((0.1, 0.8, 1.5))
        if rng.random() < 0.7:
            host.crash(rng.choice(("kill", "power cut")), down_s)
        else:
            context.network.begin(outage := Outage(lambda *link: host.name in link, resets=True))
            context.timers.call_later(down_s, partial(context.network.end, outage))

    async def _deploy(self) -> None:
        if self._version == shop.LATEST_VERSION:
            return
        self._version = self._rng.randint(self._version + 1, shop.LATEST_VERSION)
        self._context.record("operator", "deployment", self._version)
        for host in self._rng.sample(self._cluster.hosts, 3):
            await self._wait_for_start(host)
            host.version = self._version
            host.stop(0.05)
            await trio.sleep(0.15)

    async def _wait_for_start(self, host: ShopHost) -> None:
        await self._context.wait(lambda: "" if host.node else f"{host.name} is down")

    async def _purge(self) -> None:
        self._context.record("operator", "purge")
        self._wants_purge = True
        for each in self._consumers:
            each.may_lose_cursor = True

    async def _restore(self) -> None:
        context, (old, checkpoints) = self._context, self._clusters[-1]
        # Not the consumers' cursors, which may still be those of an earlier cluster.
        latest = max([self._acknowledged_slot, *(each.slot for each in checkpoints)])
        slot = max(1, latest - self._rng.choice((0, 0, 2, 10)))
        for each in self._consumers:
            is_before = slot < each.slot
            each.may_lose_cursor |= is_before
            context.record(
                each.name, f"restore {'before' if is_before else 'after'} a cursor", slot
            )
        programs = ["writer", *(each.name for each in self._consumers), *self._publishers]
        for name in programs:
            context.process(name).kill()
        for host in old.hosts:
            host.retire()
        await trio.sleep(0.05)
        log = old.log_through(slot)
        cluster = Cluster(
            context, old.number + 1, old.feed_bytes, old.snapshot_entries, self._version, log
        )
        self._clusters.append((cluster, []))
        self._acknowledged_slot = slot
        for name in programs:  # a consumer may return only once the new cluster is past its cursor
            delay_s = 0 if name == "writer" else self._rng.choice((0, 0, 1.2))
            context.process(name).kill()  # an earlier crash's timer may have restarted it
            context.timers.call_later(delay_s, partial(context.restart, name))
