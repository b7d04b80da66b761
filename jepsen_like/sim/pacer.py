"""What every simulated client does, whatever it asks: it thinks, asks, waits, and thinks again.

Its workers take turns. Each turn has a number and draws from a stream of its own, so that leaving
one out changes no other. What is asked in a turn, a subclass says.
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
"""Deadline of a patient operation: longer than any simulation waits for it."""

HOPELESS_TIMEOUTS = 20.0
"""The same, in election timeouts, where damage may leave nobody who could answer."""


def patience_s(plan: Plan) -> float:
    """Return how long a patient operation of a run waits."""
    return HOPELESS_TIMEOUTS * plan.timing.election_timeout_s if plan.beyond else PATIENCE_S


class Pacer(ABC):
    """One client's workload.

    Args:
        world: Time.
        caller: Asks for it.
        schedule: Which turns are taken.
        histories: The checker of what clients are told.

    Attributes:
        completed: Commands that are known to have run.
        answered: Operations of any kind that were answered, and not only given up.
        begun: Commands and reads that were asked for.
        waiting: Those that have not ended, watches for more aside.
    """

    turns: ClassVar[str]
    """The name of the streams that turns draw from."""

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
        self._working = 0  # workers that have something left to do
        self._busy = True  # begins new operations
        self._think_s = world.plan.think_s
        self._patience_s = patience_s(world.plan)

    @property
    def exhausted(self) -> bool:
        """Whether its schedule leaves it nothing to begin, and nothing is under way."""
        return not self._working and not self.waiting

    @property
    def satisfied(self) -> bool:
        """Whether what ``finish`` began is done."""
        return not self._busy and not self.waiting

    def start(self) -> None:
        """Begin to work."""
        self._working = self._plan.outstanding
        for worker in range(1, self._plan.outstanding + 1):
            self._think(worker)

    def hurry(self) -> None:
        """Think faster: faults are over, and what is left to do should not take long."""
        self._think_s /= 10

    def stop(self) -> None:
        """Begin no more."""
        self._busy = False

    @abstractmethod
    def finish(self) -> None:
        """Begin no more but what must be done in the end."""

    @abstractmethod
    def _take_turn(self, number: int, rng: random.Random, patience: float) -> None:
        """Ask for something; when that has ended, call ``_go_on``."""

    def _think(self, number: int) -> None:
        """Let a turn come."""
        last = self._schedule.operations_max
        if last is not None and number > last:
            self._working -= 1
            return
        rng = stream(self._world.seed, self.turns, self.number, number)
        self._world.after(rng.expovariate(1 / self._think_s), self._work, number, rng)

    def _go_on(self, number: int) -> None:
        """Let the next turn come of the worker that took this one."""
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

    def _command_judged(self, words: bytes, floor: Slot, outcome: Outcome) -> None:
        """Show the checker how a command ended."""
        if isinstance(outcome, Done | Failed):
            self.completed += 1
            failed = isinstance(outcome, Failed)
            data = outcome.reason.encode() if isinstance(outcome, Failed) else outcome.data
            self._histories.done(words, floor, outcome.slot, data, failed, self.number)
        elif isinstance(outcome, Refused):
            self._histories.refused(words)
        else:
            self._histories.unknown()
