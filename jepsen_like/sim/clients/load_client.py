"""The client of the profile "load": it holds a lease, and overloads the same connection.

It renews as ``paxos.client.leases`` does, and checks its half of invariant 28: the lease neither
expires, nor is it given up because a renewal took too long.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial

from jepsen_like.sim.clients.client_driver import ClientDriver
from jepsen_like.sim.clients.load_machine import LOAD_MACHINE, load_command
from jepsen_like.sim.clients.pacer import WorkloadClient
from jepsen_like.sim.invariants import HistoryChecker, require
from jepsen_like.sim.nodes.code_costs import SPEED_RATIO_MAX
from jepsen_like.sim.rng import stream
from jepsen_like.sim.runs.plan import LOAD_START_S
from jepsen_like.sim.runs.schedule import Schedule
from jepsen_like.sim.world import World
from jepsen_like.workload.registers import LOCKS_MACHINE, numbered
from paxos.core.client.events import Done, Outcome
from paxos.core.client.urgency import UrgentCommand
from paxos.core.ids import Slot
from statemachines.edge_config.lease_requests import (
    decode_grant_response,
    grant_command,
    renew_command,
)
from statemachines.recipes import DEFAULT_TTL_S, RENEWALS_PER_TTL, TRUSTED_TTL_FRACTION

BURST_COMMAND_MS = (3, 30, 100)
BURST_COMMANDS_MAX = 400
BURST_S_MAX = 1.2 * DEFAULT_TTL_S
"""A burst may outlast a lease, so a renewal must overtake it."""

LONG_WORK_S_MAX = DEFAULT_TTL_S / 2
"""The documented limit on a command's time on the slowest node, plus a large value ahead of it."""

LARGE_WRITES_MAX = 6

THINK_TIME_S = 3.0


class LoadClient(WorkloadClient):
    """A lease holder that sends the kinds of load in ``Plan.load``. See ``WorkloadClient``."""

    stream_name = "load operation"

    def __init__(
        self, world: World, driver: ClientDriver, schedule: Schedule, histories: HistoryChecker
    ) -> None:
        super().__init__(world, driver, schedule, histories)
        self._think_time_s = THINK_TIME_S
        self._sequence = 0
        self._lease = 0
        self._renewed_at = 0.0  # when the last acknowledged grant or renewal was sent
        self._turn_in_flight = 0  # the number of commands

    def start(self) -> None:
        """Obtain the lease, and later start the load."""
        delay_s = LOAD_START_S * stream(self._world.seed, "lease", self.number).random()
        self._world.after(delay_s, self._keep_lease)
        self._world.after(LOAD_START_S, super().start)

    def reduce_think_time(self) -> None:
        """Send no more load, because the run is about to end."""
        self.stop()

    def finish(self) -> None:
        """Send no more load. The renewals continue to the end of the run."""
        self.stop()

    # --- the lease ---

    def _keep_lease(self) -> None:
        request = renew_command(self._lease) if self._lease else grant_command(DEFAULT_TTL_S)
        command = UrgentCommand(numbered(self._next_number(), request))
        self._submit(LOCKS_MACHINE, [command], partial(self._on_renewed, self._world.now))

    def _on_renewed(self, sent_at: float, outcome: Outcome) -> None:
        text = "the lease of client {} has ended: {}"
        require(isinstance(outcome, Done), 28, text, self.number, outcome)
        if not self._lease and isinstance(outcome, Done):
            self._lease = decode_grant_response(outcome.data).lease
        self._renewed_at = sent_at
        self._world.at(sent_at + DEFAULT_TTL_S / RENEWALS_PER_TTL, self._keep_lease)
        self._world.at(sent_at + TRUSTED_TTL_FRACTION * DEFAULT_TTL_S, self._check_lease, sent_at)

    def _check_lease(self, sent_at: float) -> None:
        text = "client {} gives up its lease: its last acknowledged renewal was sent at {:.3f} s"
        require(self._renewed_at > sent_at, 28, text, self.number, sent_at)

    # --- the load ---

    def _run_turn(self, number: int, rng: random.Random, timeout_s: float) -> None:
        commands = self._generate_commands(rng.choice(self._plan.load), rng)
        if not commands:
            self._next_turn(number)
            return
        self._turn_in_flight = len(commands)
        self._record_started_ops(len(commands))
        self._submit(LOAD_MACHINE, commands, partial(self._on_load_done, number))

    def _generate_commands(self, kind: str, rng: random.Random) -> list[bytes]:
        if kind == "bursts":
            ms = rng.choice(BURST_COMMAND_MS)
            count = min(BURST_COMMANDS_MAX, int(rng.random() * BURST_S_MAX * 1000 / ms))
            durations = [rng.uniform(0.5, 1.5) * ms / 1000 for _ in range(count)]
            return [load_command(f"Work{ms}", self._next_number(), s, 0) for s in durations]
        if kind == "long commands":
            seconds = rng.uniform(0.1, 1.0) * self._long_command_s_max()
            return [load_command("Long", self._next_number(), seconds, 0)]
        if kind == "large writes":
            count, size = rng.randint(1, LARGE_WRITES_MAX), self._plan.large_value_bytes
            return [load_command("Large", self._next_number(), 0.0, size) for _ in range(count)]
        return []  # the other clients send the queries

    def _long_command_s_max(self) -> float:
        plan, size = self._plan, self._plan.large_value_bytes
        transfer_s = size / plan.client_bytes_per_s + size / plan.link_bytes_per_s[0] if size else 0
        return (LONG_WORK_S_MAX - transfer_s) / SPEED_RATIO_MAX

    def _on_load_done(self, turn: int, outcome: Outcome) -> None:
        self._count_finished(outcome)
        self._turn_in_flight -= 1
        if not self._turn_in_flight:
            self._next_turn(turn)

    # --- requests ---

    def _next_number(self) -> int:
        self._sequence += 1
        return self.number << 32 | self._sequence

    def _submit(
        self, machine: str, commands: list[bytes], on_result: Callable[[Outcome], None]
    ) -> None:
        min_slot = self._history_checker.min_slot()
        callbacks = [partial(self._on_done, each, min_slot, on_result) for each in commands]
        self._driver.submit(machine, commands, self._timeout_s, callbacks)
        self._driver.flush()

    def _on_done(
        self, command: bytes, min_slot: Slot, on_result: Callable[[Outcome], None], outcome: Outcome
    ) -> None:
        self._report_outcome(command, min_slot, outcome)
        on_result(outcome)
