"""One simulation run: a fault phase, a healing phase and the final checks.

This module assembles the cluster, clients and nemesis. It also checks liveness (invariant 13): a
healed cluster must elect one leader, converge to equal state and complete all requests. The time
limit is measured from the cluster's most recent progress.
"""

from __future__ import annotations

import gc
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial

from jepsen_like.checkers.acl import AclChecker
from jepsen_like.checkers.fencing import FencingChecker
from jepsen_like.sim.admin.admin_steps import confirm_only_in_deployments, schedule_upgrade
from jepsen_like.sim.admin.administrator import Administrator
from jepsen_like.sim.admin.release_upgrade import ReleaseUpgrade
from jepsen_like.sim.admin.rollout import Rollout
from jepsen_like.sim.clients.acl_client import AclClient
from jepsen_like.sim.clients.client import SimClient
from jepsen_like.sim.clients.client_driver import ClientDriver
from jepsen_like.sim.clients.kv_client import KvClient
from jepsen_like.sim.clients.load_client import LoadClient
from jepsen_like.sim.clients.load_machine import make_load_machines
from jepsen_like.sim.clients.lock_client import LockClient
from jepsen_like.sim.clients.orders_client import OrdersClient
from jepsen_like.sim.clients.pacer import WorkloadClient, default_timeout_s
from jepsen_like.sim.clients.progress_client import BulkClient, ProgressClient
from jepsen_like.sim.clients.reader import PinnedReadClient, ReadOnlyClient
from jepsen_like.sim.clients.recorder import Recorder
from jepsen_like.sim.clients.scheduler_client import SchedulerClient
from jepsen_like.sim.clients.stock_client import StockClient
from jepsen_like.sim.clients.task_client import TaskClient, TaskTracker
from jepsen_like.sim.cluster import Cluster, MachinesFactory
from jepsen_like.sim.faults.clocks import randomize_wall_clocks
from jepsen_like.sim.faults.fault_budget import FaultBudget, find_unconfirmed
from jepsen_like.sim.faults.lasting import LastingFaultInjector
from jepsen_like.sim.faults.nemesis import Nemesis
from jepsen_like.sim.faults.targets import FaultContext
from jepsen_like.sim.invariants import Violation, require
from jepsen_like.sim.invariants.exclusion import MutualExclusionChecker
from jepsen_like.sim.invariants.kv import KvChecker, with_kv_store
from jepsen_like.sim.nodes.node import SimNode
from jepsen_like.sim.nodes.setup import ReplicaFactory
from jepsen_like.sim.rng import stream
from jepsen_like.sim.runs.plan import LOAD_START_S, Plan, generate_plan
from jepsen_like.sim.runs.schedule import FaultRecord, Schedule, generate_schedule
from jepsen_like.sim.world import TraceSink, World
from jepsen_like.traces.validator import TraceValidator
from jepsen_like.workload.registers import make_machines
from jepsen_like.workload.releases import machines_for_release
from paxos.core.config import FEATURE_MIN, Configuration
from paxos.core.ids import Slot
from paxos.core.replica import Replica

POLL_INTERVAL_S = 0.05
"""Interval between checks for the end of a phase."""

STALL_TIMEOUT_FACTOR = 20
"""The time that a healed cluster may go without progress, in election timeouts.

``STALL_GRACE_S`` seconds are added to it. An election takes a few timeouts, and clients may need as
long again to find the leader.
"""
STALL_GRACE_S = 5.0

FETCH_TIMEOUT_FACTOR = 40
"""Extra election timeouts without progress that are allowed during a snapshot transfer.

A lost chunk is requested again after ten timeouts, measured on a clock that may run slow. A slow
link may then drop the chunk again.
"""

OPS_PER_COMMAND_MAX = 6
"""Limit on operations started, as a multiple of ``Plan.commands``.

It ends runs in which tiny limits make the cluster refuse most requests.
"""

OPERATOR_CLIENT_NUMBER = 100
"""The number of the client that changes the policy. It is above those of the workload."""

GC_THRESHOLDS = (200_000, 5, 1000)
"""Garbage collector thresholds during a run.

A run creates few cycles but many long-lived objects, which the default thresholds would scan
repeatedly.
"""


@dataclass(slots=True)
class Outcome:
    """The result of one run.

    Attributes:
        seed: The seed.
        number: The number of the violated invariant, or None.
        text: The description of the violation.
        deliveries: Number of messages delivered to nodes and clients.
        commands: Number of client commands known to have been applied.
        elections: Number of ballots that won an election.
        effects: Number of effects per fault type.
        coverage: Number of hits per coverage point.
        effective_faults: The numbers of the faults that had an effect.
        operations: Number of commands and reads that clients started.
        seconds: Simulated duration.
        rule: The violated rule within the invariant, which identifies the bug.
    """

    seed: int
    number: int | None = None
    text: str = ""
    deliveries: int = 0
    commands: int = 0
    elections: int = 0
    effects: Counter[str] = field(default_factory=Counter)
    coverage: dict[str, int] = field(default_factory=dict)
    effective_faults: tuple[int, ...] = ()
    operations: int = 0
    seconds: float = 0.0
    rule: str = ""

    def __bool__(self) -> bool:
        """Return whether no invariant was violated."""
        return self.number is None


def simulate(
    seed: int,
    factory: ReplicaFactory = Replica,
    sink: TraceSink | None = None,
    plan: Plan | None = None,
    schedule: Schedule | None = None,
) -> Outcome:
    """Run one seed to its end or to the first violation.

    Args:
        seed: Determines every random choice.
        factory: Creates the replicas.
        sink: Receives the trace, line by line.
        plan: Overrides the generated plan.
        schedule: Overrides the generated schedule.
    """
    plan = generate_plan(seed) if plan is None else plan
    schedule = generate_schedule(seed, plan) if schedule is None else schedule
    return Simulation(World(seed, plan, sink), factory, schedule).execute()


@contextmanager
def _infrequent_gc() -> Iterator[None]:
    previous = gc.get_threshold()
    gc.set_threshold(*GC_THRESHOLDS)
    try:
        yield
    finally:
        gc.set_threshold(*previous)


class Simulation:
    """A cluster with its clients and nemesis.

    Attributes:
        world: The clock, event queue and trace.
        recorder: The client history, or None if it is not recorded.
        healed_at_s: The end time of the fault phase, or None until then.
    """

    def __init__(self, world: World, factory: ReplicaFactory, schedule: Schedule) -> None:
        plan = world.plan
        self.world = world
        self._plan = plan
        uses_numbered_store = plan.locks or plan.rights  # both use a store with numbered commands
        machines: MachinesFactory = partial(
            make_machines, plan.edge_config, plan.task_log, uses_numbered_store, plan.outbox
        )
        if plan.kv:
            machines = partial(with_kv_store, machines)
        elif plan.load_clients:
            machines = make_load_machines
        self._cluster = Cluster(
            world, factory, partial(machines_for_release, 1) if plan.versions else machines
        )
        self._rollout = Rollout(self._cluster) if plan.versions else None
        self._release_upgrade = (
            ReleaseUpgrade(self._cluster) if plan.feature < FEATURE_MIN else None
        )
        self._invariants = self._cluster.invariants
        if factory is Replica:  # a variant may have other rules, and still be correct
            traces = self._invariants.traces = TraceValidator(self._cluster.setup.configurations())
            traces.on_deviation = lambda text: world.trace(f"DEVIATION {text}")
        self._nodes = self._cluster.nodes
        drivers = [
            ClientDriver(
                world,
                number,
                self._cluster.endpoints,
                self._cluster.corruptor,
                number <= plan.subscribers,
            )
            for number in range(1, plan.clients + plan.reader + plan.load_clients + 1)
        ]
        # Traced runs also record the history, which reports display.
        self.recorder = Recorder(world) if plan.recorded or world.tracing else None
        self._task_tracker = TaskTracker(world) if plan.task_log else None
        self._kv_checker = KvChecker(self._invariants) if plan.kv else None
        self._fencing_checker = FencingChecker()
        self._exclusion_checker = MutualExclusionChecker()
        self._acl_checker = AclChecker()
        fault = plan.lasting_fault
        self._injector = LastingFaultInjector(world, self._cluster, fault) if fault else None
        self._clients = [self._make_client(driver, schedule) for driver in drivers]
        for number, endpoint in enumerate(plan.read_replica_endpoints, len(drivers) + 1):
            driver = ClientDriver(
                world, number, self._cluster.endpoints, self._cluster.corruptor, pinned_to=endpoint
            )
            drivers.append(driver)
            self._clients.append(PinnedReadClient(world, driver, schedule, self._invariants))
        self._admin = Administrator(self._cluster, self._make_fault_budget)
        fault_budget = self._admin.fault_budget
        self._context = FaultContext(
            world, self._cluster.network, self._nodes, drivers, fault_budget, self._admin
        )
        self._nemesis = Nemesis(self._context, schedule)
        self._recovered_nodes: list[SimNode] = []
        self.healed_at_s: float | None = None

    def _make_client(self, driver: ClientDriver, schedule: Schedule) -> WorkloadClient:
        histories = self._invariants.histories
        load_number = driver.number - self._plan.clients - self._plan.reader
        if load_number > 0 and self._injector is not None:
            writer = BulkClient if load_number == 1 else ProgressClient
            return writer(self.world, driver, schedule, histories, self._injector)
        if load_number > 0:
            return LoadClient(self.world, driver, schedule, histories)
        if driver.number > self._plan.clients:
            extra = SchedulerClient if self._plan.task_log else ReadOnlyClient
            return extra(self.world, driver, schedule, self._invariants)
        if self._rollout is not None:
            return StockClient(self.world, driver, schedule, histories, self._rollout)
        if self._plan.outbox:
            return OrdersClient(self.world, driver, schedule, self._invariants)
        if self._plan.locks:
            return LockClient(
                self.world,
                driver,
                schedule,
                self._invariants,
                self._fencing_checker,
                self._exclusion_checker,
            )
        if self._plan.rights:
            return AclClient(self.world, driver, schedule, self._invariants, self._acl_checker)
        if self._kv_checker is not None and driver.number > 1:
            return KvClient(self.world, driver, schedule, histories, self._kv_checker)
        if self._task_tracker is not None:
            return TaskClient(self.world, driver, schedule, histories, self._task_tracker)
        return SimClient(
            self.world,
            driver,
            schedule,
            histories,
            watches=driver.number <= self._plan.watchers,
            recorder=self.recorder,
        )

    def _make_fault_budget(self, admin: Administrator) -> FaultBudget:
        def needed_configurations() -> list[Configuration]:
            needed = self._invariants.needed_configurations()
            return [*needed, *admin.pending_configurations(), *find_unconfirmed(self._nodes)]

        return FaultBudget(self._nodes, needed_configurations, self._plan.beyond)

    @property
    def nodes(self) -> list[SimNode]:
        """The nodes, ordered by ID."""
        return self._nodes

    @property
    def fault_records(self) -> list[FaultRecord]:
        """The record of each fault started so far."""
        return self._nemesis.fault_records

    @property
    def chosen_through(self) -> Slot:
        """The highest slot such that it and all lower slots are chosen."""
        return self._invariants.ledger.chosen_through

    def execute(self) -> Outcome:
        """Run to the end or to the first violation, and return the outcome."""
        failure: Violation | None = None
        try:
            with _infrequent_gc():
                self.run()
        except Violation as violation:
            failure = violation
            self.world.trace(f"VIOLATION {violation}")
        return self.outcome(failure)

    def run(self) -> None:
        """Run the fault phase, heal the cluster and perform the final checks.

        Raises:
            Violation: An invariant is violated.
        """
        self._begin()
        self._run_fault_phase()
        self._heal()
        if not self._context.fault_budget.has_quorums(self._recovered_nodes):
            self._run_without_quorum()
        else:
            self._run_recovery_phase()
            self._cluster.check_final_state(self._recovered_nodes)
        self._invariants.histories.check_rejected_commands()
        problem = self._fencing_checker.find_violation()
        require(not problem, 11, "locks: {}", problem)
        problem = self._acl_checker.find_violation()
        require(not problem, 19, "{}", problem)
        if self._task_tracker is not None:
            self._task_tracker.check_history()
        elif self._plan.recorded and self.recorder is not None:
            self.recorder.check_history()
        self._invariants.check_trace()

    def reproduces_leaders(self, leaders: tuple[int, ...]) -> bool:
        """Run the fault phase and return whether it elects exactly ``leaders``, in order.

        The run stops at the first mismatch.

        Raises:
            Violation: An invariant is violated.
        """
        self._begin()
        next_poll = 0.0
        while True:
            self.world.advance(next_poll)
            next_poll = self.world.now + POLL_INTERVAL_S
            elected_nodes = tuple(ballot.node for ballot in self._invariants.leadership.ballots)
            if elected_nodes != leaders[: len(elected_nodes)]:
                return False
            if self._is_fault_phase_over():
                return elected_nodes == leaders

    def _begin(self) -> None:
        if self.world.tracing:
            self.world.trace(f"seed {self.world.seed}: {self._plan}")
        if self._plan.locks and self._plan.faults:
            randomize_wall_clocks(self._context, stream(self.world.seed, "wall clocks"))
        self._cluster.start()
        for client in self._clients:
            client.start()
        self._nemesis.start()
        if self._plan.load:
            self.world.at(LOAD_START_S, self._invariants.leadership.forbid_elections)
        if self._plan.confirmation == "deployments" and self._plan.feature >= FEATURE_MIN:
            operator = ClientDriver(self.world, OPERATOR_CLIENT_NUMBER, self._cluster.endpoints)
            confirm_only_in_deployments(operator)
        if self._release_upgrade is not None:
            self._release_upgrade.start()
        if self._plan.has_upgrade:
            schedule_upgrade(self._admin, stream(self.world.seed, "upgrade"))
        if self._rollout is not None:
            self._rollout.start(self._admin)

    def _run_fault_phase(self) -> None:
        world = self.world
        next_poll = 0.0
        while True:
            world.advance(next_poll)
            next_poll = world.now + POLL_INTERVAL_S
            if self._is_fault_phase_over():
                return

    def _is_fault_phase_over(self) -> bool:
        min_s, max_s = self._plan.faults_s
        now, target, delivered = self.world.now, self._plan.deliveries, self.world.deliveries
        if now >= max_s or delivered >= 1.5 * target:
            return True
        return (
            now >= min_s
            and delivered >= target
            and self._completed_commands() >= self._plan.commands
        )

    def _heal(self) -> None:
        """Heal some or all of the intact nodes, and give the others permanent faults."""
        rng, fault_budget = stream(self.world.seed, "healed"), self._context.fault_budget
        self._recovered_nodes = intact_nodes = fault_budget.intact_nodes
        if self._plan.permanent:
            fault_probability = rng.random()
            for node in rng.sample(intact_nodes, len(intact_nodes)):
                rest = [other for other in self._recovered_nodes if other is not node]
                if rng.random() < fault_probability and fault_budget.has_quorums(rest):
                    self._recovered_nodes = rest
        faulty_nodes = [node for node in self._nodes if node not in self._recovered_nodes]
        if self.world.tracing:
            self.world.trace(
                f"nemesis: healed are {' '.join(str(n.voter) for n in self._recovered_nodes)}"
            )
        self.healed_at_s = self.world.now
        if self._rollout is not None:
            self._rollout.finish()
        if self._release_upgrade is not None:
            self._release_upgrade.finish()
        self._nemesis.heal(self._recovered_nodes)
        self._nemesis.inject_permanent_faults(faulty_nodes, rng)
        if faulty_nodes:
            self._invariants.check_recoverable()  # the remaining faults may still cause elections
        else:
            self._invariants.on_heal()
        for client in self._clients:
            client.reduce_think_time()
        self._admin.finish(self._recovered_nodes)

    def _run_recovery_phase(self) -> None:
        world = self.world
        bound = STALL_GRACE_S + STALL_TIMEOUT_FACTOR * self._plan.timing.election_timeout_s
        next_poll, progress, last_progress_at, is_finishing = 0.0, (-1, 0, 0), world.now, False
        while True:
            world.advance(next_poll)
            next_poll = world.now + POLL_INTERVAL_S
            if not is_finishing and self._is_workload_done():
                is_finishing = True
                for client in self._clients:
                    client.finish()
            pending = self._pending_work()
            if not pending:
                return
            current = self._progress()
            if current > progress:
                progress, last_progress_at = current, world.now
            text = "no progress for {:.1f} s although all faults have ended: {}"
            stall_duration_s = world.now - last_progress_at
            if stall_duration_s >= bound:
                grace_s = FETCH_TIMEOUT_FACTOR * self._plan.timing.election_timeout_s
                grace_s *= self._needs_snapshot()
                require(stall_duration_s < bound + grace_s, 13, text, stall_duration_s, pending)

    def _needs_snapshot(self) -> bool:
        """Return whether a node needs a snapshot transfer because peers compacted their logs."""
        compacted = max(node.facts.compacted_through for node in self._recovered_nodes)
        return any(
            node.up and node.facts.decided_through < compacted for node in self._recovered_nodes
        )

    def _progress(self) -> tuple[int, int, int]:
        """Measure progress as (number of responses, total applied slots, download offsets).

        Applied slots are counted only while no client is waiting, because retries use slots even
        when they make no progress. A download that restarts counts once it has come further.
        """
        responses = self._admin.steps + sum(client.responses for client in self._clients)
        if any(client.in_flight for client in self._clients):
            return responses, 0, 0
        self._recovered_nodes = [node for node in self._recovered_nodes if not node.retired]
        replicas = [node.replica for node in self._recovered_nodes]
        applied = sum(each.executor.applied_through for each in replicas)
        return responses, applied, sum(each.snapshots.fetcher.offset for each in replicas)

    def _pending_work(self) -> str:
        """Describe what the healed cluster has yet to complete, or return "" if nothing."""
        waiting = [client.number for client in self._clients if not client.is_finished]
        if waiting:
            return f"clients {waiting} wait"
        if self._admin.is_busy:
            return "the administrator waits"
        healed_nodes = [node for node in self._recovered_nodes if not node.retired]
        if self._rollout is not None and (reason := self._rollout.pending_work(healed_nodes)):
            return reason
        return self._cluster.describe_convergence_gap(healed_nodes)

    def _run_without_quorum(self) -> None:
        """Check that every client operation ends in time although no quorum remains."""
        self._invariants.coverage.hit("no quorum was left")
        for client in self._clients:
            client.stop()
        deadline = self.world.now + default_timeout_s(self._plan) + STALL_GRACE_S
        while any(client.in_flight for client in self._clients):
            self.world.step()
            stuck_clients = [client.number for client in self._clients if client.in_flight]
            require(self.world.now < deadline, 13, "clients {} received no response", stuck_clients)

    def _is_workload_done(self) -> bool:
        started = sum(client.started for client in self._clients)
        is_done = self._completed_commands() >= self._plan.commands
        is_done = is_done or started >= OPS_PER_COMMAND_MAX * self._plan.commands
        return is_done or all(client.is_exhausted for client in self._clients)

    def _completed_commands(self) -> int:
        return sum(client.completed for client in self._clients)

    def outcome(self, failure: Violation | None) -> Outcome:
        """Return the outcome of the run. ``failure`` is the violation that ended it, if any."""
        return Outcome(
            seed=self.world.seed,
            number=None if failure is None else failure.number,
            text="" if failure is None else failure.text,
            rule="" if failure is None else failure.rule,
            deliveries=self.world.deliveries,
            commands=self._completed_commands(),
            elections=len(self._invariants.leadership.ballots),
            effects=self.world.effects,
            coverage=self._invariants.coverage.counts,
            effective_faults=self._nemesis.effective_faults,
            operations=sum(client.started for client in self._clients),
            seconds=self.world.now,
        )
