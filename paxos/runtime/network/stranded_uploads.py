"""The detection of uploads that a change of leader has stranded at this node.

A node redirects a request only after its whole frame has arrived, and the client's lease renewals
wait behind that frame. A client probes for the leader before it uploads (see
``paxos.core.client.leader_probe``), but the node may stop leading after it has answered the probe.
So a former leader redirects a client whose frame is slow to arrive, without waiting for the rest.

That applies only to connections from before the node's role changed. The frame may be a stale read,
which any node serves, and a client that comes back must be able to finish it.
"""

from __future__ import annotations

from paxos.core.consensus.proposer import Proposer
from paxos.core.ids import ClientId
from paxos.runtime.network.connections import ConnectionManager


class StrandedUploads:
    """Tells which clients a former leader redirects in the middle of a frame."""

    def __init__(self, connections: ConnectionManager, proposer: Proposer) -> None:
        self._connections = connections
        self._proposer = proposer
        self._last_client: ClientId = 0  # the newest one that may have seen this node lead

    def on_role_changed(self) -> None:
        """Record that this node has campaigned or stepped down."""
        self._last_client = self._connections.last_client_id

    def includes(self, client: ClientId) -> bool:
        """Whether to redirect ``client``, of whose frame a part has arrived."""
        return (
            client <= self._last_client
            and not self._proposer.can_confirm_reads
            and self._connections.is_upload_slow(client)
        )
