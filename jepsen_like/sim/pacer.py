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

from jepsen_like.sim.client_driver import Caller
from jepsen_like.sim.invariants import Histories
from jepsen_like.sim.plan import Plan
from jepsen_like.sim.rng import stream
from jepsen_like.sim.schedule import Schedule
from jepsen_like.sim.world import World
from paxos.core.client_events import Done, Failed, Outcome, Refused
from paxos.core.ids import Slot

PATIENCE_S = 120.0
"""Default operation timeout, longer than any simulation waits for a response."""

HOPELESS_TIMEOUTS = 20.0
"""Operation timeout, in election timeouts, for runs in which data loss may leave no quorum."""


def patience_s(plan: Plan) -> float:
    """Return the default operation timeout for a plan."""
    return HOPELESS_TIMEOUTS * plan.timing.election_timeout_s if plan.beyond else PATIENCE_S


class Pacer(ABC):
    """One client's workload.

    Args:
        world: The simulation.
        caller: Sends the requests.
        schedule: Determines which turns run.
        histories: Checks the responses.

    Attributes:
        completed: Number of commands known to have been applied.
        answered: Number of operations that received a result.
        begun: Number of commands and reads started.
        waiting: Number of operations in flight, excluding background watches.
    """

    turns: ClassVar[str]
    """The name of the random streams that turns use."""

    def __init__(
        self, world: World, caller: Caller, schedule: Schedule, histories: Histories
    ) -> None:
        self.number = caller.number
        self.completed = 0
        self.answered = 0
        self.begun = 0
        self.waiting = 0
        self._world = world
        self._plan = world.plan
        self._caller = caller
        self._schedule = schedule
        self._histories = histories
        self._working = 0  # workers with turns remaining
        self._busy = True  # whether to start new operations
        self._think_s = world.plan.think_s
        self._patience_s = patience_s(world.plan)

    @property
    def exhausted(self) -> bool:
        """Whether the schedule has no more turns and no operation is in flight."""
        return not self._working and not self.waiting

    @property
    def satisfied(self) -> bool:
        """Whether the operations started by ``finish`` have completed."""
        return not self._busy and not self.waiting

    def start(self) -> None:
        """Start the workers."""
        self._working = self._plan.outstanding
        for worker in range(1, self._plan.outstanding + 1):
            self._think(worker)

    def hurry(self) -> None:
        """Shorten the think time, to finish the run quickly after faults end."""
        self._think_s /= 10

    def stop(self) -> None:
        """Stop starting operations."""
        self._busy = False

    @abstractmethod
    def finish(self) -> None:
        """Stop the workload and start the final operations, which must complete."""

    @abstractmethod
    def _take_turn(self, number: int, rng: random.Random, patience: float) -> None:
        """Start a turn's operations, and call ``_go_on`` when they end."""

    def _think(self, number: int) -> None:
        """Schedule turn ``number`` after a random think time."""
        last = self._schedule.operations_max
        if last is not None and number > last:
            self._working -= 1
            return
        rng = stream(self._world.seed, self.turns, self.number, number)
        self._world.after(rng.expovariate(1 / self._think_s), self._work, number, rng)

    def _go_on(self, number: int) -> None:
        """Schedule the next turn of the worker that ran turn ``number``."""
        self._think(number + self._plan.outstanding)

    def _work(self, number: int, rng: random.Random) -> None:
        if not self._busy:
            return
        if not self._schedule.begins(self.number, number):
            self._go_on(number)
            return
        impatient = rng.random() < self._plan.impatient
        timeout = self._plan.timing.election_timeout_s
        self._take_turn(number, rng, rng.random() * 2 * timeout if impatient else self._patience_s)

    def _begin(self, count: int) -> None:
        self.begun += count
        self.waiting += count

    def _end(self, outcome: Outcome) -> None:
        self.waiting -= 1
        self.answered += isinstance(outcome, Done | Failed)

    def _report_outcome(self, words: bytes, floor: Slot, outcome: Outcome) -> None:
        """Report a command's outcome to the checker."""
        if isinstance(outcome, Done | Failed):
            self.completed += 1
            failed = isinstance(outcome, Failed)
            data = outcome.reason.encode() if isinstance(outcome, Failed) else outcome.data
            self._histories.done(words, floor, outcome.slot, data, failed, self.number)
        elif isinstance(outcome, Refused):
            self._histories.refused(words)
        else:
            self._histories.unknown()
