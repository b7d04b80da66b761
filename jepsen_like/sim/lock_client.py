"""Simulated clients that contend for one lock, to test leases and fencing tokens.

Each client obtains a lease, attaches the lock to it and makes writes conditional on its fencing
token. Clients renew at random, so leases expire, and they deliberately reuse stale tokens. A check
at the end of the run verifies that no stale write succeeded.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial

from jepsen_like.checkers.fencing import Fence
from jepsen_like.sim.client_driver import Caller
from jepsen_like.sim.invariants import Invariants
from jepsen_like.sim.invariants.exclusion import Exclusion
from jepsen_like.sim.pacer import Pacer
from jepsen_like.sim.schedule import Schedule
from jepsen_like.sim.world import World
from jepsen_like.workload.registers import LOCKS, numbered
from paxos.core.client_events import Done, Failed, Outcome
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
    decode_granted,
    end_command,
    grant_command,
    renew_command,
)

LOCK, GUARDED = "lock", "guarded"
"""The key that exists while the lock is held, and the key that lock holders write."""

STALE_SHARE = 0.2
"""Fraction of writes that use a token chosen at random from all the client has held."""


class LockClient(Pacer):
    """A client that contends for the lock. See ``Pacer`` for the other arguments.

    Args:
        fence: Collects all clients' acquisitions and writes for the final check.
        exclusion: Checks what all clients believe about the lock.
    """

    turns = "lock operation"

    def __init__(
        self,
        world: World,
        caller: Caller,
        schedule: Schedule,
        invariants: Invariants,
        fence: Fence,
        exclusion: Exclusion,
    ) -> None:
        super().__init__(world, caller, schedule, invariants.histories)
        self._marks = invariants.marks
        self._fence = fence
        self._exclusion = exclusion
        self._clocks = invariants.ledger.clocks
        self._asked = 0
        self._lease = 0
        self._tokens: list[int] = []  # oldest first; only the last can be current

    def finish(self) -> None:
        """Stop the workload and request a final lease, which must be granted."""
        self._busy = False
        self._grant(1.0, self._patience_s, 0)

    def _now(self) -> float:
        return self._clocks.fastest_s(self._world.now)

    def _grant(self, ttl_s: float, patience: float, turn: int) -> None:
        self._submit(
            grant_command(ttl_s), patience, turn, partial(self._granted, ttl_s, self._now())
        )

    def _take_turn(self, number: int, rng: random.Random, patience: float) -> None:
        """Obtain, renew or end the lease, acquire the lock, or make a fenced write."""
        timeout = self._plan.timing.election_timeout_s
        chance = rng.random()
        if not self._lease:
            self._grant(rng.choice((0.5, 1.0, 4.0, 8.0)) * timeout, patience, number)
        elif chance < 0.25:
            renewed = partial(self._renewed, self._lease, self._now())
            self._submit(renew_command(self._lease), patience, number, renewed)
        elif chance < 0.3:
            self._exclusion.revoking(self._lease)
            self._submit(end_command(self._lease), patience, number, self._ended_lease)
        elif chance < 0.5 or not self._tokens:
            free = Condition(LOCK, "version", "==", 0)
            name = b"%d" % self.number
            command = transaction_command([free], [Put(LOCK, name, lease=self._lease)])
            self._submit(command, patience, number, partial(self._taken, self._lease))
        else:
            stale = rng.random() < STALE_SHARE
            token = rng.choice(self._tokens) if stale else self._tokens[-1]
            mine = Condition(LOCK, "created", "==", token)
            then: list[Operation] = [Put(GUARDED, b"%d" % token)]
            if chance > 0.95:
                self._exclusion.releasing(token)
                then.append(Delete(LOCK))
            command = transaction_command([mine], then)
            self._submit(command, patience, number, partial(self._written, token))

    def _submit(
        self, command: bytes, patience: float, turn: int, told: Callable[[Outcome], None]
    ) -> None:
        self._asked += 1
        # Number each command so that the checkers can detect duplicate execution.
        command = numbered(self.number << 32 | self._asked, command)
        floor = self._histories.begins()
        self._begin(1)
        ended = partial(self._ended, command, floor, turn, told)
        self._caller.submit(LOCKS, [command], patience, [ended])
        self._caller.leave()

    # --- outcomes ---

    def _ended(
        self,
        command: bytes,
        floor: Slot,
        turn: int,
        told: Callable[[Outcome], None],
        outcome: Outcome,
    ) -> None:
        self._report_outcome(command, floor, outcome)
        self._end(outcome)
        told(outcome)
        if turn:
            self._go_on(turn)
        elif not isinstance(outcome, Done):
            self._world.after(self._think_s, self.finish)

    def _granted(self, ttl_s: float, sent_at: float, outcome: Outcome) -> None:
        if isinstance(outcome, Done):
            self._lease = decode_granted(outcome.data).lease
            self._exclusion.granted(self._lease, ttl_s, sent_at)

    def _renewed(self, lease: int, sent_at: float, outcome: Outcome) -> None:
        if isinstance(outcome, Failed):
            self._lease = 0  # the lease expired
        elif isinstance(outcome, Done):
            self._exclusion.renewed(lease, sent_at, self._now())

    def _ended_lease(self, _outcome: Outcome) -> None:
        self._lease = 0

    def _taken(self, lease: int, outcome: Outcome) -> None:
        if isinstance(outcome, Failed):
            self._lease = 0
        elif isinstance(outcome, Done):
            result = decode_transaction(outcome.data)
            if result.succeeded:
                self._tokens.append(result.revision)
                self._fence.takes(result.revision)
                self._exclusion.acquired(result.revision, lease, self._now())

    def _written(self, token: int, outcome: Outcome) -> None:
        if isinstance(outcome, Done):
            result = decode_transaction(outcome.data)
            if result.succeeded:
                self._fence.writes(result.revision, token)
            else:
                self._marks.hit("old token was refused")
