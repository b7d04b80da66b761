"""The clients of the profile "gray": one writes large values, and the other checks invariant 29."""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial

from jepsen_like.sim.clients.client_driver import ClientDriver
from jepsen_like.sim.clients.load_machine import LOAD_MACHINE, load_command
from jepsen_like.sim.clients.pacer import WorkloadClient
from jepsen_like.sim.faults.lasting import LastingFaultInjector
from jepsen_like.sim.invariants import HistoryChecker, require
from jepsen_like.sim.runs.plan import LOAD_START_S
from jepsen_like.sim.runs.schedule import Schedule
from jepsen_like.sim.world import World
from paxos.core.client.events import Done, Outcome
from paxos.core.ids import Slot


class _Writer(WorkloadClient):
    """A client that only writes. See ``WorkloadClient``."""

    def __init__(
        self,
        world: World,
        driver: ClientDriver,
        schedule: Schedule,
        histories: HistoryChecker,
        injector: LastingFaultInjector,
    ) -> None:
        super().__init__(world, driver, schedule, histories)
        self._injector = injector
        self._fault = injector.fault

    def finish(self) -> None:
        """Start no more writes."""
        self.stop()

    def _write(self, size: int, then: Callable[[], None]) -> None:
        self._record_started_ops(1)
        command = load_command(f"Write{size}", self.number << 32 | self.started, 0.0, size)
        on_done = partial(self._on_done, command, self._history_checker.min_slot(), then)
        self._driver.submit(LOAD_MACHINE, [command], self._timeout_s, [on_done])
        self._driver.flush()

    def _check_progress(self, count: int) -> None:
        text, fault = "a {} has waited for {:.1f} s during the fault {!r}", self._fault
        require(self.responses >= count, 29, text, self.stream_name, fault.pause_s_max, fault.kind)

    def _on_done(
        self, command: bytes, min_slot: Slot, then: Callable[[], None], outcome: Outcome
    ) -> None:
        self._count_finished(outcome)
        self._report_outcome(command, min_slot, outcome)
        text = "a write of client {} has failed: {}"
        require(isinstance(outcome, Done), 29, text, self.number, outcome)
        then()


class BulkClient(_Writer):
    """Starts the lasting fault, and then writes its large values in a single turn."""

    stream_name = "bulk write"

    def start(self) -> None:
        """Wait until the first leader is established."""
        self._world.after(LOAD_START_S, self._injector.start)
        self._world.after(LOAD_START_S, super().start)

    def _run_turn(self, number: int, rng: random.Random, timeout_s: float) -> None:
        self._active_workers -= 1
        for _ in range(self._fault.writes_in_flight):
            self._write_next()
        if self._fault.kind == "slow network":  # elections could let only the small writes through
            self._world.after(self._fault.pause_s_max, self._check_progress, self.started)

    def _write_next(self) -> None:
        if self.started < self._fault.writes:
            self._write(self._fault.value_bytes, self._write_next)
        elif not self.in_flight:
            self._injector.on_bulk_written()


class ProgressClient(_Writer):
    """Sends one small write after another, each of which must complete in time."""

    stream_name = "small write"

    def _run_turn(self, number: int, rng: random.Random, timeout_s: float) -> None:
        self._write(0, partial(self._next_turn, number))
        self._world.after(self._fault.pause_s_max, self._check_progress, self.started)
