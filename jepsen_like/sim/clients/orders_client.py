"""Simulated orders with idempotency keys, unreliable relays of their outbox, and a worker."""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial

from jepsen_like.sim.clients.client_driver import ClientDriver
from jepsen_like.sim.clients.pacer import WorkloadClient
from jepsen_like.sim.invariants import InvariantMonitor
from jepsen_like.sim.invariants.orders import OrdersChecker
from jepsen_like.sim.runs.schedule import Schedule
from jepsen_like.sim.world import World
from jepsen_like.workload.orders import KINDS, NumberedOrders, Place
from jepsen_like.workload.registers import ORDERS_MACHINE, RELAYED_MACHINE, numbered
from paxos.core.client.events import Done, Outcome
from paxos.core.ids import Slot
from statemachines.task_log import TaskLog, requests, responses
from statemachines.task_log.format import COMPLETE, MICRO, Wanted
from statemachines.typed import request_bytes
from statemachines.typed.requests import outbox
from statemachines.typed.requests.idempotency import make_key_wrapper


class OrdersClient(WorkloadClient):
    """The client that plays the customers, the relays and the worker, one step in each turn."""

    stream_name = "orders"

    def __init__(
        self, world: World, driver: ClientDriver, schedule: Schedule, invariants: InvariantMonitor
    ) -> None:
        super().__init__(world, driver, schedule, invariants.histories)
        machines = invariants.machines
        orders, log = machines.models[ORDERS_MACHINE], machines.models[RELAYED_MACHINE]
        assert isinstance(orders, NumberedOrders)
        assert isinstance(log, TaskLog)
        self._orders = OrdersChecker(orders, log)
        machines.observers[ORDERS_MACHINE] = machines.observers[RELAYED_MACHINE] = self._orders
        self._command_id = 0
        self._reads: list[tuple[str, list[outbox.Entry]]] = []  # a slow relay uses an old one
        self._registration = 0
        self._claims: tuple[responses.Claim, ...] = ()

    def finish(self) -> None:
        """Stop the workload."""
        self.stop()

    def _run_turn(self, number: int, rng: random.Random, timeout_s: float) -> None:
        send = partial(self._send, number, timeout_s)
        sample = rng.random()
        self._reads += self._orders.waiting().items()
        if sample < 0.45 or not self._reads:
            order = Place(rng.choice((0, 0, 0, 1)), rng.random() < 0.2)
            wrap = make_key_wrapper(order, f"k{rng.randrange(8)}", rng.choice((0.2, 60)))
            send(ORDERS_MACHINE, wrap(request_bytes(order)), lambda _: None)
        elif sample < 0.8:
            kind, entries = rng.choice(self._reads[-rng.choice((2, 2, 100)) :])
            tasks = {e.number: requests.task_spec(f"t{e.number}", kind, e.payload) for e in entries}
            removal = outbox.removal_command(kind, entries[-1].number)
            remove = partial(self._send, None, timeout_s, ORDERS_MACHINE, removal)
            crashes = rng.random() < 0.3
            send(
                RELAYED_MACHINE,
                requests.relay_command("orders", tasks),
                lambda _: crashes or remove(bool),
            )
        elif not self._registration or sample < 0.82:
            node = requests.node_spec("w", "cloud", lease=5 * MICRO, capacity=2 * MICRO)
            send(RELAYED_MACHINE, requests.declare_command(node, 0, KINDS, 2), self._on_registered)
        else:
            reports = [(COMPLETE, each.task.id, each.token, b"") for each in self._claims]
            command = requests.exchange_command("w", self._registration, 0, reports, Wanted(2, 2))
            send(RELAYED_MACHINE, command, self._on_exchanged)

    def _on_registered(self, response: bytes) -> None:
        self._registration = responses.decode_register(response).registration

    def _on_exchanged(self, response: bytes) -> None:
        self._claims = responses.decode_exchange(response)[0]

    def _send(
        self,
        turn: int | None,
        timeout_s: float,
        machine: str,
        payload: bytes,
        then: Callable[[bytes], object],
    ) -> None:
        self._command_id += 1
        command = numbered(self._command_id, payload)

        def on_outcome(min_slot: Slot, outcome: Outcome) -> None:
            self._report_outcome(command, min_slot, outcome)
            self._count_finished(outcome)
            if isinstance(outcome, Done) and self._is_running:
                then(outcome.data)
            if turn is not None:
                self._next_turn(turn)

        self._record_started_ops(1)
        callback = partial(on_outcome, self._history_checker.min_slot())
        self._driver.submit(machine, [command], timeout_s, [callback])
        self._driver.flush()
