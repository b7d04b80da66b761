"""A running cluster as operators' tasks see it: every request of theirs in one place.

Owns where requests go: to all members of the latest configuration, not only to those that the
operator's file or URLs name. How a leader is found is ``paxos.client.admin.requests``'s.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from paxos import connect
from paxos.client.admin import requests as admin
from paxos.client.admin.discovery import Survey, Told, ask_members, node_status, survey
from paxos.client.admin.explain import Explanation, explanation_of
from paxos.client.admin.requests import AdminDone
from paxos.core.config import Configuration
from paxos.core.ids import NodeId, RequestName, Slot
from paxos.core.messages import Reconfigure, SnapshotName, TransferLeader
from paxos.errors import NoReplicaReachable
from transports import transport_for

STATUS_TIMEOUT_S = 2.0
"""A replica that is well answers sooner; one that hangs must not hold up what the rest say."""

BARRIER_TIMEOUT_S = 10.0
"""A cluster that is well has a leader long before."""


class LiveCluster:
    """A running cluster.

    Args:
        endpoints: URLs of some of its nodes.
        cluster: Its id; empty for the one that answers.
        timeout_s: How long a request may take.
        transport_for: Finds the transport for a URL.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        cluster: str,
        timeout_s: float,
        transport_for: connect.TransportFor = transport_for,
    ) -> None:
        self._endpoints = tuple(endpoints)
        self._cluster = cluster
        self._timeout_s = timeout_s
        self._transport_for = connect.transports_for(self._endpoints, transport_for)

    async def survey(self) -> Survey:
        """Ask all members about themselves.

        Raises:
            NoReplicaReachable: Nobody answered.
        """
        found = await survey(self._ask, self._endpoints)
        named = [member.url for member in found.governing.configuration.members if member.url]
        # Those that answered first: a request that goes to a dead node only loses time.
        known = dict.fromkeys((*found.documents, *named, *self._endpoints))
        self._endpoints = tuple(known)
        self._cluster = next(iter(found.documents.values()))["cluster_id"]
        return found

    async def ask_members(self) -> dict[str, Told]:
        """Ask all members about themselves, also if none answers; by URL, first those given."""
        return await ask_members(self._ask, self._endpoints)

    async def explain(self, request: RequestName) -> Explanation:
        """Ask all members why a command waits, or what became of it.

        Raises:
            NoReplicaReachable: Nobody answered.
        """
        ask = partial(
            node_status,
            transport_for=self._transport_for,
            cluster=self._cluster,
            timeout_s=min(self._timeout_s, STATUS_TIMEOUT_S),
            request=request,
        )
        told = await ask_members(ask, self._endpoints)
        if all(isinstance(each, str) for each in told.values()):
            raise NoReplicaReachable("; ".join(map(str, told.values())))
        return explanation_of(str(request), told)

    async def status(self, url: str) -> Mapping[str, Any] | str:
        """Ask one node about itself; a text says why there is no answer."""
        try:
            return await self._ask(url)
        except NoReplicaReachable as error:
            return error.reason

    async def _ask(self, url: str) -> Mapping[str, Any]:
        timeout = min(self._timeout_s, STATUS_TIMEOUT_S)
        return await connect.node_status(
            url, cluster=self._cluster, timeout=timeout, transport_for=self._transport_for
        )

    async def reconfigure(self, configuration: Configuration) -> AdminDone:
        """Have a configuration decided and settled; also if it is the latest one already.

        Raises:
            AdminRefused: The leader's reason, and what to do.
            NoReplicaReachable: It was never asked for.
            OutcomeUnknown: Asked for, and no answer. To ask again does no harm.
        """
        return await self._ask_leader(Reconfigure(1, configuration))

    async def transfer_leader(self, to: NodeId = 0) -> AdminDone:
        """Have the leader hand over.

        Raises:
            AdminRefused, NoReplicaReachable, OutcomeUnknown: As ``reconfigure``.
        """
        return await self._ask_leader(TransferLeader(1, to))

    async def _ask_leader(self, request: Reconfigure | TransferLeader) -> AdminDone:
        return await admin.ask_leader(
            self._endpoints,
            self._transport_for,
            request,
            cluster=self._cluster,
            timeout=self._timeout_s,
        )

    async def barrier(self) -> Slot:
        """Return a slot that everything acknowledged before is at or below.

        Raises:
            RequestRefused: No leader with a quorum answered in time.
        """
        timeout = min(self._timeout_s, BARRIER_TIMEOUT_S)
        async with connect.open_client(
            self._endpoints,
            cluster=self._cluster,
            timeout=timeout,
            transport_for=self._transport_for,
        ) as client:
            return await client.barrier()

    async def take_snapshot(self, url: str) -> SnapshotName:
        """Have one node take a snapshot and compact its log by it.

        Raises:
            AdminRefused, NoReplicaReachable, OutcomeUnknown: As ``reconfigure``.
        """
        return await admin.take_snapshot(
            url, self._transport_for, cluster=self._cluster, timeout=self._timeout_s
        )

    async def fetch_snapshot(
        self, url: str, name: SnapshotName, write: Callable[[bytes], None]
    ) -> None:
        """Fetch the bytes of a node's snapshot, checked.

        Raises:
            LookupError: The node does not have it (any more).
            NoReplicaReachable: The node fell silent.
        """
        await admin.fetch_snapshot(
            url, name, write, self._transport_for, cluster=self._cluster, timeout=self._timeout_s
        )
