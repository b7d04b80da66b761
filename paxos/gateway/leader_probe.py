"""A periodic check that the cluster has a leader, for health checks and ``hasleader`` metadata."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import NoReturn

import trio

from paxos.client.client import Client
from paxos.errors import RequestRefused
from paxos.gateway.errors import NO_LEADER
from paxos.gateway.wire.rpc import Code, RpcError
from paxos.logging.setup import logger

INTERVAL_S = 0.5
"""The pause between two probes."""

TIMEOUT_S = 3.0
"""How long a probe waits. It spans several elections, so that a failover ends no stream."""


class LeaderProbe:
    """Tracks whether a leader with a quorum responds. An edge counts as one, even offline.

    Attributes:
        has_leader: The result of the last probe. It is True until a probe fails.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self._streams: set[trio.CancelScope] = set()
        self._log = logger()
        self.has_leader = True

    async def run(self) -> NoReturn:
        """Probe until cancelled."""
        while True:
            await self.probe()
            await trio.sleep(INTERVAL_S)

    async def probe(self) -> bool:
        """Perform a read barrier, and return whether it succeeded."""
        try:
            await self._client.read_barrier(timeout=TIMEOUT_S)
        except RequestRefused as error:
            if self.has_leader:
                self._log.warning("the cluster is unavailable", why=error.reason)
            self.has_leader = False
            for stream in self._streams:
                stream.cancel()
        else:
            if not self.has_leader:
                self._log.info("the cluster is available again")
            self.has_leader = True
        return self.has_leader

    def require(self) -> None:
        """Raise etcd's "no leader" error if the last probe failed."""
        if not self.has_leader:
            raise RpcError(Code.UNAVAILABLE, NO_LEADER)

    @contextmanager
    def required(self) -> Iterator[None]:
        """Cancel the body, and raise etcd's "no leader" error, when a probe fails.

        That error tells the client that nothing was applied, so the body must not write keys.
        """
        self.require()
        with trio.CancelScope() as stream:
            self._streams.add(stream)
            try:
                yield
            finally:
                self._streams.remove(stream)
        if stream.cancelled_caught:
            raise RpcError(Code.UNAVAILABLE, NO_LEADER)
