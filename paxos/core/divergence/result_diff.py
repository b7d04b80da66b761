"""Differences: which command gave two nodes different results, and what it gave on each.

``divergence`` finds the first slot whose results differ. Then each of the two nodes tells the other
digests of all results there. Whoever has compared them tells which is the first to differ, and what
it was here, and with that both know. It decides nothing; a node that must stop because its state is
another one waits a moment for it, so that operators learn what happened from all that are left.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from hashlib import blake2b
from typing import NamedTuple

from paxos.core.executor import Submissions
from paxos.core.ids import RequestName, SessionId, Slot, Voter
from paxos.core.messages import GaveResults, Malformed, OpenSession, Proved, Submit

DIGEST_BYTES = 8

RESULT_BYTES_MAX = 1024
"""So much of a result is told."""

RESULTS_MAX = 16 * 1024
"""So many results of one slot are compared."""

TOLD_ENOUGH = 3
"""So often the same is said: a message may be lost, and the first must have left by the last."""

PATIENCE = 20
"""So many messages are sent to a node, and for so many heartbeats is one waited for."""


class Difference(NamedTuple):
    """The first command to give different results on this node and another.

    Attributes:
        slot: Where it stands.
        request: Its name; None if it is not known any more which command it was.
        command: What the state machine got, likewise.
        here: The result of this node, or its beginning.
        there: That of the other one.
    """

    slot: Slot
    request: RequestName | None
    command: bytes
    here: bytes
    there: bytes


@dataclass(slots=True)
class _Exchange:
    """What was said between this node and another.

    What stands in the slot, and what it gave here, is kept from the first word on: the log and the
    latest results go on meanwhile.
    """

    slot: Slot
    results: list[bytes]
    submissions: list[Submit | OpenSession | Malformed | Proved]
    position: int = 0  # of the first result that differs, once it is known
    said: int = 0  # messages
    told: int = 0  # of them with this node's result
    is_over: bool = False  # the other one has told its result, or does not know it any more
    found: Difference | None = None

    @property
    def goes_on(self) -> bool:
        has_told = self.told >= TOLD_ENOUGH if self.position else self.said > 0
        return not (self.is_over and has_told) and self.said < PATIENCE


class Differences:
    """What is known of the results of others that are not this node's.

    Args:
        results_at: Returns the pieces that a slot's results are made of, none if forgotten.
        submissions_at: Returns what stands in a slot, nothing if forgotten.
    """

    def __init__(
        self,
        results_at: Callable[[Slot], list[bytes]],
        submissions_at: Callable[[Slot], Submissions],
    ) -> None:
        self._results_at = results_at
        self._submissions_at = submissions_at
        self._exchanges: dict[Voter, _Exchange] = {}
        self._waited = 0  # heartbeats

    @property
    def found(self) -> dict[Voter, Difference]:
        """By node, the first command whose result is not this node's."""
        exchanges = self._exchanges.items()
        return {voter: each.found for voter, each in exchanges if each.found is not None}

    def wait(self) -> bool:
        """Whether a node that must stop is to wait for the next heartbeat.

        That is while more will be known in a moment, here or at another node.
        """
        self._waited += 1
        return self._waited <= PATIENCE and any(each.goes_on for each in self._exchanges.values())

    def tell(self, voter: Voter, slot: Slot) -> GaveResults | None:
        """Return what to say to a node whose results first differ in ``slot``, if anything."""
        exchange = self._with(voter, slot)
        if not exchange.goes_on:
            return None
        exchange.said += 1
        if not exchange.position:
            return GaveResults(slot, _digests(exchange.results), 0, b"")
        exchange.told += 1
        result = exchange.results[exchange.position][:RESULT_BYTES_MAX]
        return GaveResults(slot, b"", exchange.position, result)

    def heard(self, voter: Voter, m: GaveResults) -> None:
        """Compare what a node has told of its results."""
        exchange = self._with(voter, m.slot)
        mine = exchange.results
        if 0 < m.position < len(mine):
            exchange.position = m.position
            here = mine[m.position][:RESULT_BYTES_MAX]
            exchange.found = Difference(m.slot, *_command(exchange), here, m.result)
        elif not exchange.position:
            exchange.position = _first_difference(_digests(mine), m.digests)
        if exchange.found or not (m.digests and mine):
            exchange.is_over = True

    def forget(self, voter: Voter) -> None:
        """A node is gone."""
        self._exchanges.pop(voter, None)

    def _with(self, voter: Voter, slot: Slot) -> _Exchange:
        exchange = self._exchanges.get(voter)
        if exchange is None or exchange.slot != slot:
            exchange = self._exchanges[voter] = _Exchange(
                slot, self._results_at(slot), list(self._submissions_at(slot))
            )
        return exchange


def _command(exchange: _Exchange) -> tuple[RequestName | None, bytes]:
    """Return which command gave the result, if every command of its session gave one."""
    at, position = 1, exchange.position
    while at < position:
        session, count, *name = exchange.results[at].split(b" ", 2)
        if position <= at + int(count):
            by = name[0].decode() if name else ""
            commands = list(_commands(exchange.submissions, int(session), by))
            return commands[position - at - 1] if len(commands) == int(count) else (None, b"")
        at += int(count) + 1
    return None, b""


def _commands(
    submissions: Submissions, session: SessionId, by: str
) -> Iterator[tuple[RequestName, bytes]]:
    """Yield the commands of a session that somebody sent, in order."""
    name = ""
    for each in submissions:
        if isinstance(each, Proved):
            name = each.name
            continue
        if isinstance(each, Submit) and (each.session, name) == (session, by):
            for number, command in enumerate(each.commands, each.first):
                yield RequestName(session, number), command
        name = ""


def _digests(results: list[bytes]) -> bytes:
    some = results[:RESULTS_MAX]
    return b"".join([blake2b(each, digest_size=DIGEST_BYTES).digest() for each in some])


def _first_difference(mine: bytes, theirs: bytes) -> int:
    """Return the position of the first digest that differs; 0 if none that both have does."""
    for start in range(0, min(len(mine), len(theirs)), DIGEST_BYTES):
        if mine[start : start + DIGEST_BYTES] != theirs[start : start + DIGEST_BYTES]:
            return start // DIGEST_BYTES
    return 0
