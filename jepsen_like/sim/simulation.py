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

from jepsen_like.checkers.fencing import Fence
from jepsen_like.checkers.rights import Charter
from jepsen_like.sim.admin_steps import upgrade_soon
from jepsen_like.sim.administrator import Administrator
from jepsen_like.sim.client import SimClient
from jepsen_like.sim.client_driver import Caller
from jepsen_like.sim.cluster import Cluster, Machines
from jepsen_like.sim.fault_budget import FaultBudget
from jepsen_like.sim.faults.clocks import scramble_wall_clocks
from jepsen_like.sim.faults.targets import Site
from jepsen_like.sim.invariants import Violation, require
from jepsen_like.sim.invariants.exclusion import Exclusion
from jepsen_like.sim.invariants.kv import KvLog, with_kv_store
from jepsen_like.sim.kv_client import KvWorker
from jepsen_like.sim.lock_client import LockClient
from jepsen_like.sim.nemesis import Nemesis
from jepsen_like.sim.node import SimNode
from jepsen_like.sim.pacer import Pacer, patience_s
from jepsen_like.sim.plan import Plan, draw_plan
from jepsen_like.sim.reader import Reader
from jepsen_like.sim.recorder import Recorder
from jepsen_like.sim.rights_client import RightsClient
from jepsen_like.sim.rng import stream
from jepsen_like.sim.rollout import Rollout
from jepsen_like.sim.schedule import Episode, Schedule, draw_schedule
from jepsen_like.sim.scheduler_client import SchedulerClient
from jepsen_like.sim.setup import ReplicaFactory
from jepsen_like.sim.stock_client import StockClient
from jepsen_like.sim.task_client import TaskBoard, TaskClient
from jepsen_like.sim.world import Sink, World
from jepsen_like.workload.registers import make_machines
from jepsen_like.workload.releases import machines_of
from paxos.core.config import Configuration
from paxos.core.ids import Slot
from paxos.core.replica import Replica

LOOK_S = 0.05
"""Interval between checks for the end of a phase."""

PROGRESS_TIMEOUTS = 20
"""The time that a healed cluster may go without progress, in election timeouts.

``PROGRESS_S`` seconds are added to it. An election takes a few timeouts, and clients may need as
long again to find the leader.
"""
PROGRESS_S = 5.0

FETCH_TIMEOUTS = 40
"""Extra election timeouts without progress that are allowed during a snapshot transfer.

A lost chunk is requested again after ten timeouts, measured on a clock that may run slow. A slow
link may then drop the chunk again.
"""

OPERATIONS_PER_COMMAND = 6
"""Limit on operations started, as a multiple of ``Plan.commands``.

It ends runs in which tiny limits make the cluster refuse most requests.
"""

RARE_COLLECTIONS = (200_000, 5, 1000)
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
        marks: Number of hits per coverage point.
        spells: The numbers of the faults that had an effect.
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
    marks: dict[str, int] = field(default_factory=dict)
    spells: tuple[int, ...] = ()
    operations: int = 0
    seconds: float = 0.0
    rule: str = ""

    def __bool__(self) -> bool:
        """Return whether no invariant was violated."""
        return self.number is None


def simulate(
    seed: int,
    factory: ReplicaFactory = Replica,
    sink: Sink | None = None,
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
    plan = draw_plan(seed) if plan is None else plan
    schedule = draw_schedule(seed, plan) if schedule is None else schedule
    return Simulation(World(seed, plan, sink), factory, schedule).carry_out()


@contextmanager
def _collecting_rarely() -> Iterator[None]:
    usual = gc.get_threshold()
    gc.set_threshold(*RARE_COLLECTIONS)
    try:
        yield
    finally:
        gc.set_threshold(*usual)


class Simulation:
    """A cluster with its clients and nemesis.

    Attributes:
        world: The clock, event queue and trace.
        recorder: The client history, or None if it is not recorded.
        healed_s: The end time of the fault phase, or None until then.
    """

    def __init__(self, world: World, factory: ReplicaFactory, schedule: Schedule) -> None:
        plan = world.plan
        self.world = world
        self._plan = plan
        numbered = plan.locks or plan.rights  # both use a store with numbered commands
        machines: Machines = partial(make_machines, plan.edge_config, plan.task_log, numbered)
        if plan.kv:
            machines = partial(with_kv_store, machines)
        self._cluster = Cluster(
            world, factory, partial(machines_of, 1) if plan.versions else machines
        )
        self._rollout = Rollout(self._cluster) if plan.versions else None
        self._invariants = self._cluster.invariants
        self._nodes = self._cluster.nodes
        callers = [
            Caller(world, number, self._cluster.endpoints, self._cluster.garbler)
            for number in range(1, plan.clients + plan.reader + 1)
        ]
        # Traced runs also record the history, which reports display.
        self.recorder = Recorder(world) if plan.recorded or world.tracing else None
        self._board = TaskBoard(world) if plan.task_log else None
        self._kv = KvLog(self._invariants) if plan.kv else None
        self._fence = Fence()
        self._exclusion = Exclusion()
        self._charter = Charter()
        self._clients = [self._make_client(caller, schedule) for caller in callers]
        self._admin = Administrator(self._cluster, self._make_fault_budget)
        fault_budget = self._admin.fault_budget
        self._site = Site(
            world, self._cluster.network, self._nodes, callers, fault_budget, self._admin
        )
        self._nemesis = Nemesis(self._site, schedule)
        self._healed: list[SimNode] = []
        self.healed_s: float | None = None

    def _make_client(self, caller: Caller, schedule: Schedule) -> Pacer:
        histories = self._invariants.histories
        if caller.number > self._plan.clients:
            extra = SchedulerClient if self._plan.task_log else Reader
            return extra(self.world, caller, schedule, self._invariants)
        if self._rollout is not None:
            return StockClient(self.world, caller, schedule, histories, self._rollout)
        if self._plan.locks:
            return LockClient(
                self.world, caller, schedule, self._invariants, self._fence, self._exclusion
            )
        if self._plan.rights:
            return RightsClient(self.world, caller, schedule, self._invariants, self._charter)
        if self._kv is not None and caller.number > 1:
            return KvWorker(self.world, caller, schedule, histories, self._kv)
        if self._board is not None:
            return TaskClient(self.world, caller, schedule, histories, self._board)
        return SimClient(
            self.world,
            caller,
            schedule,
            histories,
            watches=caller.number <= self._plan.watchers,
            recorder=self.recorder,
        )

    def _make_fault_budget(self, admin: Administrator) -> FaultBudget:
        def at_stake() -> list[Configuration]:
            return [*self._invariants.at_stake(), *admin.at_stake()]

        return FaultBudget(self._nodes, at_stake, self._plan.beyond)

    @property
    def nodes(self) -> list[SimNode]:
        """The nodes, ordered by ID."""
        return self._nodes

    @property
    def episodes(self) -> list[Episode]:
        """The record of each fault started so far."""
        return self._nemesis.episodes

    @property
    def chosen_through(self) -> Slot:
        """The highest slot such that it and all lower slots are chosen."""
        return self._invariants.ledger.chosen_through

    def carry_out(self) -> Outcome:
        """Run to the end or to the first violation, and return the outcome."""
        broken: Violation | None = None
        try:
            with _collecting_rarely():
                self.run()
        except Violation as violation:
            broken = violation
            self.world.say(f"VIOLATION {violation}")
        return self.outcome(broken)

    def run(self) -> None:
        """Run the fault phase, heal the cluster and perform the final checks.

        Raises:
            Violation: An invariant is violated.
        """
        self._begin()
        self._run_faults()
        self._heal()
        if not self._site.fault_budget.holds(self._healed):
            self._run_hopeless()
        else:
            self._run_healed()
            self._cluster.judge(self._healed)
        self._invariants.histories.finished()
        trouble = self._fence.trouble()
        require(not trouble, 11, "locks: {}", trouble)
        trouble = self._charter.trouble()
        require(not trouble, 19, "{}", trouble)
        if self._board is not None:
            self._board.judge()
        elif self._plan.recorded and self.recorder is not None:
            self.recorder.judge()

    def is_led_by(self, leaders: tuple[int, ...]) -> bool:
        """Run the fault phase and return whether it elects exactly ``leaders``, in order.

        The run stops at the first mismatch.

        Raises:
            Violation: An invariant is violated.
        """
        self._begin()
        look = 0.0
        while True:
            self.world.advance(look)
            look = self.world.now + LOOK_S
            led = tuple(ballot.node for ballot in self._invariants.leadership.ballots)
            if led != leaders[: len(led)]:
                return False
            if self._enough():
                return led == leaders

    def _begin(self) -> None:
        if self.world.tracing:
            self.world.say(f"seed {self.world.seed}: {self._plan}")
        if self._plan.locks and self._plan.faults:
            scramble_wall_clocks(self._site, stream(self.world.seed, "wall clocks"))
        self._cluster.start()
        for client in self._clients:
            client.start()
        self._nemesis.start()
        if self._plan.upgrades:
            upgrade_soon(self._admin, stream(self.world.seed, "upgrade"))
        if self._rollout is not None:
            self._rollout.start(self._admin)

    def _run_faults(self) -> None:
        world = self.world
        look = 0.0
        while True:
            world.advance(look)
            look = world.now + LOOK_S
            if self._enough():
                return

    def _enough(self) -> bool:
        least, most = self._plan.faults_s
        now, wanted, had = self.world.now, self._plan.deliveries, self.world.deliveries
        if now >= most or had >= 1.5 * wanted:
            return True
        return now >= least and had >= wanted and self._commands() >= self._plan.commands

    def _heal(self) -> None:
        """Heal some or all of the intact nodes, and give the others permanent faults."""
        rng, fault_budget = stream(self.world.seed, "healed"), self._site.fault_budget
        self._healed = sound = fault_budget.sound
        if self._plan.permanent:
            share = rng.random()
            for node in rng.sample(sound, len(sound)):
                rest = [other for other in self._healed if other is not node]
                if rng.random() < share and fault_budget.holds(rest):
                    self._healed = rest
        outside = [node for node in self._nodes if node not in self._healed]
        if self.world.tracing:
            self.world.say(f"nemesis: healed are {' '.join(str(n.voter) for n in self._healed)}")
        self.healed_s = self.world.now
        if self._rollout is not None:
            self._rollout.finish()
        self._nemesis.heal(self._healed)
        self._nemesis.condemn(outside, rng)
        if outside:
            self._invariants.recoverable()  # the remaining faults may still cause elections
        else:
            self._invariants.healed()
        for client in self._clients:
            client.hurry()
        self._admin.finish(self._healed)

    def _run_healed(self) -> None:
        world = self.world
        bound = PROGRESS_S + PROGRESS_TIMEOUTS * self._plan.timing.election_timeout_s
        look, progress, since, finishing = 0.0, (-1, 0, 0), world.now, False
        while True:
            world.advance(look)
            look = world.now + LOOK_S
            if not finishing and self._asked_enough():
                finishing = True
                for client in self._clients:
                    client.finish()
            lacking = self._lacking()
            if not lacking:
                return
            now_done = self._progress()
            if now_done > progress:
                progress, since = now_done, world.now
            text = "no progress for {:.1f} s although all faults have ended: {}"
            stuck_s = world.now - since
            if stuck_s >= bound:
                patience = FETCH_TIMEOUTS * self._plan.timing.election_timeout_s
                patience *= self._fetches()
                require(stuck_s < bound + patience, 13, text, stuck_s, lacking)

    def _fetches(self) -> bool:
        """Return whether a node needs a snapshot transfer because peers compacted their logs."""
        gone = max(node.facts.compacted_through for node in self._healed)
        return any(node.up and node.facts.decided_through < gone for node in self._healed)

    def _progress(self) -> tuple[int, int, int]:
        """Measure progress as (number of responses, total applied slots, download offsets).

        Applied slots are counted only while no client is waiting, because retries use slots even
        when they make no progress. A download that restarts counts once it has come further.
        """
        answered = self._admin.steps + sum(client.answered for client in self._clients)
        if any(client.waiting for client in self._clients):
            return answered, 0, 0
        self._healed = [node for node in self._healed if not node.retired]
        replicas = [node.replica for node in self._healed]
        applied = sum(each.executor.applied_through for each in replicas)
        return answered, applied, sum(each.snapshots.fetcher.offset for each in replicas)

    def _lacking(self) -> str:
        """Describe what the healed cluster has yet to complete, or return "" if nothing."""
        waiting = [client.number for client in self._clients if not client.satisfied]
        if waiting:
            return f"clients {waiting} wait"
        if self._admin.busy:
            return "the administrator waits"
        healed = [node for node in self._healed if not node.retired]
        if self._rollout is not None and (waiting_for := self._rollout.lacking(healed)):
            return waiting_for
        return self._cluster.lacking(healed)

    def _run_hopeless(self) -> None:
        """Check that every client operation ends in time although no quorum remains."""
        self._invariants.marks.hit("no quorum was left")
        for client in self._clients:
            client.stop()
        deadline = self.world.now + patience_s(self._plan) + PROGRESS_S
        while any(client.waiting for client in self._clients):
            self.world.step()
            late = [client.number for client in self._clients if client.waiting]
            require(self.world.now < deadline, 13, "clients {} received no response", late)

    def _asked_enough(self) -> bool:
        begun = sum(client.begun for client in self._clients)
        enough = self._commands() >= self._plan.commands
        enough = enough or begun >= OPERATIONS_PER_COMMAND * self._plan.commands
        return enough or all(client.exhausted for client in self._clients)

    def _commands(self) -> int:
        return sum(client.completed for client in self._clients)

    def outcome(self, broken: Violation | None) -> Outcome:
        """Return the outcome of the run. ``broken`` is the violation that ended it, if any."""
        return Outcome(
            seed=self.world.seed,
            number=None if broken is None else broken.number,
            text="" if broken is None else broken.text,
            rule="" if broken is None else broken.rule,
            deliveries=self.world.deliveries,
            commands=self._commands(),
            elections=len(self._invariants.leadership.ballots),
            effects=self.world.effects,
            marks=self._invariants.marks.counts,
            spells=self._nemesis.effective,
            operations=sum(client.begun for client in self._clients),
            seconds=self.world.now,
        )
