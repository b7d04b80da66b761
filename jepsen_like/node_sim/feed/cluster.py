"""The three nodes of one cluster ID, their decided log, and its replay."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from typing import Any

import trio

import paxos
from jepsen_like.node_sim.context import RunContext
from jepsen_like.node_sim.feed.shop import LATEST_VERSION, MACHINE_NAME, make_machine
from jepsen_like.node_sim.hosts import Host
from jepsen_like.node_sim.votes import SMALL_LIMITS
from jepsen_like.outcome import Violation
from jepsen_like.world.cluster import make_cluster
from jepsen_like.world.process import Process
from paxos import codec, service, typed
from paxos.core.consensus.records import AcceptedRecord, DecidedRecord, Record
from paxos.core.consensus.value import Value
from paxos.core.ids import NodeId, Slot
from paxos.core.limits import Timing
from paxos.core.serving.executor import Executor
from paxos.core.state_machine import StateMachine
from statemachines.edge_config.machine import EdgeConfig

_TIMING = Timing(heartbeat_interval_s=0.15, election_timeout_s=0.5)


class Cluster:
    """The nodes of one cluster ID. They start at once.

    Args:
        context: The run.
        number: How many restores have preceded this cluster.
        feed_bytes: The size of each node's buffer.
        snapshot_entries: The interval of snapshots.
        version: The code that the nodes start with.
        log: The values that it is restored with, from slot 1 on.
    """

    def __init__(
        self,
        context: RunContext,
        number: int,
        feed_bytes: int,
        snapshot_entries: int,
        version: int = 1,
        log: Sequence[Value] = (),
    ) -> None:
        self.number, self.feed_bytes, self.snapshot_entries = number, feed_bytes, snapshot_entries
        self.file = replace(
            make_cluster("vvv"),
            cluster=f"{number + 1:032x}",
            limits=replace(SMALL_LIMITS, snapshot_entries=snapshot_entries),
            timing=_TIMING,
        )
        self._restored = list(log)
        self._votes: dict[Slot, AcceptedRecord] = {}  # the one with the highest ballot
        self.hosts = [ShopHost(context, self, each.id, version) for each in self.file.nodes]
        for host in self.hosts if log else ():
            host.preload([DecidedRecord(*each) for each in enumerate(log, 1)])

    def connect(self, near: int | None = None) -> AbstractAsyncContextManager[Any]:
        """Open a client of this cluster."""
        urls = [host.url for host in self.hosts]
        return paxos.open_client(urls, cluster=self.file.cluster, near=near, timeout=2)

    def make_machines(self, version: int, feed_bytes: int | None) -> dict[str, StateMachine]:
        """Return new state machines."""
        return {MACHINE_NAME: make_machine(version, feed_bytes), "config": EdgeConfig()}

    def note_vote(self, vote: AcceptedRecord) -> None:
        """Remember a durable vote. Once its slot is decided, the highest one has the value."""
        if vote.slot not in self._votes or self._votes[vote.slot].ballot < vote.ballot:
            self._votes[vote.slot] = vote

    def log_through(self, slot: Slot) -> list[Value]:
        """Return the values from slot 1 through a decided slot."""
        later = range(len(self._restored) + 1, slot + 1)
        if later and slot not in self._votes:  # only a consumer's cursor can name such a slot
            raise Violation("exact copy", f"cluster {self.number} has no slot {slot}")
        return [*self._restored[:slot], *(self._votes[each].value for each in later)]

    def replay(self, slots: Sequence[Slot]) -> Iterator[Any]:
        """Yield the state at each of some decided slots, in ascending order, without any feed."""
        machines, limits = self.make_machines(LATEST_VERSION, None), self.file.limits
        executor = Executor(
            machines, codec.unpack_batch, limits.sessions_max, limits.session_requests_max
        )
        executor.bootstrap(self.file.configurations().latest)
        log, shop = self.log_through(max(slots, default=0)), machines[MACHINE_NAME]
        assert isinstance(shop, typed.Machine)
        for slot in slots:
            while (applied := executor.applied_through) < slot:
                executor.apply(applied + 1, log[applied])
            yield shop.state


class ShopHost(Host):
    """A node, which runs the code of ``version`` from its next start on."""

    def __init__(self, context: RunContext, owner: Cluster, node: NodeId, version: int) -> None:
        self._owner, self.version = owner, version
        super().__init__(context, owner.file, node, f"node-{owner.number}.{node}")

    async def serve(self, process: Process) -> None:
        """See ``Host``."""
        machines = self._owner.make_machines(self.version, self._owner.feed_bytes)
        options = self.make_options(process, service.StartOptions(machines=machines))
        async with service.run_from_file(self.cluster, self.id, options) as node:
            self.on_started(process, node)
            await trio.sleep_forever()

    def on_synced(self, records: Sequence[Record]) -> None:
        """See ``Host``."""
        for each in records:
            if isinstance(each, AcceptedRecord):
                self._owner.note_vote(each)
