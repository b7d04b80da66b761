"""Identification of the first command whose result differs between two nodes.

After ``detector`` has found the first differing slot, the two nodes exchange a digest of each
result in that slot. Each node compares the digests, and sends the position of the first difference
with its own result. This is only diagnostic. A diverged node delays stopping briefly for the
exchange, so that the remaining nodes can report the cause.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from hashlib import blake2b
from typing import NamedTuple

from paxos.core.ids import RequestName, SessionId, Slot, Voter
from paxos.core.messages import GaveResults, LeaderEntry, Malformed, OpenSession, Proved, Submit
from paxos.core.serving.executor import Submissions
from paxos.core.serving.results import count_machine_effects

DIGEST_BYTES = 8

RESULT_BYTES_MAX = 1024
"""A result is truncated to this size before it is sent."""

RESULTS_MAX = 16 * 1024
"""The maximum number of results compared in one slot."""

RESULT_SEND_COUNT = 3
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
class _ResultExchange:
    """The state of the comparison with one peer.

    The slot's submissions and results are copied at the start, because the log and the buffer of
    recent results may discard them during the exchange.
    """

    slot: Slot
    results: list[bytes]
    submissions: list[Submit | OpenSession | Malformed | Proved | LeaderEntry]
    position: int = 0  # of the first differing result, once known
    messages_sent: int = 0  # messages sent
    results_sent: int = 0  # messages sent with this node's result
    is_peer_done: bool = False  # the peer has sent its result, or no longer has it
    difference: Difference | None = None

    @property
    def is_active(self) -> bool:
        has_sent_enough = (
            self.results_sent >= RESULT_SEND_COUNT if self.position else self.messages_sent > 0
        )
        return (
            not (self.is_peer_done and has_sent_enough)
            and self.messages_sent < EXCHANGE_MESSAGES_MAX
        )


class ResultComparator:
    """The result comparisons with all diverging peers.

    Args:
        get_results: Returns a slot's results in the format of ``result_digest_inputs``, or an empty
            list if they are no longer kept.
        get_submissions: Returns the submissions in a slot, or none if they are no longer kept.
    """

    def __init__(
        self,
        get_results: Callable[[Slot], list[bytes]],
        get_submissions: Callable[[Slot], Submissions],
    ) -> None:
        self._get_results = get_results
        self._get_submissions = get_submissions
        self._exchanges: dict[Voter, _ResultExchange] = {}
        self._heartbeats_waited = 0  # the number of heartbeats for which stopping was delayed

    @property
    def differences_by_peer(self) -> dict[Voter, Difference]:
        """The first command with a different result, by peer."""
        exchanges = self._exchanges.items()
        return {voter: each.difference for voter, each in exchanges if each.difference is not None}

    def wait(self, diverged_peers: Collection[Voter] = ()) -> bool:
        """Whether a diverged node should delay stopping until the next heartbeat.

        It should while an exchange is unfinished, or has not begun with one of ``diverged_peers``,
        up to a limit. Each call counts as one heartbeat. The limit grows with the peers, whose
        heartbeats all count, and leaves time for the bisection that precedes an exchange.
        """
        self._heartbeats_waited += 1
        heartbeats_max = EXCHANGE_MESSAGES_MAX * (1 + len(diverged_peers))
        return self._heartbeats_waited <= heartbeats_max and (
            any(each.is_active for each in self._exchanges.values())
            or any(peer not in self._exchanges for peer in diverged_peers)
        )

    def next_message(self, voter: Voter, slot: Slot) -> GaveResults | None:
        """Return the next message for a peer whose results first differ in ``slot``, if any."""
        exchange = self._get_exchange(voter, slot)
        if not exchange.is_active:
            return None
        exchange.messages_sent += 1
        if not exchange.position:
            return GaveResults(slot, _hash_results(exchange.results), 0, b"")
        exchange.results_sent += 1
        result = exchange.results[exchange.position][:RESULT_BYTES_MAX]
        return GaveResults(slot, b"", exchange.position, result)

    def on_results(self, voter: Voter, m: GaveResults) -> None:
        """Compare a peer's results with this node's."""
        exchange = self._get_exchange(voter, m.slot)
        local = exchange.results
        if 0 < m.position < len(local):
            exchange.position = m.position
            local_result = local[m.position][:RESULT_BYTES_MAX]
            exchange.difference = Difference(
                m.slot, *_find_diverged_command(exchange), local_result, m.result
            )
        elif not exchange.position:
            exchange.position = _first_difference(_hash_results(local), m.digests)
        if exchange.difference or not (m.digests and local):
            exchange.is_peer_done = True

    def forget(self, voter: Voter) -> None:
        """Forget a disconnected peer."""
        self._exchanges.pop(voter, None)

    def _get_exchange(self, voter: Voter, slot: Slot) -> _ResultExchange:
        exchange = self._exchanges.get(voter)
        if exchange is None or exchange.slot != slot:
            exchange = self._exchanges[voter] = _ResultExchange(
                slot, self._get_results(slot), list(self._get_submissions(slot))
            )
        return exchange


def _find_diverged_command(exchange: _ResultExchange) -> tuple[RequestName | None, bytes]:
    """Return the request name and the command whose result differs.

    The command can be identified only if every command that its session has in the slot has a
    result. Otherwise this returns ``(None, b"")``.
    """
    index, position = 1 + count_machine_effects(exchange.results[1:]), exchange.position
    while index < position:
        session, count, *name = exchange.results[index].split(b" ", 2)
        if position <= index + int(count):
            sender = name[0].decode() if name else ""
            commands = list(_iter_session_commands(exchange.submissions, int(session), sender))
            return commands[position - index - 1] if len(commands) == int(count) else (None, b"")
        index += int(count) + 1
    return None, b""


def _iter_session_commands(
    submissions: Submissions, session: SessionId, sender: str
) -> Iterator[tuple[RequestName, bytes]]:
    """Yield the commands that the client named ``sender`` sent in a session, in order."""
    name = ""
    for each in submissions:
        if isinstance(each, Proved):
            name = each.name
            continue
        if isinstance(each, Submit) and (each.session, name) == (session, sender):
            for number, command in enumerate(each.commands, each.first):
                yield RequestName(session, number), command
        name = ""


def _hash_results(results: list[bytes]) -> bytes:
    prefix = results[:RESULTS_MAX]
    return b"".join([blake2b(each, digest_size=DIGEST_BYTES).digest() for each in prefix])


def _first_difference(local: bytes, remote: bytes) -> int:
    """Return the position of the first differing digest, or 0 if all common ones match."""
    for start in range(0, min(len(local), len(remote)), DIGEST_BYTES):
        if local[start : start + DIGEST_BYTES] != remote[start : start + DIGEST_BYTES]:
            return start // DIGEST_BYTES
    return 0
