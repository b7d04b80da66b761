"""Identification of the first command whose result differs between two nodes.

After ``detector`` has found the first differing slot, the two nodes exchange a digest of each
result in that slot. Each node compares the digests, and sends the position of the first difference
with its own result. This is only diagnostic. A diverged node delays stopping briefly for the
exchange, so that the remaining nodes can report the cause.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from hashlib import blake2b
from typing import NamedTuple

from paxos.core.executor import Submissions
from paxos.core.ids import RequestName, SessionId, Slot, Voter
from paxos.core.messages import GaveResults, Malformed, OpenSession, Proved, Submit, VersionEntry

DIGEST_BYTES = 8

RESULT_BYTES_MAX = 1024
"""A result is truncated to this size before it is sent."""

RESULTS_MAX = 16 * 1024
"""The maximum number of results compared in one slot."""

RESULT_REPEATS = 3
"""How many times the differing result is sent to a peer.

It is repeated because a message can be lost, or can still be queued when the node stops.
"""

EXCHANGE_MESSAGES_MAX = 20
"""The maximum number of messages sent to one peer in a comparison.

A diverged node also delays stopping by at most this many heartbeats.
"""


class Difference(NamedTuple):
    """The first command whose result differs between this node and a peer.

    Attributes:
        slot: The slot of the command.
        request: The request name, or None if the command can no longer be identified.
        command: The command, or empty if it can no longer be identified.
        here: This node's result, possibly truncated.
        there: The peer's result, possibly truncated.
    """

    slot: Slot
    request: RequestName | None
    command: bytes
    here: bytes
    there: bytes


@dataclass(slots=True)
class _Exchange:
    """The state of the comparison with one peer.

    The slot's submissions and results are copied at the start, because the log and the buffer of
    recent results may discard them during the exchange.
    """

    slot: Slot
    results: list[bytes]
    submissions: list[Submit | OpenSession | Malformed | Proved | VersionEntry]
    position: int = 0  # of the first differing result, once known
    said: int = 0  # messages sent
    told: int = 0  # messages sent with this node's result
    is_over: bool = False  # the peer has sent its result, or no longer has it
    found: Difference | None = None

    @property
    def goes_on(self) -> bool:
        has_told = self.told >= RESULT_REPEATS if self.position else self.said > 0
        return not (self.is_over and has_told) and self.said < EXCHANGE_MESSAGES_MAX


class Differences:
    """The result comparisons with all diverging peers.

    Args:
        results_at: Returns a slot's results in the format of ``result_pieces``, or an empty list if
            they are no longer kept.
        submissions_at: Returns the submissions in a slot, or none if they are no longer kept.
    """

    def __init__(
        self,
        results_at: Callable[[Slot], list[bytes]],
        submissions_at: Callable[[Slot], Submissions],
    ) -> None:
        self._results_at = results_at
        self._submissions_at = submissions_at
        self._exchanges: dict[Voter, _Exchange] = {}
        self._waited = 0  # the number of heartbeats for which stopping was delayed

    @property
    def found(self) -> dict[Voter, Difference]:
        """The first command with a different result, by peer."""
        exchanges = self._exchanges.items()
        return {voter: each.found for voter, each in exchanges if each.found is not None}

    def wait(self) -> bool:
        """Whether a diverged node should delay stopping until the next heartbeat.

        It should while an exchange is unfinished, up to a limit. Each call counts as one heartbeat.
        """
        self._waited += 1
        return self._waited <= EXCHANGE_MESSAGES_MAX and any(
            each.goes_on for each in self._exchanges.values()
        )

    def tell(self, voter: Voter, slot: Slot) -> GaveResults | None:
        """Return the next message for a peer whose results first differ in ``slot``, if any."""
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
        """Compare a peer's results with this node's."""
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
        """Forget a disconnected peer."""
        self._exchanges.pop(voter, None)

    def _with(self, voter: Voter, slot: Slot) -> _Exchange:
        exchange = self._exchanges.get(voter)
        if exchange is None or exchange.slot != slot:
            exchange = self._exchanges[voter] = _Exchange(
                slot, self._results_at(slot), list(self._submissions_at(slot))
            )
        return exchange


def _command(exchange: _Exchange) -> tuple[RequestName | None, bytes]:
    """Return the request name and the command whose result differs.

    The command can be identified only if every command that its session has in the slot has a
    result. Otherwise this returns ``(None, b"")``.
    """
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
    """Yield the commands that the client named ``by`` sent in a session, in order."""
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
    """Return the position of the first differing digest, or 0 if all common ones match."""
    for start in range(0, min(len(mine), len(theirs)), DIGEST_BYTES):
        if mine[start : start + DIGEST_BYTES] != theirs[start : start + DIGEST_BYTES]:
            return start // DIGEST_BYTES
    return 0
