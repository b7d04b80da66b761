"""A simulated fleet of small, unequal and unreliable workers, with recurring tasks.

The nodes of ``task_client`` never fill up. These compete for tasks, in a task log of their own. The
same client sends the commands of ``task_lifecycle`` to a third task log.
"""

from __future__ import annotations

import random
from functools import partial
from typing import get_args

from jepsen_like.sim.clients.client_driver import ClientDriver
from jepsen_like.sim.clients.pacer import WorkloadClient
from jepsen_like.sim.clients.task_lifecycle import generate_lifecycle_command
from jepsen_like.sim.invariants import InvariantMonitor
from jepsen_like.sim.invariants.scheduler import SchedulerChecker
from jepsen_like.sim.invariants.task_lifecycle import LifecycleChecker
from jepsen_like.sim.runs.schedule import Schedule
from jepsen_like.sim.world import World
from jepsen_like.workload.registers import LIFECYCLE_MACHINE, SCHEDULER_MACHINE, numbered
from paxos.core.client.events import Outcome
from paxos.core.ids import Slot
from statemachines.task_log import TaskLog, requests
from statemachines.task_log.format import (
    CLAIMED,
    MICRO,
    READY,
    Missed,
    Overlap,
    ScheduleSpec,
    TaskSpec,
)

_NODE_SPECS = {"small": (1, 1), "large": (3, 1), "fast": (2, 8)}  # capacity and speed
_FIRST_COMMAND_ID = 2**32  # above the numbers of the other clients' commands
_FIRST_LIFECYCLE_ID = 2**33


def generate_command(
    rng: random.Random, state: SchedulerChecker, number: int, with_schedules: bool
) -> bytes:
    """Generate a command that is likely to succeed in the current state.

    Only runs with ``with_schedules`` have a schedule, because its tasks rarely leave a worker idle.
    """
    name, sample = rng.choice(list(_NODE_SPECS)), rng.random()
    node = state.nodes.get(name)
    claimed = [task for task in state.tasks.values() if task.state == CLAIMED]
    ready = [task for task in state.tasks.values() if task.state == READY]
    if node is None or sample < 0.02:
        return _register_command(rng, name)
    if node.drained or sample < 0.03:
        return requests.drain_command(name, not node.drained)
    if with_schedules and (sample < 0.06 or not state.schedules) and sample < 0.5:
        if state.schedules:
            return requests.unschedule_command(rng.choice(list(state.schedules)))
        interval = rng.choice((MICRO // 8, MICRO // 2, 2 * MICRO))
        missed_policy: Missed = rng.choice(("all", *get_args(Missed)))
        overlap = rng.choice(get_args(Overlap))
        task = _random_task(rng, f"s{number}")
        return requests.schedule_command(ScheduleSpec(task, interval, missed_policy, overlap))
    if sample < 0.3:
        if len(ready) > 6:
            return requests.cancel_command(rng.choice(ready).spec.id)
        return requests.submit_command(
            [_random_task(rng, f"t{number}")], wait_for_node=sample < 0.15
        )
    if claimed and sample < 0.65:
        running = rng.choice(claimed)
        if sample < 0.35:
            return requests.fail_command(running.spec.id, running.token, "failed")
        return requests.complete_command(running.spec.id, running.token, b"")
    return requests.claim_command(name, node.registration, rng.choice((1, 3)), 10 * MICRO)


def _register_command(rng: random.Random, name: str) -> bytes:
    capacity, speed = (each * MICRO for each in _NODE_SPECS[name])
    labels, lease = {"zone": rng.choice("ab")}, rng.choice((5, 60)) * MICRO
    node = requests.node_spec(
        name, "cloud", lease=lease, capacity=capacity, speed=speed, labels=labels
    )
    kinds = rng.choice(((), ("x",), ("x", "y"), ("x", "y", "z")))
    return requests.declare_command(node, 0, kinds, 8) if kinds else requests.register_command(node)


def _random_task(rng: random.Random, task_id: str) -> TaskSpec:
    return requests.task_spec(
        task_id,
        rng.choice("xxyz"),
        priority=rng.randrange(3),
        labels=rng.choice(({}, {}, {}, {"zone": "a"})),
        demand=rng.choice((1, 1, 2)) * MICRO,
        size=rng.choice((1, 16)) * MICRO,
    )


class SchedulerClient(WorkloadClient):
    """The client that plays the whole fleet. See ``WorkloadClient`` for the arguments."""

    stream_name = "scheduler operation"

    def __init__(
        self, world: World, driver: ClientDriver, schedule: Schedule, invariants: InvariantMonitor
    ) -> None:
        super().__init__(world, driver, schedule, invariants.histories)
        reference = invariants.machines.models[SCHEDULER_MACHINE]
        assert isinstance(reference, TaskLog)
        self._checker = invariants.machines.observers[SCHEDULER_MACHINE] = SchedulerChecker(
            reference
        )
        reference = invariants.machines.models[LIFECYCLE_MACHINE]
        assert isinstance(reference, TaskLog)
        self._lifecycle = LifecycleChecker(reference)
        invariants.machines.observers[LIFECYCLE_MACHINE] = self._lifecycle

    def finish(self) -> None:
        """Stop the workload."""
        self.stop()

    def _run_turn(self, number: int, rng: random.Random, timeout_s: float) -> None:
        payload = generate_command(rng, self._checker, number, self._world.seed % 2 == 0)
        command = numbered(_FIRST_COMMAND_ID + number, payload)
        payload = generate_lifecycle_command(rng, self._lifecycle, number)
        other, min_slot = (
            numbered(_FIRST_LIFECYCLE_ID + number, payload),
            self._history_checker.min_slot(),
        )
        self._record_started_ops(2)
        callback = partial(self._record_outcome, other, min_slot)
        self._driver.submit(LIFECYCLE_MACHINE, [other], timeout_s, [callback])
        callback = partial(self._on_done, command, min_slot, number)
        self._driver.submit(SCHEDULER_MACHINE, [command], timeout_s, [callback])
        self._driver.flush()

    def _on_done(self, command: bytes, min_slot: Slot, number: int, outcome: Outcome) -> None:
        self._record_outcome(command, min_slot, outcome)
        self._next_turn(number)

    def _record_outcome(self, command: bytes, min_slot: Slot, outcome: Outcome) -> None:
        self._report_outcome(command, min_slot, outcome)
        self.completed = 0  # the other clients must still complete the planned number of commands
        self._count_finished(outcome)
