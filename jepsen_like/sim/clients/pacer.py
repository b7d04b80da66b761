"""The base class of simulated clients: a closed-loop workload with random think times.

A client has several workers. Each worker repeatedly waits for a think time and then takes a turn,
in which it sends requests and waits for their outcomes. Subclasses define the requests of a turn.
Each turn has a number and a separate random stream, so skipping one turn does not affect the
others.
"""

from __future__ import annotations

import random
from abc import ABC, abstractmethod
from typing import ClassVar

from jepsen_like.sim.clients.client_driver import ClientDriver
from jepsen_like.sim.invariants import HistoryChecker
from jepsen_like.sim.rng import stream
from jepsen_like.sim.runs.plan import Plan
from jepsen_like.sim.runs.schedule import Schedule
from jepsen_like.sim.world import World
from paxos.core.client.events import Done, Failed, Outcome, Refused
from paxos.core.ids import Slot

TIMEOUT_S = 120.0
"""Default operation timeout, longer than any simulation waits for a response."""

NO_QUORUM_TIMEOUT_FACTOR = 20.0
"""Operation timeout, in election timeouts, for runs in which data loss may leave no quorum."""


def default_timeout_s(plan: Plan) -> float:
    """Return the default operation timeout for a plan."""
    return NO_QUORUM_TIMEOUT_FACTOR * plan.timing.election_timeout_s if plan.beyond else TIMEOUT_S


class WorkloadClient(ABC):
    """One client's workload.

    Args:
        world: The simulation.
        driver: Sends the requests.
        schedule: Determines which turns run.
        histories: Checks the responses.

    Attributes:
        completed: Number of commands known to have been applied.
        responses: Number of operations that received a result.
        started: Number of commands and reads started.
        in_flight: Number of operations in flight, excluding background watches.
    """

    stream_name: ClassVar[str]
    """The name of the random streams that turns use."""

    def __init__(
        self, world: World, driver: ClientDriver, schedule: Schedule, histories: HistoryChecker
    ) -> None:
        self.number = driver.number
        self.completed = 0
        self.responses = 0
        self.started = 0
        self.in_flight = 0
        self._world = world
        self._plan = world.plan
        self._driver = driver
        self._schedule = schedule
        self._history_checker = histories
        self._active_workers = 0  # workers with turns remaining
        self._is_running = True  # whether to start new operations
        self._think_time_s = world.plan.think_s
        self._timeout_s = default_timeout_s(world.plan)

    @property
    def is_exhausted(self) -> bool:
        """Whether the schedule has no more turns and no operation is in flight."""
        return not self._active_workers and not self.in_flight

    @property
    def is_finished(self) -> bool:
        """Whether the operations started by ``finish`` have completed."""
        return not self._is_running and not self.in_flight

    def start(self) -> None:
        """Start the workers."""
        self._active_workers = self._plan.outstanding
        for worker in range(1, self._plan.outstanding + 1):
            self._schedule_turn(worker)

    def reduce_think_time(self) -> None:
        """Shorten the think time, to finish the run quickly after faults end."""
        self._think_time_s /= 10

    def stop(self) -> None:
        """Stop starting operations."""
        self._is_running = False

    @abstractmethod
    def finish(self) -> None:
        """Stop the workload and start the final operations, which must complete."""

    @abstractmethod
    def _run_turn(self, number: int, rng: random.Random, timeout_s: float) -> None:
        """Start a turn's operations, and call ``_next_turn`` when they end."""

    def _schedule_turn(self, number: int) -> None:
        """Schedule turn ``number`` after a random think time."""
        last = self._schedule.operations_max
        if last is not None and number > last:
            self._active_workers -= 1
            return
        rng = stream(self._world.seed, self.stream_name, self.number, number)
        self._world.after(rng.expovariate(1 / self._think_time_s), self._start_turn, number, rng)

    def _next_turn(self, number: int) -> None:
        """Schedule the next turn of the worker that ran turn ``number``."""
        self._schedule_turn(number + self._plan.outstanding)

    def _start_turn(self, number: int, rng: random.Random) -> None:
        if not self._is_running:
            return
        if not self._schedule.includes_operation(self.number, number):
            self._next_turn(number)
            return
        has_short_timeout = rng.random() < self._plan.impatient
        timeout = self._plan.timing.election_timeout_s
        self._run_turn(
            number, rng, rng.random() * 2 * timeout if has_short_timeout else self._timeout_s
        )

    def _record_started_ops(self, count: int) -> None:
        self.started += count
        self.in_flight += count

    def _count_finished(self, outcome: Outcome) -> None:
        self.in_flight -= 1
        self.responses += isinstance(outcome, Done | Failed)

    def _report_outcome(self, command: bytes, min_slot: Slot, outcome: Outcome) -> None:
        """Report a command's outcome to the checker."""
        if isinstance(outcome, Done | Failed):
            self.completed += 1
            failed = isinstance(outcome, Failed)
            data = outcome.reason.encode() if isinstance(outcome, Failed) else outcome.data
            self._history_checker.check_command(
                command, min_slot, outcome.slot, data, failed, self.number
            )
        elif isinstance(outcome, Refused):
            self._history_checker.record_refusal(command)
        else:
            self._history_checker.record_unknown_outcome()
