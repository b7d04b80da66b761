"""The check that a cluster's feature level includes every request that a client may send.

A node serves nothing until its cluster has reached ``FEATURE_MIN``, and redirects clients
meanwhile. But a peer at 1.0.0 or 1.1.0 also serves lower levels, where a request may be unknown or
follow other rules. Its ``Welcome`` does not have the cluster's level, so the client reads that
from its status before it sends a request.
"""

from __future__ import annotations

import json

from paxos.core.config import FEATURE_MIN
from paxos.core.messages import StatusRequest
from paxos.net.handshake import HandshakeInvalid, Welcome

LEVEL_REQUEST = StatusRequest(1)


class LevelCheck:
    """What one client knows about the level of its cluster.

    Attributes:
        is_enabled: False for the administrative commands that must work before an upgrade. They
            send only requests that mean the same at every level.
    """

    def __init__(self) -> None:
        self.is_enabled = True
        self._passed_cluster = ""  # a level never falls, so one check of a cluster is enough

    def is_due(self, welcome: Welcome) -> bool:
        """Return whether ``LEVEL_REQUEST`` must be the first request to this node."""
        may_serve_below = welcome.feature == FEATURE_MIN
        return self.is_enabled and may_serve_below and welcome.cluster != self._passed_cluster

    def verify(self, welcome: Welcome, document: bytes) -> None:
        """Check the answer to ``LEVEL_REQUEST``.

        Raises:
            HandshakeInvalid: The level is too low, or the status is malformed.
        """
        try:
            status = json.loads(document)
            level, is_edge = int(status["configuration"]["feature"]), status["is_edge"]
        except (ValueError, LookupError, TypeError, OverflowError, RecursionError) as error:
            raise HandshakeInvalid(f"malformed: the node's status: {error!r}") from error
        # An edge reports the level of its own log, which says nothing about its cluster.
        if level < FEATURE_MIN and not is_edge:
            raise HandshakeInvalid(
                f"the cluster is still at feature level {level}, and this program needs level"
                f" {FEATURE_MIN}: run `paxos upgrade`, or upgrade the nodes"
            )
        self._passed_cluster = welcome.cluster
