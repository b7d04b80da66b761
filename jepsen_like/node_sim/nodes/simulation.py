"""One simulated run of nodes: faults, then progress, then a power cut of all nodes."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Final, cast

import trio

import paxos
from jepsen_like.node_sim.hosts import Host
from jepsen_like.node_sim.nodes.audit import DiskAudit
from jepsen_like.node_sim.nodes.context import PlannedRun
from jepsen_like.node_sim.nodes.episodes import Episodes
from jepsen_like.node_sim.nodes.hosts import Hosts
from jepsen_like.node_sim.nodes.journal import KEYS, MACHINE_NAME
from jepsen_like.node_sim.nodes.nemesis import Nemesis
from jepsen_like.node_sim.nodes.operator import Operator
from jepsen_like.node_sim.nodes.workload import PAUSE_S_MAX, Workload
from jepsen_like.outcome import Outcome
from jepsen_like.world.cluster import node_url
from jepsen_like.world.process import Process
from paxos.client.client import Client
from paxos.core.client.events import Done
from paxos.core.ids import Slot
from paxos.runtime.node import Node

CLIENTS: Final = ("client-1", "client-2")
"""The first uses the leader, and the second is near a node. One node has an embedded client."""

COUNTED_EVENTS: Final = (
    *("bit rot", "lost segment", "lost snapshot", "zeroed tail", "corrupt before torn"),
    "damaged disk was decisive",
    *("damaged node replaced", "full disk stopped a voter", "cut off in a change"),
    *("cut off before settling", "wiped at the leader's report", "wiped at its own report"),
    *("recover: SAFE", "recover inside a change"),
)
"""The effects of the rarer faults and checks, which the summary lists."""

REQUIRED_EVENTS: Final = (
    *("append ok", "append info", "append fail", "read ok", "session read", "max_age read"),
    *("direct read", "large write", "vote checked", "half-open", "sync: inline", "sync: thread"),
    *("kill", "power cut", "clean stop", "crash inside a disk write", "crash during recovery"),
    *("unsynced data lost", "torn write discarded", "stopped by StorageFailed", "disk_full"),
    *("snapshot_saved", "snapshot_fetched", "log compacted", "started from a snapshot"),
    *("leadership transferred", "backup taken", "temporary snapshot_saved"),
    *("membership: add", "membership: add witness", "membership: remove", "membership: replace"),
    *("membership: replace lost disk", "membership: shrink", "stopped by StorageFull"),
    *("started with unknown slots", "write beside a full disk", "recover: MAY LOSE, and loses"),
    *COUNTED_EVENTS,
)
"""The events that a range of seeds must reach. Those with underscores are a node's log events."""


def summary(hits: Counter[str]) -> str:
    """Describe what a range of seeds did."""
    reads = hits["read ok"] + hits["session read"] + hits["max_age read"]
    return (
        f"{hits['append ok']} writes, {reads} reads, {hits['restart']} restarts,"
        f" {hits['snapshot_fetched']} snapshot transfers,"
        f" {hits['change settled']} membership changes; effects: "
        + ", ".join(f"{event} {hits[event]}" for event in COUNTED_EVENTS)
    )


def simulate(seed: int, trace: Callable[[str], None] | None = None) -> Outcome:
    """Run one seed. The same seed gives the same run."""
    context = PlannedRun(seed, trace)
    scenario = _Scenario(context)
    return context.play(scenario.run, scenario.check)


class _Scenario:
    """The phases of a run."""

    def __init__(self, context: PlannedRun) -> None:
        self._context = context
        self._workload = Workload(context)
        context.placement = self._hosts = Hosts(context, self._run_embedded_client)
        self._audit = DiskAudit(context, self._hosts, self._workload)
        self._operator = Operator(context, self._hosts, self._audit)
        self._final_lists: dict[str, list[int]] = {}
        founders = context.plan.cluster.nodes
        self._voters = [each.id for each in founders if each.part == "voter"]
        # As in a peer list, the clients know the URL of a node that may join.
        joiners = 0 if context.plan.change in ("none", "remove", "shrink") else 1
        self._urls = [node_url(node + 1) for node in range(len(founders) + joiners)]

    async def run(self) -> None:
        context, workload = self._context, self._workload
        context.record("world", f"sync: {context.plan.cluster.serving.sync}", context.plan)
        for entry in context.plan.cluster.nodes:
            self._hosts.add(context.plan.cluster, entry.id)
        near = self._voters[context.seed % len(self._voters)]
        context.start(CLIENTS[0], partial(self._run_client, None))
        context.start(CLIENTS[1], partial(self._run_client, near))
        context.start("operator", self._run_operator)
        await trio.sleep(0.5)
        await Nemesis(context, self._hosts).run()

        context.record("world", "faults ended")
        self._audit.check_recovery()
        await self._wait_for_health()
        episodes = Episodes(context, self._hosts, workload, self._audit)
        if context.plan.disk_fault == "decisive damage":
            await episodes.make_damaged_disk_decisive(self._operator.configuration)
            await self._wait_for_health()
        elif context.plan.disk_fault == "lasting full disk":
            await episodes.fill_disk_until_voting_stops(self._operator.configuration)
            await self._wait_for_health()

        workload.is_running = False
        for name in CLIENTS:  # or a retry could repair the loss of a write
            context.process(name).kill()
        for host in self._hosts.active:
            host.crash("power cut", 0.1)
        context.start("auditor", self._read_final_lists)
        await context.wait(lambda: "" if self._final_lists else "the final read is refused")
        await context.wait(self._find_different_node)

    def check(self) -> None:
        """Raise the run's violation, if it has one."""
        self._hosts.compare_machines()
        self._context.raise_error()
        self._workload.check_final_lists(self._final_lists)
        self._workload.check_history()

    # --- processes ---

    async def _run_client(self, near: int | None, process: Process) -> None:
        async with paxos.open_client(self._urls, near=near) as client:
            await self._workload.run(process, client)

    async def _run_embedded_client(self, host: Host, process: Process, client: Client) -> None:
        if host.id == self._voters[self._context.seed // 7 % len(self._voters)]:
            # The library turns direct reads off in a simulation, for the reports of ``app_test``.
            client._set_local_reader(partial(self._read_directly, cast("Node", host.node)))
            await self._workload.run(process, client, 2 * PAUSE_S_MAX)

    def _read_directly(
        self, node: Node, machine: str, query: bytes, max_age: float, at_least: Slot
    ) -> Done | None:
        done = node.read_nowait(machine, query, max_age, at_least)
        self._context.hits["direct read"] += done is not None
        return done

    async def _run_operator(self, _: Process) -> None:
        async with paxos.open_client(self._urls, timeout=0.2) as client:
            await self._operator.run(client)

    async def _read_final_lists(self, process: Process) -> None:
        lists: dict[str, list[int]] = {}
        async with paxos.open_client(self._urls) as client:
            for key in KEYS:
                while key not in lists:  # a refusal takes the whole timeout
                    if (numbers := await self._workload.read(process, client, key)) is not None:
                        lists[key] = numbers
        self._final_lists = lists

    # --- progress ---

    async def _wait_for_health(self) -> None:
        context, unfinished = self._context, self._operator.find_unfinished_change
        await context.wait(partial(self._find_idle_client, context.now))
        await context.wait(unfinished)
        slot = self._workload.acknowledged_slot
        await context.wait(lambda: unfinished() or self._find_lagging_node(slot))
        await context.wait(self._find_missing_connection, interval_s=0.5)

    def _find_idle_client(self, since_s: float) -> str:
        idle = [name for name in CLIENTS if self._workload.last_write_s.get(name, 0) < since_s]
        return f"{idle[0]} has no acknowledged write" if idle else ""

    def _find_lagging_node(self, slot: int) -> str:
        for host in self._hosts.active:
            if (node := host.node) is None:
                return f"{host.name} is down"
            position = node.replica.learner.decided_through
            if (position if host.is_witness else node.applied_through) < slot:
                return f"{host.name} has not reached slot {slot}"
            if (
                max(host.checker.synced.ballots, default=0)
                < slot
                > node.replica.acceptor.compacted_through
            ):
                return f"{host.name} has not stored slot {slot}"
            if node.replica.acceptor.unknown:
                return f"{host.name} has not repaired the slots {node.replica.acceptor.unknown}"
            if host.reports_full_disk:
                return f"{host.name} still reports a full disk"
        return ""

    def _find_missing_connection(self) -> str:
        members = {host.id for host in self._hosts.active}
        for host in self._hosts.active:
            if host.node is None:
                return f"{host.name} is down"
            if missing := members - {host.id, *host.node.status()["peers"]}:
                return f"{host.name} is not connected to node {min(missing)}"
        return ""

    def _find_different_node(self) -> str:
        for host in self._hosts.active:
            if (node := host.node) is None:
                return f"{host.name} is down"
            for key, final in () if host.is_witness else self._final_lists.items():
                _, data = node.replica.executor.query(MACHINE_NAME, key.encode())
                if data[:1] != b"[" or json.loads(data)[: len(final)] != final:
                    return f"{host.name} lacks the final list of key {key}"
        return ""
