"""The identity of the cluster that a client uses, and the rule for when it may change.

A client that was given a cluster ID is *pinned* to it. Any other client takes the first cluster
that responds, and leaves it only for a successor. A staging cluster, or an empty one that formed by
mistake at the same URLs, therefore never gets its requests.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable

from paxos.client.forwarded_watches import ForwardedWatches
from paxos.net.handshake import HandshakeInvalid, Welcome
from paxos.net.succession import Succession, read_succession, read_upstream

EDGE_MACHINE = "config"
"""The state machine that an edge serves from its own log, which outlives a restore."""

EMBEDDED_EDGE_URL = "memory://edge"
"""The URL of an edge's own client, which connects before a handshake can name the upstream."""


class ClusterIdentity:
    """The cluster of one client. With follower reads, both of its connections share this.

    Args:
        cluster: The ID to pin, or "".
        on_replaced: Called with the old and the new ID, after a change to a successor.

    Attributes:
        current: What the latest handshake said about the cluster.
        is_pinned: Whether the client refuses a successor too.
        forwarded_watches: Follows the cluster behind an edge.
        is_edge: Whether the client uses an edge.
        tag: The cluster's short name in bookmarks. After a change to a successor, it changes only
            once the client has forgotten its slots, because other threads compare both.
    """

    def __init__(self, cluster: str, on_replaced: Callable[[str, str], None]) -> None:
        self.current = Succession((cluster,))
        self.is_pinned = bool(cluster)
        self.forwarded_watches = ForwardedWatches()
        self.is_edge = False
        self.tag = _make_tag(cluster)
        self._on_replaced = on_replaced

    @property
    def cluster(self) -> str:
        """The cluster ID. If none was given, it is empty until the first handshake."""
        return self.current.line[-1]

    def pin(self) -> None:
        """Stay with the current cluster, or with the first one that responds."""
        self.is_pinned = True

    def allows(self, welcome: Welcome) -> bool:
        """Whether the client may use the node that sent ``welcome``."""
        if self.cluster in ("", welcome.cluster):
            return True
        return not self.is_pinned and read_succession(welcome).replaces(self.current)

    def accept(self, welcome: Welcome) -> None:
        """Take the cluster of the node that sent ``welcome``.

        Raises:
            HandshakeInvalid: The client may not use that cluster.
        """
        previous = self.cluster
        if not self.allows(welcome):
            raise HandshakeInvalid(
                f"reached a node of cluster {welcome.cluster}, not of {previous}: check the URLs,"
                " or restart this client to use that cluster"
            )
        succession = read_succession(welcome)
        # During an upgrade, some nodes of a cluster do not report its predecessors.
        if succession.created_at >= self.current.created_at:
            self.current = succession
        is_replaced = previous not in ("", welcome.cluster)
        upstream = read_upstream(welcome)
        self.forwarded_watches.set_upstream(upstream, is_reported=is_replaced)
        if is_replaced:
            self._on_replaced(previous, welcome.cluster)
        self.is_edge |= bool(upstream)
        self.tag = _make_tag(self.cluster)


def _make_tag(cluster: str) -> bytes:
    return b"%08x" % zlib.crc32(cluster.encode())
