"""Simulated clients that send etcd's requests and native commands to one configuration store.

Some leases are renewed and others abandoned. When the workload ends, nobody renews any lease, and
the run continues until all of them have expired.
"""

from __future__ import annotations

import random
from functools import partial

from jepsen_like.checkers.kv_commands import Command
from jepsen_like.checkers.kv_oracle import Response
from jepsen_like.sim.clients.client_driver import ClientDriver
from jepsen_like.sim.clients.kv_requests import RequestGenerator
from jepsen_like.sim.clients.pacer import WorkloadClient
from jepsen_like.sim.invariants import HistoryChecker, require
from jepsen_like.sim.invariants.kv import ALL_KEYS_RANGE, KV_MACHINE, KvChecker
from jepsen_like.sim.runs.schedule import Schedule
from jepsen_like.sim.world import World
from paxos.core.client.events import Done, Failed, Outcome
from paxos.core.ids import Slot
from paxos.core.messages import Level
from paxos.core.state_machine import CommandFailed
from statemachines.edge_config.kv import calls
from statemachines.edge_config.kv import types as kv

WATCHER_CLIENT_ID = 2
"""The number of the client that also watches every key."""

LEASE_EXPIRY_TIMEOUT_S = 90.0
"""How long leases may last after the workload ends. It covers failovers and restarted TTLs."""


class KvClient(WorkloadClient):
    """A client of the etcd workload. See ``WorkloadClient`` for the other arguments.

    Args:
        checker: Checks the results.
    """

    stream_name = "kv operation"

    def __init__(
        self,
        world: World,
        driver: ClientDriver,
        schedule: Schedule,
        histories: HistoryChecker,
        checker: KvChecker,
    ) -> None:
        super().__init__(world, driver, schedule, histories)
        self._checker = checker
        self._watch_revision = 0  # the last revision that the watch has received

    @property
    def is_finished(self) -> bool:
        """Whether the final read completed, all leases ended and the watch has every event."""
        oracle = self._checker.oracle
        is_caught_up = self.number != WATCHER_CLIENT_ID or not any(
            oracle.model.changed[self._watch_revision + 1 :]
        )
        return super().is_finished and not oracle.lease_terms and is_caught_up

    def start(self) -> None:
        """Start the watch and the workload."""
        if self.number == WATCHER_CLIENT_ID:
            self._watch()
        super().start()

    def finish(self) -> None:
        """Stop the workload, and read every key."""
        self._is_running = False
        self._read_all()
        self._world.after(LEASE_EXPIRY_TIMEOUT_S, self._require_expiry)

    def _require_expiry(self) -> None:
        # Ticks count as progress of the cluster, so the general liveness check would never fail.
        terms = self._checker.oracle.lease_terms
        require(not terms, 13, "leases that nobody renews have not expired: {}", terms)

    def _run_turn(self, number: int, rng: random.Random, timeout_s: float) -> None:
        requests = RequestGenerator(rng, self._checker.oracle.model)
        if rng.random() < self._plan.reads:
            self._read(requests.read(), number, timeout_s)
        else:
            self._submit(requests.command(), number, timeout_s)

    def _submit(self, command: Command, turn: int, timeout_s: float) -> None:
        data = self._checker.register_command(command)
        callback = partial(self._on_command_done, data, self._history_checker.min_slot(), turn)
        self._record_started_ops(1)
        self._driver.submit(KV_MACHINE, [data], timeout_s, [callback])
        self._driver.flush()

    def _on_command_done(self, data: bytes, min_slot: Slot, turn: int, outcome: Outcome) -> None:
        self._report_outcome(data, min_slot, outcome)
        self._count_finished(outcome)
        self._next_turn(turn)

    def _read_all(self) -> None:
        self._read(kv.Txn(success=[kv.Range(*ALL_KEYS_RANGE)]), 0, self._timeout_s)

    def _read(self, read: kv.Txn, turn: int, timeout_s: float) -> None:
        callback = partial(self._on_read_done, read, self._history_checker.min_slot(), turn)
        self._record_started_ops(1)
        self._driver.read(
            Level.LINEARIZABLE, KV_MACHINE, calls.read_query(read), timeout_s, callback
        )
        self._driver.flush()

    def _on_read_done(self, read: kv.Txn, min_slot: Slot, turn: int, outcome: Outcome) -> None:
        self._count_finished(outcome)
        if isinstance(outcome, Done | Failed):
            self._history_checker.check_read_slot(
                calls.read_query(read), min_slot, outcome.slot, True, self.number
            )
            self._checker.read(read, outcome.slot, _to_response(outcome))
        if turn:
            self._next_turn(turn)
        elif not isinstance(outcome, Done):
            self._world.after(self._think_time_s, self._read_all)

    def _watch(self) -> None:
        query = calls.changes_query(*ALL_KEYS_RANGE, self._watch_revision)
        self._driver.watch(KV_MACHINE, query, self._timeout_s, self._on_watch)
        self._driver.flush()

    def _on_watch(self, outcome: Outcome) -> None:
        if isinstance(outcome, Done | Failed):
            self.responses += 1
            self._watch_revision = self._checker.check_watch(
                self._watch_revision, outcome.slot, _to_response(outcome)
            )
        # A watcher that pauses now and then falls behind compactions.
        self._world.after(
            self._think_time_s * (10 if self._watch_revision % 8 == 0 else 1), self._watch
        )


def _to_response(outcome: Done | Failed) -> Response:
    return outcome.data if isinstance(outcome, Done) else CommandFailed(outcome.reason)
