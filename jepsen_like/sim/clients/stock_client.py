"""Simulated clients of the versioned workload. They use new commands before every node has them."""

from __future__ import annotations

import random
from functools import partial

import msgpack

from jepsen_like.sim.admin.rollout import Rollout
from jepsen_like.sim.clients.client_driver import ClientDriver
from jepsen_like.sim.clients.pacer import WorkloadClient
from jepsen_like.sim.invariants import HistoryChecker, require
from jepsen_like.sim.invariants.versions import normalize_error_text
from jepsen_like.sim.runs.schedule import Schedule
from jepsen_like.sim.world import World
from jepsen_like.workload.releases import STOCK_MACHINE, Add, Count, Double, Take
from paxos.core.client.events import Done, Failed, Outcome
from paxos.core.ids import Slot
from paxos.core.messages import Level
from statemachines.typed import request_bytes


class StockClient(WorkloadClient):
    """A client of ``jepsen_like.workload.releases``. ``WorkloadClient`` has the other arguments.

    Args:
        rollout: Has the reference for reads, and says when to stop using a command.
    """

    stream_name = "stock operation"

    def __init__(
        self,
        world: World,
        driver: ClientDriver,
        schedule: Schedule,
        histories: HistoryChecker,
        rollout: Rollout,
    ) -> None:
        super().__init__(world, driver, schedule, histories)
        self._rollout = rollout
        self._model = rollout.model

    def finish(self) -> None:
        """Stop the workload, and read a counter."""
        self._is_running = False
        self._read("k0", 0, self._timeout_s)

    def _run_turn(self, number: int, rng: random.Random, timeout_s: float) -> None:
        key, command_id = f"k{rng.randrange(self._plan.keys)}", self.number << 32 | number
        if rng.random() < self._plan.reads:
            self._read(key, number, timeout_s)
            return
        common_commands = (Add(command_id, key), Take(command_id, key, rng.choice((1, 5, 5000))))
        deprecated_commands = (
            () if self._rollout.is_retiring_command else (Double(command_id, key),)
        )
        command = request_bytes(
            rng.choice((*common_commands * 3, Add(command_id, key, 7), *deprecated_commands))
        )
        callback = partial(self._on_command_done, command, self._history_checker.min_slot(), number)
        self._record_started_ops(1)
        self._driver.submit(STOCK_MACHINE, [command], timeout_s, [callback])
        self._driver.flush()

    def _on_command_done(self, command: bytes, min_slot: Slot, turn: int, outcome: Outcome) -> None:
        if isinstance(outcome, Failed):
            outcome = Failed(outcome.slot, normalize_error_text(outcome.reason.encode()).decode())
        self._report_outcome(command, min_slot, outcome)
        self._count_finished(outcome)
        self._next_turn(turn)

    def _read(self, key: str, turn: int, timeout_s: float) -> None:
        callback = partial(self._on_read_done, key, self._history_checker.min_slot(), turn)
        self._record_started_ops(1)
        self._driver.read(
            Level.LINEARIZABLE, STOCK_MACHINE, request_bytes(Count(key)), timeout_s, callback
        )
        self._driver.flush()

    def _on_read_done(self, key: str, min_slot: Slot, turn: int, outcome: Outcome) -> None:
        self._count_finished(outcome)
        require(not isinstance(outcome, Failed), 20, "a read of {} failed: {}", key, outcome)
        if isinstance(outcome, Done):
            found, expected = msgpack.unpackb(outcome.data), self._model.count_at(key, outcome.slot)
            text = "a read of {} at slot {}, begun after slot {}, returned {}; the log has {}"
            is_valid = found == expected and outcome.slot >= min_slot
            require(is_valid, 11, text, key, outcome.slot, min_slot, found, expected)
        if turn:
            self._next_turn(turn)
        elif not isinstance(outcome, Done):
            self._world.after(self._think_time_s, self.finish)
