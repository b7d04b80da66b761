"""Simulated authenticated clients that test access control lists (ACLs).

The first two clients grant and revoke permissions, while all clients read and write keys inside and
outside the granted paths. A check at the end of the run verifies that each request was allowed or
denied according to the permissions in effect at its slot.
"""

from __future__ import annotations

import random
from functools import partial

from jepsen_like.checkers.acl import ADMINISTER, AccessAttempt, AclChecker, Permission
from jepsen_like.sim.clients.client_driver import ClientDriver
from jepsen_like.sim.clients.pacer import WorkloadClient
from jepsen_like.sim.invariants import InvariantMonitor
from jepsen_like.sim.runs.schedule import Schedule
from jepsen_like.sim.world import World
from jepsen_like.workload.registers import LOCKS_MACHINE, numbered
from paxos.core.acl import ACCESS, Grant, change
from paxos.core.client.events import Done, Failed, Outcome, Unknown
from paxos.core.messages import Level
from statemachines.edge_config.client import get_query, put_command, watch_query

ADMINISTRATOR_COUNT = 2
GRANT_PATHS = ("", "site-1", "site-1/cam", "site-10")
"""The paths on which permissions are granted."""

KEYS = ("site-1/fps", "site-1/cam/fps", "site-1/camera", "site-10/fps", "site-2")

DENIED_PREFIX = "not allowed: "
"""The prefix of a permission-denied error."""


class AclClient(WorkloadClient):
    """An authenticated client. See ``WorkloadClient`` for the other arguments.

    Args:
        checker: Collects all clients' grants and requests for the final check.
    """

    stream_name = "rights operation"

    def __init__(
        self,
        world: World,
        driver: ClientDriver,
        schedule: Schedule,
        invariants: InvariantMonitor,
        checker: AclChecker,
    ) -> None:
        super().__init__(world, driver, schedule, invariants.histories)
        self._coverage = invariants.coverage
        self._checker = checker
        self._sequence = 0
        driver.name = client_name(self.number)

    def start(self) -> None:
        """Start the workload. The first client also creates the initial grants."""
        if self.number == 1:
            self._bootstrap_acl()
        super().start()

    def finish(self) -> None:
        """Stop the workload and read this client's permissions, which is always allowed."""
        self._is_running = False
        self._record_started_ops(1)
        callback = partial(self._on_done, None, 0)
        self._driver.read(Level.LINEARIZABLE, ACCESS, b"mine", self._timeout_s, callback)
        self._driver.flush()

    def _bootstrap_acl(self) -> None:
        names = range(1, ADMINISTRATOR_COUNT + 1)
        self._submit_acl_change(
            "grant", [Permission(client_name(number), ADMINISTER, "") for number in names], 0
        )

    def _run_turn(self, number: int, rng: random.Random, timeout_s: float) -> None:
        if self.number <= ADMINISTRATOR_COUNT and rng.random() < 0.5:
            principal = client_name(rng.randint(2, self._plan.clients))
            permission = Permission(
                principal, rng.choice(("read", "write")), rng.choice(GRANT_PATHS)
            )
            if rng.random() < 0.1:
                permission = Permission(client_name(2), ADMINISTER, "")
            self._submit_acl_change(
                rng.choice(("grant", "grant", "revoke")), [permission], number, timeout_s
            )
            return
        key = rng.choice(KEYS)
        if rng.random() < self._plan.reads:
            required = Permission(client_name(self.number), "read", key)
            callback = partial(self._on_done, required, number)
            self._record_started_ops(1)
            if rng.random() < 0.3:
                timeout_s = min(timeout_s, self._plan.timing.election_timeout_s)
                self._driver.watch(
                    LOCKS_MACHINE, watch_query(key, 0, exact=True), timeout_s, callback
                )
            else:
                level = rng.choice((Level.LINEARIZABLE, *Level))
                self._driver.read(level, LOCKS_MACHINE, get_query(key), timeout_s, callback)
            self._driver.flush()
        else:
            self._put(key, number, timeout_s)

    # --- requests ---

    def _submit_acl_change(
        self, verb: str, permissions: list[Permission], turn: int, timeout_s: float | None = None
    ) -> None:
        """Grant or revoke permissions."""
        grants = [
            Grant(principal, r, "" if r == ADMINISTER else LOCKS_MACHINE, path)
            for principal, r, path in permissions
        ]
        callback = partial(self._on_change_done, verb == "grant", permissions, turn)
        self._record_started_ops(1)
        wait = self._timeout_s if timeout_s is None else timeout_s
        self._driver.submit(ACCESS, [change(verb, grants)], wait, [callback])
        self._driver.flush()

    def _put(self, key: str, turn: int, timeout_s: float) -> None:
        # Number each command so that the checkers can detect duplicate execution.
        self._sequence += 1
        command = numbered(self.number << 32 | self._sequence, put_command(key, b"x"))
        min_slot = self._history_checker.min_slot()
        required = Permission(client_name(self.number), "write", key)
        self._record_started_ops(1)
        callback = partial(self._on_put_done, command, min_slot, required, turn)
        self._driver.submit(LOCKS_MACHINE, [command], timeout_s, [callback])
        self._driver.flush()

    # --- outcomes ---

    def _on_change_done(
        self, is_grant: bool, permissions: list[Permission], turn: int, outcome: Outcome
    ) -> None:
        if isinstance(outcome, Done):
            self._checker.changes += [
                (outcome.slot, is_grant, permission) for permission in permissions
            ]
        elif isinstance(outcome, Unknown):
            self._checker.indeterminate_changes += [
                (is_grant, permission) for permission in permissions
            ]
        required = Permission(client_name(self.number), ADMINISTER, "")
        self.completed += isinstance(outcome, Done | Failed)
        self._on_done(required, turn, outcome)
        is_definite = isinstance(outcome, Done | Failed) or outcome.reason.startswith(DENIED_PREFIX)
        # A denial means that the second client created grants first.
        if not turn and not is_definite:
            self._world.after(self._think_time_s, self._bootstrap_acl)

    def _on_put_done(
        self, command: bytes, min_slot: int, required: Permission, turn: int, outcome: Outcome
    ) -> None:
        if isinstance(outcome, Failed):
            self.completed += 1  # denied, so it never reached the state machine
        else:
            self._report_outcome(command, min_slot, outcome)
        self._on_done(required, turn, outcome)

    def _on_done(self, required: Permission | None, turn: int, outcome: Outcome) -> None:
        """Record whether an operation was allowed or denied, and continue the workload."""
        self._count_finished(outcome)
        is_denied = isinstance(outcome, Failed) and outcome.reason.startswith(DENIED_PREFIX)
        if required is not None and (is_denied or isinstance(outcome, Done)):
            assert isinstance(outcome, Done | Failed)
            self._checker.attempts.append(AccessAttempt(outcome.slot, required, not is_denied))
            if is_denied:
                self._coverage.hit("right was missing")
        if turn:
            self._next_turn(turn)
        elif required is None and not isinstance(outcome, Done):
            self._world.after(self._think_time_s, self.finish)


def client_name(number: int) -> str:
    """Return a client's authenticated name."""
    return f"client-{number}"
