"""Simulated clients of the versioned workload. They use new commands before every node has them."""

from __future__ import annotations

import random
from functools import partial

import msgpack

from jepsen_like.sim.client_driver import Caller
from jepsen_like.sim.invariants import Histories, require
from jepsen_like.sim.invariants.versions import one_wording
from jepsen_like.sim.pacer import Pacer
from jepsen_like.sim.rollout import Rollout
from jepsen_like.sim.schedule import Schedule
from jepsen_like.sim.world import World
from jepsen_like.workload.releases import STOCK, Add, Count, Double, Take
from paxos.core.client_events import Done, Failed, Outcome
from paxos.core.ids import Slot
from paxos.core.messages import Level
from statemachines.typed import request_bytes


class StockClient(Pacer):
    """A client of ``jepsen_like.workload.releases``. See ``Pacer`` for the other arguments.

    Args:
        rollout: Has the reference for reads, and says when to stop using a command.
    """

    turns = "stock operation"

    def __init__(
        self,
        world: World,
        caller: Caller,
        schedule: Schedule,
        histories: Histories,
        rollout: Rollout,
    ) -> None:
        super().__init__(world, caller, schedule, histories)
        self._rollout = rollout
        self._model = rollout.model

    def finish(self) -> None:
        """Stop the workload, and read a counter."""
        self._busy = False
        self._read("k0", 0, self._patience_s)

    def _take_turn(self, number: int, rng: random.Random, patience: float) -> None:
        key, unique = f"k{rng.randrange(self._plan.keys)}", self.number << 32 | number
        if rng.random() < self._plan.reads:
            self._read(key, number, patience)
            return
        usual = (Add(unique, key), Take(unique, key, rng.choice((1, 5, 5000))))
        retiring = () if self._rollout.is_retiring else (Double(unique, key),)
        command = request_bytes(rng.choice((*usual * 3, Add(unique, key, 7), *retiring)))
        ended = partial(self._command_ended, command, self._histories.begins(), number)
        self._begin(1)
        self._caller.submit(STOCK, [command], patience, [ended])
        self._caller.leave()

    def _command_ended(self, command: bytes, floor: Slot, turn: int, outcome: Outcome) -> None:
        if isinstance(outcome, Failed):
            outcome = Failed(outcome.slot, one_wording(outcome.reason.encode()).decode())
        self._report_outcome(command, floor, outcome)
        self._end(outcome)
        self._go_on(turn)

    def _read(self, key: str, turn: int, patience: float) -> None:
        ended = partial(self._read_ended, key, self._histories.begins(), turn)
        self._begin(1)
        self._caller.read(Level.LINEARIZABLE, STOCK, request_bytes(Count(key)), patience, ended)
        self._caller.leave()

    def _read_ended(self, key: str, floor: Slot, turn: int, outcome: Outcome) -> None:
        self._end(outcome)
        require(not isinstance(outcome, Failed), 20, "a read of {} failed: {}", key, outcome)
        if isinstance(outcome, Done):
            found, expected = msgpack.unpackb(outcome.data), self._model.count_at(key, outcome.slot)
            text = "a read of {} at slot {}, begun after slot {}, returned {}; the log has {}"
            is_right = found == expected and outcome.slot >= floor
            require(is_right, 11, text, key, outcome.slot, floor, found, expected)
        if turn:
            self._go_on(turn)
        elif not isinstance(outcome, Done):
            self._world.after(self._think_s, self.finish)
