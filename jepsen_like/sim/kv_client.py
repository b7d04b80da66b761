"""Simulated clients that send etcd's requests and native commands to one configuration store.

Some leases are renewed and others abandoned. When the workload ends, nobody renews any lease, and
the run continues until all of them have expired.
"""

from __future__ import annotations

import random
from functools import partial

from jepsen_like.checkers.kv_commands import Command
from jepsen_like.checkers.kv_oracle import Response
from jepsen_like.sim.client_driver import Caller
from jepsen_like.sim.invariants import Histories, require
from jepsen_like.sim.invariants.kv import EVERY_KEY, KV, KvLog
from jepsen_like.sim.kv_requests import Requests
from jepsen_like.sim.pacer import Pacer
from jepsen_like.sim.schedule import Schedule
from jepsen_like.sim.world import World
from paxos.core.client_events import Done, Failed, Outcome
from paxos.core.ids import Slot
from paxos.core.messages import Level
from paxos.core.state_machine import CommandFailed
from statemachines.edge_config.kv import calls
from statemachines.edge_config.kv import types as kv

WATCHER = 2
"""The number of the client that also watches every key."""

EXPIRY_S = 90.0
"""How long leases may last after the workload ends. It covers failovers and restarted TTLs."""


class KvWorker(Pacer):
    """A client of the etcd workload. See ``Pacer`` for the other arguments.

    Args:
        log: Checks the results.
    """

    turns = "kv operation"

    def __init__(
        self, world: World, caller: Caller, schedule: Schedule, histories: Histories, log: KvLog
    ) -> None:
        super().__init__(world, caller, schedule, histories)
        self._log = log
        self._after = 0  # the last revision that the watch has received

    @property
    def satisfied(self) -> bool:
        """Whether the final read completed, all leases ended and the watch has every event."""
        oracle = self._log.oracle
        is_told = self.number != WATCHER or not any(oracle.model.changed[self._after + 1 :])
        return super().satisfied and not oracle.terms and is_told

    def start(self) -> None:
        """Start the watch and the workload."""
        if self.number == WATCHER:
            self._watch()
        super().start()

    def finish(self) -> None:
        """Stop the workload, and read every key."""
        self._busy = False
        self._read_everything()
        self._world.after(EXPIRY_S, self._require_expiry)

    def _require_expiry(self) -> None:
        # Ticks count as progress of the cluster, so the general liveness check would never fail.
        terms = self._log.oracle.terms
        require(not terms, 13, "leases that nobody renews have not expired: {}", terms)

    def _take_turn(self, number: int, rng: random.Random, patience: float) -> None:
        requests = Requests(rng, self._log.oracle.model)
        if rng.random() < self._plan.reads:
            self._read(requests.read(), number, patience)
        else:
            self._submit(requests.command(), number, patience)

    def _submit(self, command: Command, turn: int, patience: float) -> None:
        data = self._log.declare(command)
        ended = partial(self._command_ended, data, self._histories.begins(), turn)
        self._begin(1)
        self._caller.submit(KV, [data], patience, [ended])
        self._caller.leave()

    def _command_ended(self, data: bytes, floor: Slot, turn: int, outcome: Outcome) -> None:
        self._report_outcome(data, floor, outcome)
        self._end(outcome)
        self._go_on(turn)

    def _read_everything(self) -> None:
        self._read(kv.Txn(success=[kv.Range(*EVERY_KEY)]), 0, self._patience_s)

    def _read(self, read: kv.Txn, turn: int, patience: float) -> None:
        ended = partial(self._read_ended, read, self._histories.begins(), turn)
        self._begin(1)
        self._caller.read(Level.LINEARIZABLE, KV, calls.read_query(read), patience, ended)
        self._caller.leave()

    def _read_ended(self, read: kv.Txn, floor: Slot, turn: int, outcome: Outcome) -> None:
        self._end(outcome)
        if isinstance(outcome, Done | Failed):
            self._histories.read_at(calls.read_query(read), floor, outcome.slot, True, self.number)
            self._log.read(read, outcome.slot, _response(outcome))
        if turn:
            self._go_on(turn)
        elif not isinstance(outcome, Done):
            self._world.after(self._think_s, self._read_everything)

    def _watch(self) -> None:
        query = calls.changes_query(*EVERY_KEY, self._after)
        self._caller.watch(KV, query, self._patience_s, self._told)
        self._caller.leave()

    def _told(self, outcome: Outcome) -> None:
        if isinstance(outcome, Done | Failed):
            self.answered += 1
            self._after = self._log.watched(self._after, outcome.slot, _response(outcome))
        # A watcher that pauses now and then falls behind compactions.
        self._world.after(self._think_s * (10 if self._after % 8 == 0 else 1), self._watch)


def _response(outcome: Done | Failed) -> Response:
    return outcome.data if isinstance(outcome, Done) else CommandFailed(outcome.reason)
