"""Simulated clients that have names and rights: some grant and revoke, all do what they may or not.

The first two administer, so that rights change while others write and read below and beside the
paths that they were given. Whether anybody did what was not allowed in that slot, or was refused
what was, is judged at the end. They know nothing of replicas or connections.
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
"""Rights are given below these."""

KEYS = ("site-1/fps", "site-1/cam/fps", "site-1/camera", "site-10/fps", "site-2")

REFUSAL = "not allowed: "
"""How it begins what somebody is told who has no right to it."""


class RightsClient(Pacer):
    """One client with a name. What it does not explain, ``Pacer`` does.

    Args:
        charter: What all clients of the run did and were told, to be judged.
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
        """Begin to work; the first client sees to it that there are rights at all."""
        if self.number == 1:
            self._found()
        super().start()

    def finish(self) -> None:
        """Begin no more, but ask for one's rights, which anybody may."""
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

    # --- what is asked ---

    def _change(
        self, verb: str, rights: list[Right], turn: int, patience: float | None = None
    ) -> None:
        """Grant or revoke."""
        grants = [Grant(who, r, "" if r == ADMINISTER else LOCKS, path) for who, r, path in rights]
        ended = partial(self._changed, verb == "grant", rights, turn)
        self._begin(1)
        wait = self._patience_s if patience is None else patience
        self._caller.submit(ACCESS, [change(verb, grants)], wait, [ended])
        self._caller.leave()

    def _put(self, key: str, turn: int, patience: float) -> None:
        # Equal commands are told apart by their numbers, so that one that runs twice shows.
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
        if not turn and not is_over:  # else there are rights: the second client may have begun
            self._world.after(self._think_s, self._found)

    def _put_ended(
        self, command: bytes, floor: int, needed: Right, turn: int, outcome: Outcome
    ) -> None:
        if isinstance(outcome, Failed):
            self.completed += 1  # it was judged, and never ran
        else:
            self._command_judged(command, floor, outcome)
        self._told(needed, turn, outcome)

    def _told(self, needed: Right | None, turn: int, outcome: Outcome) -> None:
        """Note a deed: what was done, or refused for want of a right."""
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
    """Return what a client is called."""
    return f"client-{number}"
