"""How far the log of each other member was known to reach, so that an older copy is found out.

A data directory that is put back from a copy, or on a disk that lost what it had synced, has
forgotten votes. It cannot tell; its peers can, because heartbeats name how far their sender's log
reaches. What is kept here is told to each peer by the handshake, before anything else, and the peer
judges itself. It guards invariant 2 (a promise is never forgotten) beyond what one disk can.

Every start of a node adds a batch to its log. A peer records the first position that it hears on a
new connection with a write of its own, so even an idle peer detects any copy taken before that
start. Later positions are only added to other writes, because each write moves this node's own
position: idle nodes would otherwise record each other's writes for ever. All positions are written
again after the log is compacted. This is about other nodes' disks, not about the replicated state:
no snapshot has it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from paxos.core.ids import Voter
from paxos.core.messages import NO_LOG_END, LogEnd
from paxos.core.records import PeerLogRecord


class PeerLogs:
    """The furthest end that each peer's log was known to have.

    Args:
        known: What this node's own log says of them.

    Attributes:
        unwritten: Whether something is to be written with the next records.
        urgent: Whether it needs a write of its own: a peer may have restarted.
    """

    def __init__(self, known: Mapping[Voter, LogEnd]) -> None:
        self._known = dict(known)
        self._due: dict[Voter, None] = {}
        self._connected: set[Voter] = set()  # peers not heard to advance since they connected
        self.unwritten = False
        self.urgent = False

    def connected(self, peer: Voter) -> None:
        """Note a new connection, which may come from a new start of the peer."""
        self._connected.add(peer)

    def of(self, peer: Voter) -> LogEnd:
        """Return how far a peer's log reached, or NO_LOG_END if nobody said."""
        return self._known.get(peer, NO_LOG_END)

    def heard(self, peer: Voter, end: LogEnd) -> None:
        """A peer's log reaches ``end``. What came late, and says less, changes nothing."""
        if end.batch > self.of(peer).batch:
            self._known[peer] = end
            self._due[peer] = None
            self.unwritten = True
            if peer in self._connected:
                self._connected.remove(peer)
                self.urgent = True

    def repeat(self, members: Iterable[Voter]) -> None:
        """What was written may leave the log: write it again, of whoever is a member still."""
        still = set(members)
        self._known = {peer: end for peer, end in self._known.items() if peer in still}
        self._due = dict.fromkeys(self._known)
        self.unwritten = bool(self._due)

    def take(self) -> tuple[PeerLogRecord, ...]:
        """Return the records that are due: they are being written now."""
        records = tuple(PeerLogRecord(peer, self._known[peer]) for peer in self._due)
        self._due.clear()
        self.unwritten = self.urgent = False
        return records
