"""The end of a client's watches when the cluster behind its edge is restored.

The edge keeps its own ID, so the client follows no successor. The edge refuses the watches of its
open connections. A client that was disconnected at that moment sees the change in its handshake.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import trio

from paxos.client.reachability import REPLACED_MESSAGE
from paxos.error_texts import UpstreamReplaced
from paxos.errors import ClusterReplaced


def describe_new_upstream(cluster: str) -> str:
    """Return why a forwarded watch ends. Clients read the cluster's ID from this text."""
    return f"{REPLACED_MESSAGE}: the edge now follows {cluster}, which may lack earlier writes"


class ForwardedWatches:
    """The watches that an edge may forward for one client. Each restore is reported once."""

    def __init__(self) -> None:
        self._upstream = ""
        self._is_unreported = False  # no watch was waiting at the change, so the next one raises
        self._waiting: set[trio.CancelScope] = set()

    def set_upstream(self, cluster: str, *, is_reported: bool = False) -> None:
        """Take the ID that a handshake has named. A replica names none."""
        if cluster and self._upstream not in ("", cluster) and not is_reported:
            self._is_unreported = True
            for scope in self._waiting:
                scope.cancel()
        self._upstream = cluster or self._upstream

    @contextmanager
    def end_at_restore(self) -> Iterator[None]:
        """Run one watch, and raise ``ClusterReplaced`` if the edge's cluster changes."""
        if not self._is_unreported:
            with trio.CancelScope() as scope:
                self._waiting.add(scope)
                try:
                    yield
                except UpstreamReplaced as error:
                    self.set_upstream(error.detail, is_reported=True)
                    raise
                finally:
                    self._waiting.remove(scope)
                return
        self._is_unreported = False
        raise ClusterReplaced(describe_new_upstream(self._upstream))
