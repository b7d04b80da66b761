"""A simulated read-only client that tests follower reads.

The client issues linearizable and bounded staleness reads to whichever replica it is connected to,
and reports the results to the checkers. It never writes, so it switches to the leader only after a
failure.
"""

from __future__ import annotations

import random
from functools import partial

from jepsen_like.sim.client_driver import Caller
from jepsen_like.sim.invariants import Invariants
from jepsen_like.sim.pacer import Pacer
from jepsen_like.sim.rng import stream
from jepsen_like.sim.schedule import Schedule
from jepsen_like.sim.world import World
from jepsen_like.workload.registers import REGISTERS, operation
from paxos.core.client_events import Done, Outcome
from paxos.core.ids import Slot
from paxos.core.messages import Level


class Reader(Pacer):
    """A read-only client. See ``Pacer`` for the arguments."""

    turns = "fresh read"

    def __init__(
        self, world: World, caller: Caller, schedule: Schedule, invariants: Invariants
    ) -> None:
        super().__init__(world, caller, schedule, invariants.histories)
        self._invariants = invariants
        self._finals = stream(world.seed, "last fresh read", self.number)

    def finish(self) -> None:
        """Stop the workload and issue a final read, which must complete."""
        self._busy = False
        self._read(self._finals, 0, self._patience_s, None)

    def _take_turn(self, number: int, rng: random.Random, patience: float) -> None:
        timeout = self._plan.timing.election_timeout_s
        max_age_s = rng.choice((0.0, 0.0, 0.1, 0.5, 3.0)) * timeout
        self._read(rng, int(max_age_s * 1e6), patience, number)

    def _read(self, rng: random.Random, max_age: int, patience: float, turn: int | None) -> None:
        words = operation(rng.choice((b"p", b"a", b"i")), b"k%d" % rng.randrange(self._plan.keys))
        floor = 0 if max_age else self._histories.begins()
        ended = partial(self._ended, words, floor, max_age, turn)
        self._begin(1)
        self._caller.read(Level.LINEARIZABLE, REGISTERS, words, patience, ended, max_age)
        self._caller.leave()

    def _ended(
        self, words: bytes, floor: Slot, max_age: int, turn: int | None, outcome: Outcome
    ) -> None:
        self._end(outcome)
        if isinstance(outcome, Done):
            linearizable = not max_age
            slot, data, age = outcome.slot, outcome.data, outcome.age
            self._histories.read(words, floor, slot, data, linearizable, self.number)
            if age is not None:
                self._invariants.ages.told(slot, age, self._world.now, self._plan.drift)
        if turn is not None:
            self._go_on(turn)
        elif not isinstance(outcome, Done):
            self._world.after(self._think_s, self._read, self._finals, 0, self._patience_s, None)
