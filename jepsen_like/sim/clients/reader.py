"""Simulated read-only clients that test follower reads.

Such a client issues linearizable and bounded staleness reads to whichever replica it is connected
to, and reports the results to the checkers. It never writes, so it switches to the leader only
after a failure, and a pinned client never does.
"""

from __future__ import annotations

import random
from functools import partial
from typing import ClassVar

from jepsen_like.sim.clients.client_driver import ClientDriver
from jepsen_like.sim.clients.pacer import WorkloadClient
from jepsen_like.sim.invariants import InvariantMonitor
from jepsen_like.sim.rng import stream
from jepsen_like.sim.runs.schedule import Schedule
from jepsen_like.sim.world import World
from jepsen_like.workload.registers import REGISTERS_MACHINE, operation
from paxos.core.client.events import Done, Outcome
from paxos.core.ids import Slot
from paxos.core.messages import Level

PINNED_TIMEOUT_FACTOR = 3.0
"""A pinned client's read timeout, in election timeouts. Its replica may never come back."""

PINNED_READS_PER_TIMEOUT = 10
"""A pinned client's reads per election timeout, so that several use each set of latencies."""


class ReadOnlyClient(WorkloadClient):
    """A read-only client. See ``WorkloadClient`` for the arguments."""

    stream_name = "fresh read"
    max_ages: ClassVar[tuple[float, ...]] = (0.0, 0.0, 0.1, 0.5, 3.0)
    """The staleness bounds to choose from, in election timeouts. 0 is a linearizable read."""

    def __init__(
        self, world: World, driver: ClientDriver, schedule: Schedule, invariants: InvariantMonitor
    ) -> None:
        super().__init__(world, driver, schedule, invariants.histories)
        self._invariants = invariants
        self._final_read_rng = stream(world.seed, "last fresh read", self.number)

    def finish(self) -> None:
        """Stop the workload and issue a final read, which must complete."""
        self._is_running = False
        self._read(self._final_read_rng, 0, self._timeout_s, None)

    def _run_turn(self, number: int, rng: random.Random, timeout_s: float) -> None:
        timeout = self._plan.timing.election_timeout_s
        max_age_s = rng.choice(self.max_ages) * timeout
        self._read(rng, int(max_age_s * 1e6), timeout_s, number)

    def _read(self, rng: random.Random, max_age: int, timeout_s: float, turn: int | None) -> None:
        query = operation(rng.choice((b"p", b"a", b"i")), b"k%d" % rng.randrange(self._plan.keys))
        min_slot = 0 if max_age else self._history_checker.min_slot()
        callback = partial(self._on_done, query, min_slot, max_age, turn)
        self._record_started_ops(1)
        self._driver.read(
            Level.LINEARIZABLE, REGISTERS_MACHINE, query, timeout_s, callback, max_age
        )
        self._driver.flush()

    def _on_done(
        self, query: bytes, min_slot: Slot, max_age: int, turn: int | None, outcome: Outcome
    ) -> None:
        self._count_finished(outcome)
        if isinstance(outcome, Done):
            linearizable = not max_age
            slot, data, age = outcome.slot, outcome.data, outcome.age
            self._history_checker.check_read(query, min_slot, slot, data, linearizable, self.number)
            if age is not None:
                self._invariants.staleness.check_reported_age(
                    slot, age, self._world.now, self._plan.drift
                )
        if turn is not None:
            self._next_turn(turn)
        elif not isinstance(outcome, Done):
            self._world.after(
                self._think_time_s, self._read, self._final_read_rng, 0, self._timeout_s, None
            )


class PinnedReadClient(ReadOnlyClient):
    """The client of a replica that only reads. Its driver must be pinned to that replica."""

    max_ages = (0.0, 0.0, 0.0, 0.0, 0.1)

    def start(self) -> None:
        """Start the workers."""
        interval_s = self._plan.timing.election_timeout_s / PINNED_READS_PER_TIMEOUT
        self._think_time_s = self._plan.outstanding * interval_s
        super().start()

    def reduce_think_time(self) -> None:
        """Keep the pace, because faster reads would not end the run sooner."""

    def finish(self) -> None:
        """Stop the workload. There is no final read, because the replica may be down for good."""
        self.stop()

    def _run_turn(self, number: int, rng: random.Random, timeout_s: float) -> None:
        timeout_max_s = PINNED_TIMEOUT_FACTOR * self._plan.timing.election_timeout_s
        super()._run_turn(number, rng, min(timeout_s, timeout_max_s))
