"""A periodic check that the cluster has a leader, for health checks and ``hasleader`` metadata."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import NoReturn

import trio

from paxos.client.client import Client
from paxos.errors import ClusterReplaced, ConnectionDenied, RequestFailed, RequestRefused
from paxos.gateway.errors import NO_LEADER
from paxos.gateway.wire.rpc import RpcError, StatusCode
from paxos.logging.setup import logger

PROBE_INTERVAL_S = 0.5
"""The pause between two probes."""

PROBE_TIMEOUT_S = 3.0
"""How long a probe waits. It spans several elections, so that a failover ends no stream."""

RECHECK_TIMEOUT_S = 0.5
"""How long a call waits for a probe of its own while the cluster is considered unavailable."""


class LeaderProbe:
    """Tracks whether a leader with a quorum responds. An edge counts as one, even offline."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._stream_cancel_scopes: set[trio.CancelScope] = set()
        self._log = logger()
        self._is_available = True
        self._is_denied = False
        self._success_count = 0

    async def run(self) -> NoReturn:
        """Probe until cancelled."""
        while True:
            await self._probe(PROBE_TIMEOUT_S)
            await trio.sleep(PROBE_INTERVAL_S)

    async def probe(self) -> bool:
        """Perform a read barrier, and return whether there is a leader."""
        return await self._probe(PROBE_TIMEOUT_S if self._is_available else RECHECK_TIMEOUT_S)

    async def _probe(self, timeout_s: float) -> bool:
        success_count = self._success_count
        try:
            await self._client.read_barrier(timeout=timeout_s)
        except RequestRefused as error:
            # No other probe succeeded.
            if self._is_available and self._success_count == success_count:
                self._log.warning(
                    "the cluster is unavailable", code="cluster_unavailable", why=error.reason
                )
                self._is_available = False
                for stream in self._stream_cancel_scopes:
                    stream.cancel()
            # A denial usually follows an outage, whose log line does not say that it is permanent.
            is_denied = isinstance(error, ConnectionDenied) and not isinstance(
                error, ClusterReplaced
            )
            if is_denied and not self._is_denied:
                self._is_denied = True
                self._log.error(
                    "the gateway cannot use the cluster",
                    code="cluster_unusable",
                    why=error.reason,
                    advice="if the cluster was restored or the edge was replaced, restart the "
                    "gateway with the current cluster file or URLs; else check its certificate",
                )
        else:
            if not self._is_available:
                self._log.info("the cluster is available again", code="cluster_available")
            self._is_available, self._is_denied = True, False
            self._success_count += 1
        return self._is_available

    async def is_replica_reachable(self) -> bool:
        """Return whether a replica serves local reads, which need no leader."""
        try:
            await self._client.read("", b"", level="local", timeout=PROBE_TIMEOUT_S)
        except RequestRefused:
            return False
        except RequestFailed:
            pass  # "no such machine" is a response, and needs no permission
        return True

    async def has_leader(self) -> bool:
        """Return whether there is a leader. A failure is rechecked, since it may be outdated."""
        return self._is_available or await self.probe()

    @contextmanager
    def require_leader(self) -> Iterator[None]:
        """Cancel the body, and raise etcd's "no leader" error, when the leader is lost.

        That error tells the client that nothing was applied, so the body must not write keys.
        """
        with trio.CancelScope() as stream:
            self._stream_cancel_scopes.add(stream)
            try:
                yield
            finally:
                self._stream_cancel_scopes.remove(stream)
        if stream.cancelled_caught:
            raise RpcError(StatusCode.UNAVAILABLE, NO_LEADER)
