"""Simulated authenticated clients that test access control lists (ACLs).

The first two clients grant and revoke permissions, while all clients read and write keys inside and
outside the granted paths. A check at the end of the run verifies that each request was allowed or
denied according to the permissions in effect at its slot.
"""

from __future__ import annotations

import random
from functools import partial

from jepsen_like.checkers.rights import ADMINISTER, Charter, Deed, Right
from jepsen_like.sim.client_driver import Caller
from jepsen_like.sim.invariants import Invariants
from jepsen_like.sim.pacer import Pacer
from jepsen_like.sim.rng import stream
from jepsen_like.sim.schedule import Schedule
from jepsen_like.sim.world import World
from jepsen_like.workload.registers import LOCKS, numbered
from paxos.core.acl import ACCESS, Grant, change
from paxos.core.client_events import Done, Failed, Outcome, Unknown
from paxos.core.messages import Level
from statemachines.edge_config.client import get_query, put_command, watch_query

ADMINISTRATORS = 2
PATHS = ("", "site-1", "site-1/cam", "site-10")
"""The paths on which permissions are granted."""

KEYS = ("site-1/fps", "site-1/cam/fps", "site-1/camera", "site-10/fps", "site-2")

REFUSAL = "not allowed: "
"""The prefix of a permission-denied error."""


class RightsClient(Pacer):
    """An authenticated client. See ``Pacer`` for the other arguments.

    Args:
        charter: Collects all clients' grants and requests for the final check.
    """

    turns = "rights operation"

    def __init__(
        self,
        world: World,
        caller: Caller,
        schedule: Schedule,
        invariants: Invariants,
        charter: Charter,
    ) -> None:
        super().__init__(world, caller, schedule, invariants.histories)
        self._marks = invariants.marks
        self._charter = charter
        self._finals = stream(world.seed, "rights finals", self.number)
        self._asked = 0
        caller.name = name_of(self.number)

    def start(self) -> None:
        """Start the workload. The first client also creates the initial grants."""
        if self.number == 1:
            self._found()
        super().start()

    def finish(self) -> None:
        """Stop the workload and read this client's permissions, which is always allowed."""
        self._busy = False
        self._begin(1)
        ended = partial(self._told, None, 0)
        self._caller.read(Level.LINEARIZABLE, ACCESS, b"mine", self._patience_s, ended)
        self._caller.leave()

    def _found(self) -> None:
        names = range(1, ADMINISTRATORS + 1)
        self._change("grant", [Right(name_of(number), ADMINISTER, "") for number in names], 0)

    def _take_turn(self, number: int, rng: random.Random, patience: float) -> None:
        if self.number <= ADMINISTRATORS and rng.random() < 0.5:
            who = name_of(rng.randint(2, self._plan.clients))
            right = Right(who, rng.choice(("read", "write")), rng.choice(PATHS))
            if rng.random() < 0.1:
                right = Right(name_of(2), ADMINISTER, "")
            self._change(rng.choice(("grant", "grant", "revoke")), [right], number, patience)
            return
        key = rng.choice(KEYS)
        if rng.random() < self._plan.reads:
            needed = Right(name_of(self.number), "read", key)
            ended = partial(self._told, needed, number)
            self._begin(1)
            if rng.random() < 0.3:
                patience = min(patience, self._plan.timing.election_timeout_s)
                self._caller.watch(LOCKS, watch_query(key, 0, exact=True), patience, ended)
            else:
                level = rng.choice((Level.LINEARIZABLE, *Level))
                self._caller.read(level, LOCKS, get_query(key), patience, ended)
            self._caller.leave()
        else:
            self._put(key, number, patience)

    # --- requests ---

    def _change(
        self, verb: str, rights: list[Right], turn: int, patience: float | None = None
    ) -> None:
        """Grant or revoke permissions."""
        grants = [Grant(who, r, "" if r == ADMINISTER else LOCKS, path) for who, r, path in rights]
        ended = partial(self._changed, verb == "grant", rights, turn)
        self._begin(1)
        wait = self._patience_s if patience is None else patience
        self._caller.submit(ACCESS, [change(verb, grants)], wait, [ended])
        self._caller.leave()

    def _put(self, key: str, turn: int, patience: float) -> None:
        # Number each command so that the checkers can detect duplicate execution.
        self._asked += 1
        command = numbered(self.number << 32 | self._asked, put_command(key, b"x"))
        floor = self._histories.begins()
        needed = Right(name_of(self.number), "write", key)
        self._begin(1)
        ended = partial(self._put_ended, command, floor, needed, turn)
        self._caller.submit(LOCKS, [command], patience, [ended])
        self._caller.leave()

    # --- outcomes ---

    def _changed(self, verb: bool, rights: list[Right], turn: int, outcome: Outcome) -> None:
        if isinstance(outcome, Done):
            self._charter.changes += [(outcome.slot, verb, right) for right in rights]
        elif isinstance(outcome, Unknown):
            self._charter.doubtful += [(verb, right) for right in rights]
        needed = Right(name_of(self.number), ADMINISTER, "")
        self.completed += isinstance(outcome, Done | Failed)
        self._told(needed, turn, outcome)
        is_over = isinstance(outcome, Done | Failed) or outcome.reason.startswith(REFUSAL)
        if not turn and not is_over:  # a denial means that the second client created grants first
            self._world.after(self._think_s, self._found)

    def _put_ended(
        self, command: bytes, floor: int, needed: Right, turn: int, outcome: Outcome
    ) -> None:
        if isinstance(outcome, Failed):
            self.completed += 1  # denied, so it never reached the state machine
        else:
            self._report_outcome(command, floor, outcome)
        self._told(needed, turn, outcome)

    def _told(self, needed: Right | None, turn: int, outcome: Outcome) -> None:
        """Record whether an operation was allowed or denied, and continue the workload."""
        self._end(outcome)
        refused = isinstance(outcome, Failed) and outcome.reason.startswith(REFUSAL)
        if needed is not None and (refused or isinstance(outcome, Done)):
            assert isinstance(outcome, Done | Failed)
            self._charter.deeds.append(Deed(outcome.slot, needed, not refused))
            if refused:
                self._marks.hit("right was missing")
        if turn:
            self._go_on(turn)
        elif needed is None and not isinstance(outcome, Done):
            self._world.after(self._think_s, self.finish)


def name_of(number: int) -> str:
    """Return a client's authenticated name."""
    return f"client-{number}"
