"""One live run: a cluster of real processes under load and faults.

The phases are calm (no faults), faults, heal, calm again, and a final read of every key. The run
only records histories; ``analysis`` checks them afterward. However the run ends, all processes are
stopped and all history files are closed.
"""

from __future__ import annotations

import signal
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    ExitStack,
    asynccontextmanager,
    closing,
    contextmanager,
)
from functools import partial
from pathlib import Path
from random import Random

import trio

from jepsen_like.checkers.staleness import UPLOADS_ENTRY_NAME
from jepsen_like.live.client import ClientExecutor, Executor, machine_name
from jepsen_like.live.cluster import ClusterFailed, LiveCluster, open_cluster
from jepsen_like.live.driver import Driver, ExecutorFactory
from jepsen_like.live.etcd_client import EtcdExecutor, WatchStreamCache
from jepsen_like.live.fault_catalog import select_network, select_node_program
from jepsen_like.live.gateways import GatewayPool
from jepsen_like.live.generator import TimeLimit
from jepsen_like.live.nemesis import Nemesis
from jepsen_like.live.plan import FINAL_READS_TIMEOUT_S, HEAL_TIMEOUT_S, Plan
from jepsen_like.live.recorder import Clock, Recorder
from jepsen_like.report.facts import Band, Phase
from paxos import service
from paxos.client.client import Client
from paxos.support.exception_groups import unwrap_groups
from paxos.testing.processes import ReplicaProcessFailed

PRE_FAULT_PHASE = "calm"
FAULT_PHASE = "faults"
HEAL_PHASE = "heal"
POST_FAULT_PHASE = "calm again"
FINAL_READS_PHASE = "final reads"

SITE_COUNT = 2
"""Number of client sites, each with separate network links."""

PROGRESS_INTERVAL_S = 0.1

ProgressCallback = Callable[[str, float], None]
"""A callback that receives the current phase and the elapsed seconds of the plan."""


class LoadRunner:
    """A plan's load, its driver and its history."""

    def __init__(self, plan: Plan, path: Path, clock: Clock) -> None:
        self.plan = plan
        self.recorder = Recorder(path, clock)
        self.invalid_responses: list[str] = []
        self.faults_active = False
        self._clock = clock
        self._generator = plan.load()
        self._driver: Driver | None = None
        self._watch = WatchStreamCache()

    async def start(self, cluster: LiveCluster, nursery: trio.Nursery) -> None:
        """Open the clients."""
        plan = self.plan
        connect: ExecutorFactory = partial(self._open_native_client, cluster)
        if cluster.gateways:
            choices = plan.rng(f"gateways {plan.workload.name}")
            connect = partial(self._open_etcd_client, cluster.gateways, choices)
        rng = plan.rng(f"load {plan.workload.name}")
        self._driver = Driver(plan.workload, plan.threads, connect, self.recorder, self._clock, rng)
        self.invalid_responses = self._driver.invalid_responses
        await self._driver.run(nursery)

    def close(self) -> None:
        """Close the history file and the watch stream."""
        self._watch.close()
        self.recorder.close()

    def _timeout_s(self, thread: int) -> float:
        return self.plan.thread_timeout_s(thread) if self.faults_active else self.plan.timeout_s

    @asynccontextmanager
    async def _open_native_client(
        self, cluster: LiveCluster, thread: int
    ) -> AsyncIterator[Executor]:
        plan, read_node = self.plan, None
        if plan.workload.asks == "replicas":
            read_node = cluster.nodes[thread // SITE_COUNT % len(cluster.nodes)]
        client_contexts: list[AbstractAsyncContextManager[Client]] = [
            cluster.open_client(thread % SITE_COUNT, timeout=plan.timeout_s, read_node=read_node)
        ]
        for url in cluster.edges.urls if cluster.edges else ():
            client_contexts.append(service.open_client([url], timeout=plan.timeout_s))
        async with AsyncExitStack() as stack:
            client, *edge_clients = [
                await stack.enter_async_context(each) for each in client_contexts
            ]
            yield ClientExecutor(
                client, plan.workload, partial(self._timeout_s, thread), edge_clients
            )

    @asynccontextmanager
    async def _open_etcd_client(
        self, gateways: GatewayPool, rng: Random, thread: int
    ) -> AsyncIterator[Executor]:
        timeout_s = partial(self._timeout_s, thread)
        with closing(EtcdExecutor(gateways.addresses, self._watch, timeout_s, rng)) as executor:
            yield executor

    async def run_for(self, seconds: float) -> None:
        """Run the load for ``seconds``, then wait for the operations in flight."""
        assert self._driver is not None
        remaining = await self._driver.run_generator(TimeLimit(seconds, self._generator))
        assert isinstance(remaining, TimeLimit)
        self._generator = remaining.source

    async def finish(self) -> None:
        """Run the final operation on every key."""
        assert self._driver is not None
        await self._driver.run_generator(self.plan.final_operations(tuple(self._driver.keys)))


class Run:
    """A live run and its results so far, which remain available if it ends early.

    Args:
        plan: The run's parameters.
        directory: The directory for histories, logs and cluster data.
        progress: Called periodically with the run's progress.
    """

    def __init__(self, plan: Plan, directory: Path, progress: ProgressCallback) -> None:
        self.plan = plan
        self.phases: list[Phase] = []
        self.bands: list[Band] = []
        self.effects: Counter[str] = Counter()
        self.in_flight: Counter[str] = Counter()
        self.effects_on_leader: Counter[str] = Counter()
        self.details: dict[str, Counter[str]] = {}
        self.abort_reason = ""
        """The reason why the run ended early, or ""."""
        self.anomalies: list[str] = []
        """Incorrect cluster behavior outside the history, such as an unexpected exit."""
        self._directory = directory
        self._progress = progress
        self._current_phase = "start"
        self._phase_start_s: float | None = None  # start of the current phase
        clock = self._clock = Clock()
        self.load_runners = [LoadRunner(plan, directory / "history.jsonl", clock)]
        if plan.secondary_load is not None:
            name = f"{plan.secondary_load.workload.name}.jsonl"
            self.load_runners.append(LoadRunner(plan.secondary_load, directory / name, clock))

    @property
    def seconds(self) -> float:
        """The actual duration of the phases so far, excluding the final reads."""
        return sum(
            each.stop_s - each.start_s for each in self.phases if each.name != FINAL_READS_PHASE
        )

    async def execute(self) -> None:
        """Run all phases. SIGINT or SIGTERM ends the run early and sets ``abort_reason``.

        Raises:
            ClusterFailed, ReplicaProcessFailed: The cluster failed to start.
        """
        with ExitStack() as stack:
            for load in self.load_runners:
                stack.callback(load.close)
            try:
                with unwrap_groups():
                    async with trio.open_nursery() as nursery:
                        await nursery.start(self._cancel_on_signal, nursery.cancel_scope)
                        await self._execute()
                        nursery.cancel_scope.cancel()
            except (ClusterFailed, ReplicaProcessFailed) as failure:
                if not self.phases:
                    raise
                self.anomalies.append(f"the cluster did not recover: {failure}")

    async def _cancel_on_signal(
        self, scope: trio.CancelScope, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
            task_status.started()
            async for number in signals:
                self.abort_reason = f"interrupted by {signal.Signals(number).name}"
                scope.cancel()

    async def _execute(self) -> None:
        plan = self.plan
        async with (
            open_cluster(
                self._directory,
                replicas=plan.replicas,
                machines={"config" if plan.gateways else machine_name(plan.workload): plan.machine},
                program=select_node_program(plan.kinds),
                network=select_network(plan.kinds, plan.network),
                transport=plan.transport,
                sites=SITE_COUNT,
                with_edges=plan.workload.asks == "edges",
                gateways=plan.gateways,
                frequent_snapshots=plan.workload.has_slow_commands,
            ) as cluster,
            trio.open_nursery() as nursery,
        ):
            self._clock.restart()
            for load in self.load_runners:
                await load.start(cluster, nursery)
            nursery.start_soon(self._report_progress)
            await self._run_phases(cluster)
            await self._check_final_state(cluster)
            nursery.cancel_scope.cancel()

    async def _run_phases(self, cluster: LiveCluster) -> None:
        plan = self.plan
        with self._record_phase(PRE_FAULT_PHASE):
            await self._for_each_load(partial(LoadRunner.run_for, seconds=plan.fault_free_s))
        if plan.kinds:
            await self._inject_faults(cluster)
            with self._record_phase(POST_FAULT_PHASE):
                await self._for_each_load(partial(LoadRunner.run_for, seconds=plan.fault_free_s))
        with self._record_phase(FINAL_READS_PHASE), trio.move_on_after(FINAL_READS_TIMEOUT_S):
            await self._for_each_load(LoadRunner.finish)
            if cluster.edges:
                await cluster.edges.wait_for_sync()
                self.load_runners[0].recorder.record_event(
                    UPLOADS_ENTRY_NAME, await cluster.edges.uploaded_writes()
                )

    async def _inject_faults(self, cluster: LiveCluster) -> None:
        plan, recorder = self.plan, self.load_runners[0].recorder
        nemesis = Nemesis(
            cluster,
            plan.kinds,
            plan.seed,
            in_flight=lambda: recorder.in_flight,
            on_event=recorder.record_event,
            clock=self._clock.elapsed_s,
        )
        # Share the nemesis's objects, so that an aborted run keeps its counts.
        self.bands, self.effects = nemesis.bands, nemesis.effects
        self.in_flight = nemesis.effects_under_load
        self.effects_on_leader = nemesis.effects_on_leader
        self.details = nemesis.details
        with self._record_phase(FAULT_PHASE):
            self._set_faults_active(True)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(nemesis.run)
                await self._for_each_load(partial(LoadRunner.run_for, seconds=plan.fault_phase_s))
                nursery.cancel_scope.cancel()
        self._set_faults_active(False)
        with self._record_phase(HEAL_PHASE):
            await nemesis.heal_all(HEAL_TIMEOUT_S)
            if cluster.edges:
                # on timeout, the next phase reveals the problem
                with trio.move_on_after(HEAL_TIMEOUT_S):
                    await cluster.edges.wait_for_sync()

    def _set_faults_active(self, active: bool) -> None:
        for load in self.load_runners:
            load.faults_active = active

    async def _check_final_state(self, cluster: LiveCluster) -> None:
        """Check that no node exited unexpectedly and that all agree on state and membership."""
        self.anomalies += cluster.unexpected_exits.values()
        if cluster.edges:
            self.anomalies += cluster.edges.unexpected_exits
        if cluster.gateways:
            self.anomalies += cluster.gateways.unexpected_exits
        try:
            await cluster.wait_for_convergence(HEAL_TIMEOUT_S)
        except ClusterFailed as failure:
            self.anomalies.append(f"the cluster did not recover: {failure}")
        statuses = await cluster.statuses(HEAL_TIMEOUT_S)
        running = sorted(status["node"] if status else node for node, status in statuses.items())
        for node, status in statuses.items():
            members = status and [each["node"] for each in status["configuration"]["members"]]
            if members != running:
                self.anomalies.append(f"node {node} reports the members {members}, not {running}")

    async def _for_each_load(self, step: Callable[[LoadRunner], Awaitable[None]]) -> None:
        async with trio.open_nursery() as nursery:
            for load in self.load_runners:
                nursery.start_soon(step, load)

    @contextmanager
    def _record_phase(self, name: str) -> Iterator[None]:
        """Record a phase's start and end, even if it is interrupted."""
        start = self._clock.elapsed_s()
        self._current_phase = name
        self._phase_start_s = start
        for load in self.load_runners:
            load.recorder.record_event("phase", name)
        try:
            yield
        finally:
            self.phases.append(Phase(name, start, self._clock.elapsed_s()))
            self._phase_start_s = None

    async def _report_progress(self) -> None:
        while True:
            elapsed_s = (
                0.0
                if self._phase_start_s is None
                else self._clock.elapsed_s() - self._phase_start_s
            )
            self._progress(self._current_phase, self.seconds + elapsed_s)
            await trio.sleep(PROGRESS_INTERVAL_S)
