"""A run in which the sites and the cluster write to the configuration store."""

from __future__ import annotations

from functools import partial
from typing import Final

import trio

from jepsen_like.node_sim.edges import etcd_writer
from jepsen_like.node_sim.edges.cluster import Cluster, StoreHistory
from jepsen_like.node_sim.edges.edge import Edge
from jepsen_like.node_sim.edges.faults import LATE_COMMANDS_S, EdgeFaults
from jepsen_like.node_sim.edges.run import EdgeRun
from jepsen_like.node_sim.edges.store_workload import SHARED_KEYS, SiteWorkload
from jepsen_like.outcome import Violation
from jepsen_like.sim.rng import stream
from jepsen_like.world.process import Process
from paxos.client.client import Client
from paxos.core.state_machine import CommandFailed, StateMachine
from paxos.edge.follower import CONFIG_MACHINE
from statemachines.common.quota import quota_command
from statemachines.edge_config.client import compact_command, delete_command, put_command
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.machine import EdgeConfig

FAULTS: Final = (
    *("link down", "lossy link", "lossy link", "disk full", "bad certificate", "crash", "crash"),
    *("compaction", "quota", "change", "change"),
)

LAG_CHOICES_S: Final = (0.0, 0.0, 0.3, 0.9, 3.0)
"""Choices for the replication lag of the replica that edges follow. 0 means the leader."""

ETCD_WRITER_PROBABILITY: Final = 0.3
BULK_WRITE_PROBABILITY: Final = 0.04
"""The fractions of seeds with an etcd client, and with a large revision from that client."""

CONVERGENCE_TIMEOUT_S: Final = 600.0
"""How long edges may take after the last fault, while unrelated keys keep being written."""

REQUIRED_EVENTS: Final = (
    *("write acknowledged", "read checked", "equal writes in one batch", "crash", "compaction"),
    *("answer lost", "command delayed", "odd key written", "age checked while behind"),
    "history of a lost batch compacted",
    *("upload_postponed", "resynchronized", "write_rejected", "conflict_saved"),
    *("certificate_unusable", "data_directory_not_writable"),
)


async def run_scenario(run: EdgeRun, process: Process) -> None:
    """Write under faults, wait until every edge has caught up, and check the result."""
    scenario = _Scenario(run)
    async with scenario.cluster.connect(process.transport_for) as client:
        await scenario.run(client)


class _Scenario:
    """The cluster and sites of one run."""

    _client: Client

    def __init__(self, run: EdgeRun) -> None:
        self._run, self._rng = run, run.rng
        lag_s = self._rng.choice(LAG_CHOICES_S)
        self._limits = EdgeConfigLimits(keep_revisions=self._rng.choice([10, 100, 10_000]))
        self._history = StoreHistory(run, EdgeConfig(self._limits))
        self._faults = EdgeFaults(run, lag_s)
        self.cluster = Cluster(run, self._make_machines, has_learner=lag_s > 0)

    def _make_machines(self) -> dict[str, StateMachine]:
        is_voter = self._run.current.name == self.cluster.voter.name
        return {CONFIG_MACHINE: self._history.machine if is_voter else EdgeConfig(self._limits)}

    async def run(self, client: Client) -> None:
        run, rng, self._client = self._run, self._rng, client
        await self._apply(put_command("elsewhere/key", b""))
        for number in range(rng.choice([1, 25])):
            await self._apply(put_command(f"defaults/{number}", b"x" * 1000))
        workloads = [
            SiteWorkload(Edge(run, f"site-{number}", lambda: self.cluster), self._history)
            for number in range(rng.choice([1, 1, 2]))
        ]
        for workload in workloads:
            run.start(f"{workload.edge.site}-program", workload.run)
        async with trio.open_nursery() as nursery:
            self._faults.on_lost_answer = partial(nursery.start_soon, self._compact_lost_batch)
            nursery.start_soon(self._write_unrelated_keys)
            await self._inject_faults([each.edge for each in workloads])
            run.has_faults = False
            for workload in workloads:
                workload.is_writing = False
            await self._wait_for_convergence(workloads)
            for workload in workloads:
                workload.check_uploads()
                etcd_writer.check_reads(workload.edge, self._history.machine)
            nursery.cancel_scope.cancel()

    async def _wait_for_convergence(self, workloads: list[SiteWorkload]) -> None:
        with trio.move_on_after(CONVERGENCE_TIMEOUT_S):
            while True:
                await trio.sleep(2)
                if all(each.has_converged() for each in workloads):
                    await trio.sleep(LATE_COMMANDS_S)  # commands in flight must have no effect
                    if all(each.has_converged() for each in workloads):
                        return
        text = f"an edge has not caught up {CONVERGENCE_TIMEOUT_S:.0f} s after all faults"
        raise Violation("progress", text)

    async def _apply(self, command: bytes) -> None:
        await self._client.submit(CONFIG_MACHINE, command)

    async def _write_unrelated_keys(self) -> None:
        """Advance the history, with writes that no edge follows and the quota never refuses."""
        while True:
            await self._apply(put_command("elsewhere/key", b""))
            await trio.sleep(self._rng.random() * 1.5)

    async def _inject_faults(self, edges: list[Edge]) -> None:
        rng, etcd_rng = self._rng, stream(self._run.seed, "etcd")
        async with trio.open_nursery() as writer:
            if (sample := etcd_rng.random()) < ETCD_WRITER_PROBABILITY:
                has_bulk = sample < BULK_WRITE_PROBABILITY
                writer.start_soon(etcd_writer.write, self._run, self._client, etcd_rng, has_bulk)
            async with trio.open_nursery() as faults:
                for _ in range(rng.randint(5, 25)):
                    await trio.sleep(rng.random() * rng.choice([1, 20]))
                    faults.start_soon(self._inject_fault, rng.choice(FAULTS), rng.choice(edges))
            writer.cancel_scope.cancel()

    async def _inject_fault(self, kind: str, edge: Edge) -> None:
        """Inject one fault or concurrent change, and return when it has ended."""
        rng = self._rng
        self._run.record(edge.site, kind)
        if kind == "compaction":
            await self._compact()
        elif kind == "change":
            key = rng.choice([*SHARED_KEYS, "defaults/0"])
            try:
                await self._apply(rng.choice([put_command(key, b"cluster"), delete_command(key)]))
            except CommandFailed as failure:
                self._run.record("cluster", "change refused", failure)
        elif kind == "quota":
            await self._apply(quota_command(1, None))
            await trio.sleep(rng.random() * 20)
            await self._apply(quota_command(2**30, None))
        else:
            await self._faults.inject(edge, kind, rng.random() * 40)

    async def _compact(self) -> None:
        await self._apply(compact_command(len(self._history.revisions) - 1))

    async def _compact_lost_batch(self) -> None:
        before = len(self._history.revisions)
        await trio.sleep(0.1)
        if len(self._history.revisions) > before + 1 and self._rng.random() < 0.5:
            self._run.record("cluster", "history of a lost batch compacted")
            await self._compact()
