"""The last known log position of each peer, used to detect a rolled-back data directory.

A node loses votes if its data directory is restored from a copy, or if its disk loses fsynced
writes. The node cannot detect this alone, but its peers can, because heartbeats carry the sender's
log position. In the handshake, before any other message, each side sends the position that it has
recorded for the other. The receiver checks its own log against that position. Promises are thus
protected even when a node's own disk loses them.

Every start of a node adds a batch to its log. Its peers record the first position that they receive
on a new connection with a dedicated write. Even an idle peer therefore detects any copy of the
directory that was taken before that start. Later positions are only added to writes that happen
anyway. Dedicated writes would never stop, because each write advances the writer's own position,
which its peers would then have to record.

The positions are not replicated state and are not in snapshots, so they are all rewritten after log
compaction.

Counting restarts would be simpler, but an old copy would reach the same count once restarted.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from paxos.core.consensus.records import PeerLogRecord
from paxos.core.ids import Voter
from paxos.core.messages import NO_LOG_END, LogEnd


class PeerLogTracker:
    """The highest log position that each peer has reported.

    Args:
        positions: The positions recovered from this node's log.

    Attributes:
        has_pending_records: Whether some positions should be added to the next write.
        is_urgent: Whether they need a dedicated write, because a peer may have restarted.
    """

    def __init__(self, positions: Mapping[Voter, LogEnd]) -> None:
        self._positions = dict(positions)
        self._dirty_peers: dict[Voter, None] = {}
        # Peers that have not advanced since they connected.
        self._newly_connected_peers: set[Voter] = set()
        self.has_pending_records = False
        self.is_urgent = False

    def on_connected(self, peer: Voter) -> None:
        """Record a new connection, which may mean that the peer has restarted."""
        self._newly_connected_peers.add(peer)

    def position(self, peer: Voter) -> LogEnd:
        """Return a peer's last known log position, or NO_LOG_END."""
        return self._positions.get(peer, NO_LOG_END)

    def update(self, peer: Voter, end: LogEnd) -> None:
        """Record a peer's log position, unless a later one is already known."""
        if end.batch > self.position(peer).batch:
            self._positions[peer] = end
            self._dirty_peers[peer] = None
            self.has_pending_records = True
            if peer in self._newly_connected_peers:
                self._newly_connected_peers.remove(peer)
                self.is_urgent = True

    def schedule_rewrite(self, members: Iterable[Voter]) -> None:
        """Schedule a rewrite of the current members' positions, and drop all others."""
        current = set(members)
        self._positions = {peer: end for peer, end in self._positions.items() if peer in current}
        self._dirty_peers = dict.fromkeys(self._positions)
        self.has_pending_records = bool(self._dirty_peers)

    def take(self) -> tuple[PeerLogRecord, ...]:
        """Return the pending records, which the caller must write."""
        records = tuple(PeerLogRecord(peer, self._positions[peer]) for peer in self._dirty_peers)
        self._dirty_peers.clear()
        self.has_pending_records = self.is_urgent = False
        return records
