"""Simulated clients that contend for one lock, to test leases and fencing tokens.

Each client obtains a lease, attaches the lock to it and makes writes conditional on its fencing
token. Clients renew at random, so leases expire, and they deliberately reuse stale tokens. A check
at the end of the run verifies that no stale write succeeded.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial

from jepsen_like.checkers.fencing import FencingChecker
from jepsen_like.sim.clients.client_driver import ClientDriver
from jepsen_like.sim.clients.pacer import WorkloadClient
from jepsen_like.sim.invariants import InvariantMonitor
from jepsen_like.sim.invariants.exclusion import MutualExclusionChecker
from jepsen_like.sim.runs.schedule import Schedule
from jepsen_like.sim.world import World
from jepsen_like.workload.registers import LOCKS_MACHINE, numbered
from paxos.core.client.events import Done, Failed, Outcome
from paxos.core.ids import Slot
from statemachines.edge_config.client import (
    Condition,
    Delete,
    Operation,
    Put,
    decode_transaction,
    transaction_command,
)
from statemachines.edge_config.lease_requests import (
    decode_grant_response,
    grant_command,
    renew_command,
    revoke_command,
)

LOCK_KEY, GUARDED_KEY = "lock", "guarded"
"""The key that exists while the lock is held, and the key that lock holders write."""

STALE_TOKEN_RATE = 0.2
"""Fraction of writes that use a token chosen at random from all the client has held."""


class LockClient(WorkloadClient):
    """A client that contends for the lock. See ``WorkloadClient`` for the other arguments.

    Args:
        fencing_checker: Collects all clients' acquisitions and writes for the final check.
        exclusion_checker: Checks what all clients believe about the lock.
    """

    stream_name = "lock operation"

    def __init__(
        self,
        world: World,
        driver: ClientDriver,
        schedule: Schedule,
        invariants: InvariantMonitor,
        fencing_checker: FencingChecker,
        exclusion_checker: MutualExclusionChecker,
    ) -> None:
        super().__init__(world, driver, schedule, invariants.histories)
        self._coverage = invariants.coverage
        self._fencing_checker = fencing_checker
        self._exclusion_checker = exclusion_checker
        self._clock_checker = invariants.ledger.clock_checker
        self._sequence = 0
        self._lease = 0
        self._fencing_tokens: list[int] = []  # oldest first; only the last can be current

    def finish(self) -> None:
        """Stop the workload and request a final lease, which must be granted."""
        self._is_running = False
        self._grant_lease(1.0, self._timeout_s, 0)

    def _now(self) -> float:
        return self._clock_checker.fastest_clock_s(self._world.now)

    def _grant_lease(self, ttl_s: float, timeout_s: float, turn: int) -> None:
        self._submit(
            grant_command(ttl_s), timeout_s, turn, partial(self._on_grant, ttl_s, self._now())
        )

    def _run_turn(self, number: int, rng: random.Random, timeout_s: float) -> None:
        """Obtain, renew or end the lease, acquire the lock, or make a fenced write."""
        timeout = self._plan.timing.election_timeout_s
        sample = rng.random()
        if not self._lease:
            self._grant_lease(rng.choice((0.5, 1.0, 4.0, 8.0)) * timeout, timeout_s, number)
        elif sample < 0.25:
            on_renew = partial(self._on_renew, self._lease, self._now())
            self._submit(renew_command(self._lease), timeout_s, number, on_renew)
        elif sample < 0.3:
            self._exclusion_checker.on_revoke(self._lease)
            self._submit(revoke_command(self._lease), timeout_s, number, self._on_revoke)
        elif sample < 0.5 or not self._fencing_tokens:
            free = Condition(LOCK_KEY, "version", "==", 0)
            name = b"%d" % self.number
            command = transaction_command([free], [Put(LOCK_KEY, name, lease=self._lease)])
            self._submit(command, timeout_s, number, partial(self._on_acquire, self._lease))
        else:
            stale = rng.random() < STALE_TOKEN_RATE
            token = rng.choice(self._fencing_tokens) if stale else self._fencing_tokens[-1]
            holder_condition = Condition(LOCK_KEY, "created", "==", token)
            operations: list[Operation] = [Put(GUARDED_KEY, b"%d" % token)]
            if sample > 0.95:
                self._exclusion_checker.on_release(token)
                operations.append(Delete(LOCK_KEY))
            command = transaction_command([holder_condition], operations)
            self._submit(command, timeout_s, number, partial(self._on_write, token))

    def _submit(
        self, command: bytes, timeout_s: float, turn: int, on_result: Callable[[Outcome], None]
    ) -> None:
        self._sequence += 1
        # Number each command so that the checkers can detect duplicate execution.
        command = numbered(self.number << 32 | self._sequence, command)
        min_slot = self._history_checker.min_slot()
        self._record_started_ops(1)
        callback = partial(self._on_done, command, min_slot, turn, on_result)
        self._driver.submit(LOCKS_MACHINE, [command], timeout_s, [callback])
        self._driver.flush()

    # --- outcomes ---

    def _on_done(
        self,
        command: bytes,
        min_slot: Slot,
        turn: int,
        on_result: Callable[[Outcome], None],
        outcome: Outcome,
    ) -> None:
        self._report_outcome(command, min_slot, outcome)
        self._count_finished(outcome)
        on_result(outcome)
        if turn:
            self._next_turn(turn)
        elif not isinstance(outcome, Done):
            self._world.after(self._think_time_s, self.finish)

    def _on_grant(self, ttl_s: float, sent_at: float, outcome: Outcome) -> None:
        if isinstance(outcome, Done):
            self._lease = decode_grant_response(outcome.data).lease
            self._exclusion_checker.on_grant(self._lease, ttl_s, sent_at)

    def _on_renew(self, lease: int, sent_at: float, outcome: Outcome) -> None:
        if isinstance(outcome, Failed):
            self._lease = 0  # the lease expired
        elif isinstance(outcome, Done):
            self._exclusion_checker.on_renew(lease, sent_at, self._now())

    def _on_revoke(self, _outcome: Outcome) -> None:
        self._lease = 0

    def _on_acquire(self, lease: int, outcome: Outcome) -> None:
        if isinstance(outcome, Failed):
            self._lease = 0
        elif isinstance(outcome, Done):
            result = decode_transaction(outcome.data)
            if result.succeeded:
                self._fencing_tokens.append(result.revision)
                self._fencing_checker.record_acquire(result.revision)
                self._exclusion_checker.on_acquire(result.revision, lease, self._now())

    def _on_write(self, token: int, outcome: Outcome) -> None:
        if isinstance(outcome, Done):
            result = decode_transaction(outcome.data)
            if result.succeeded:
                self._fencing_checker.record_write(result.revision, token)
            else:
                self._coverage.hit("old token was refused")
