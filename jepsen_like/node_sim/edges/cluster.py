"""The cluster that the edges follow: one voter, and in some runs a learner that lags behind it."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from itertools import groupby
from operator import itemgetter
from typing import Final

import trio

from jepsen_like.node_sim.edges.run import QUIET_TIMING, EdgeRun
from jepsen_like.node_sim.hosts import Host
from jepsen_like.node_sim.votes import SMALL_LIMITS
from jepsen_like.world.cluster import make_cluster
from jepsen_like.world.network import Channel
from jepsen_like.world.process import Process
from paxos import service
from paxos.client import client as trio_client
from paxos.cluster import ClusterFile
from paxos.connect import TIMEOUT_S, TransportFor
from paxos.core.client.options import ClientOptions
from paxos.core.consensus.records import AcceptedRecord, DecidedRecord, Record
from paxos.core.consensus.value import Value
from paxos.core.ids import NodeId, Slot
from paxos.core.limits import Timing
from paxos.core.state_machine import Stamp, StateMachine
from paxos.edge.staleness import elapsed_us
from paxos.edge.upstream import IDLE_TIMEOUT_S
from paxos.net.peer_identity import Identity, Role
from statemachines.common.reader_history import ReaderHistory
from statemachines.config_copy.requests import Item, changes_since_query, decode_changes_part
from statemachines.edge_config.format import FORMAT_WITH_LEASES
from statemachines.edge_config.machine import EdgeConfig
from statemachines.edge_config.mvcc import KEY, REVISION

COMMAND_BYTES_MAX: Final = 4096
"""The cluster's command limit. It is small, so that oversized writes are cheap to simulate."""

OPERATOR: Final = "operator"
SITE_NAME: Final = "site"
"""The names of the operator and of all edges in the cluster's ACL. The first is also a process."""

Machines = Callable[[], dict[str, StateMachine]]


class Cluster:
    """The nodes of one cluster ID. They start at once.

    Args:
        run: The run.
        make_machines: Returns the state machines for each start of a node.
        number: How many restores have preceded this cluster.
        log: The values that it is restored with, from slot 1 on.
        has_learner: Whether it has a learner, which the edges then follow.

    Attributes:
        log: The decided values.
    """

    def __init__(
        self,
        run: EdgeRun,
        make_machines: Machines,
        *,
        number: int = 0,
        log: Sequence[Value] = (),
        has_learner: bool = False,
    ) -> None:
        self.run, self.make_machines, self.number = run, make_machines, number
        self.log: dict[Slot, Value] = dict(enumerate(log, 1))
        limits = replace(
            SMALL_LIMITS,
            command_bytes_max=COMMAND_BYTES_MAX,
            submission_bytes_max=2 * COMMAND_BYTES_MAX,
            snapshot_entries=run.rng.choice((30, 1000)),
        )
        self._file = replace(
            make_cluster("vl" if has_learner else "v"),
            cluster=f"{number + 1:032x}",
            limits=limits,
            timing=Timing(heartbeat_interval_s=1, election_timeout_s=10)
            if has_learner
            else QUIET_TIMING,
        )
        self.hosts = [_ClusterHost(self, self._file, each.id) for each in self._file.nodes]
        self.voter = self.hosts[0]
        if log:
            self.voter.preload([DecidedRecord(*each) for each in self.log.items()])

    def connect(
        self, transport_for: TransportFor
    ) -> AbstractAsyncContextManager[trio_client.Client]:
        """Open a client of this cluster alone, which dials the learner first."""
        return trio_client.running(
            [host.url for host in reversed(self.hosts)],
            transport_for,
            self.run.current.rng,
            cluster=self._file.cluster,
            timeout_s=TIMEOUT_S,
            options=ClientOptions(
                command_bytes_max=COMMAND_BYTES_MAX,
                submission_bytes_max=self._file.limits.submission_bytes_max,
                watch_silence_timeout_s=IDLE_TIMEOUT_S,
            ),
        )


class _ClusterHost(Host):
    def __init__(self, owner: Cluster, file: ClusterFile, node: NodeId) -> None:
        self._owner = owner
        super().__init__(owner.run, file, node, f"cloud-{owner.number}.{node}")

    async def serve(self, process: Process) -> None:
        options = service.StartOptions(machines=self._owner.make_machines())
        async with service.run_from_file(
            self.cluster,
            self.id,
            self.make_options(process, options),
            prepare=self._owner.run.share_clock,
        ) as node:
            self.on_started(process, node)
            await trio.sleep_forever()

    def on_accept(self, channel: Channel) -> None:
        """Name each client, as its certificate would."""
        if channel.other_host == OPERATOR:
            channel.who = Identity(Role.ADMINISTRATOR, OPERATOR, math.inf)  # type: ignore[attr-defined]
        elif channel.other_host.startswith(SITE_NAME):
            channel.who = Identity(Role.CLIENT, SITE_NAME, math.inf)  # type: ignore[attr-defined]

    def on_synced(self, records: Sequence[Record]) -> None:
        if self is self._owner.voter:  # its vote decides a value
            self._owner.log |= {r.slot: r.value for r in records if isinstance(r, AcceptedRecord)}


class StoreHistory:
    """Everything that has happened in the configuration store of a node that never restarts.

    Attributes:
        machine: The store.
        revisions: The changes of every revision, including compacted ones. Index 0 is empty.
        acknowledged_at: When each revision was written, in microseconds.
        changes: The same changes, by the first segment of their keys, such as ``shared/``.
    """

    def __init__(self, run: EdgeRun, machine: EdgeConfig) -> None:
        self.machine = machine
        self.revisions: list[list[Item]] = [[]]
        self.acknowledged_at = [0]
        self.changes: defaultdict[str, list[Item]] = defaultdict(list)
        run.observe(machine, lambda *_: self._record_changes())
        apply_all = machine.apply_all

        def apply_all_and_record(commands: Sequence[bytes], at: Stamp) -> list[bytes | Exception]:
            results = apply_all(commands, at)  # its puts do not call ``apply``
            self._record_changes()
            return results

        machine.apply_all = apply_all_and_record  # type: ignore[method-assign]

    def _record_changes(self) -> None:
        changes: list[Item] = []
        # This query of all keys must not make the store retain history for the edges.
        store = self.machine._store
        readers, store.readers = store.readers, ReaderHistory()
        while True:
            query = changes_since_query(
                [""], len(self.revisions) - 1, FORMAT_WITH_LEASES, len(changes)
            )
            _, part, has_more = decode_changes_part(self.machine.query(query))
            changes += part
            if not has_more:
                break
        store.readers = readers
        for _, items in groupby(changes, itemgetter(REVISION)):
            self.revisions.append(list(items))
            self.acknowledged_at.append(elapsed_us())
        for item in changes:
            self.changes[f"{item[KEY].partition('/')[0]}/"].append(item)
