"""What a client offers to those who run the cluster: statuses, changes of members, backups.

Each of these calls has connections of its own, to the nodes that it concerns: none waits behind the
client's commands, and none needs its session.
"""

# ruff: noqa: ASYNC109 - a timeout here ends a request with an outcome; a cancel scope could not

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import partial
from typing import Any

from paxos.client.admin import backup
from paxos.client.admin import requests as admin
from paxos.client.admin.discovery import (
    Ask,
    Told,
    ask_members,
    ask_nodes,
    decided_through,
    latest_configuration,
    node_status,
)
from paxos.client.admin.explain import Explanation, explanation_of
from paxos.client.admin.requests import AdminDone
from paxos.core import client as pure
from paxos.core.config import Configuration, Governing
from paxos.core.ids import NodeId, RequestName, Slot
from paxos.core.messages import (
    Reconfigure,
    SnapshotName,
    TransferLeader,
)
from paxos.errors import (
    NoReplicaReachable,
)
from paxos.net.urls import plain, troubles_text
from paxos.transport import Transport

ADMIN_TIMEOUT_S = 60.0
"""A change of membership waits for elections and for nodes that catch up."""


class Administers(ABC):
    """Part of the trio client."""

    endpoints: tuple[str, ...]
    _core: pure.Client
    _transport_for: Callable[[str], Transport]
    _cluster: str
    _timeout_s: float

    @property
    @abstractmethod
    def urls(self) -> tuple[str, ...]:
        """Where replicas are."""

    @abstractmethod
    async def read_barrier(self, *, timeout: float | None = None) -> Slot:
        """Return a slot that everything acknowledged so far is at or below."""

    async def status(self, *, timeout: float | None = None) -> dict[str, dict[str, Any]]:
        """Ask every endpoint about itself.

        Returns:
            By URL: the node's status with ``"reachable": True``, or ``"reachable": False`` and
            the ``"reason"``.
        """
        told = await ask_nodes(self._asking(timeout), self.endpoints)
        return {url: _status_fields(each) for url, each in told.items()}

    def _asking(self, timeout: float | None, request: RequestName | None = None) -> Ask:
        return partial(
            node_status,
            transport_for=self._transport_for,
            cluster=self._cluster,
            timeout_s=self._timeout_s if timeout is None else timeout,
            request=request,
        )

    async def explain(
        self, request: str | None = None, *, timeout: float | None = None
    ) -> Explanation:
        """Ask all replicas why a command waits, or what became of it.

        Args:
            request: Its name, as ``OutcomeUnknown.request`` has it. None: of the commands of this
                client that have no answer yet, the one that has waited longest.
            timeout: Seconds for each replica's answer; the client's own if None.

        Raises:
            ValueError: That is no name of a request.
        """
        name, obstacle = self._core.oldest
        if request is not None:
            name = RequestName.read(request)
        elif name is None:
            return Explanation(None, "waiting", None, None, (f"nothing has left: {obstacle}",))
        told = await ask_members(self._asking(timeout, name), self.urls)
        return explanation_of(str(name), told)

    async def members_status(self, *, timeout: float | None = None) -> dict[str, dict[str, Any]]:
        """As ``status``, of every member, and of other endpoints that answer.

        Who the members are the cluster says: one that does not answer has its ``"node"``.
        """
        told = await ask_members(self._asking(timeout), self.urls)
        latest = latest_configuration(told.values())
        answers = {url: _status_fields(each) for url, each in told.items()}
        if latest is None:
            return answers
        members = {plain(each.url): each.node for each in latest.configuration.members if each.url}
        return {
            url: answer if answer["reachable"] else {**answer, "node": members[plain(url)]}
            for url, answer in answers.items()
            if answer["reachable"] or plain(url) in members
        }

    async def governing(self, *, timeout: float | None = None) -> Governing:
        """Return the latest decided configuration that any node knows, and its first slot.

        Raises:
            NoReplicaReachable: No node answered.
        """
        told = await ask_members(self._asking(timeout), self.urls)
        latest = latest_configuration(told.values())
        if latest is None:
            reasons = troubles_text(
                {url: each if isinstance(each, str) else "told none" for url, each in told.items()}
            )
            raise NoReplicaReachable(f"no node told its configuration ({reasons})")
        return latest

    async def reconfigure(
        self, configuration: Configuration, *, timeout: float = ADMIN_TIMEOUT_S
    ) -> AdminDone:
        """Make ``configuration`` the next one, and wait until it is settled.

        Once this returns, whoever is not in it may be stopped and wiped. Asking again for the same
        configuration is safe, and waits likewise.

        Args:
            configuration: Its version is one above that of the latest one.
            timeout: Seconds until the outcome is called unknown.

        Raises:
            AdminRefused: It was refused; the text says why and what to do.
            NoReplicaReachable: No node could be asked.
            OutcomeUnknown: It may or may not be decided. Ask again.
        """
        return await self._ask_leader(Reconfigure(1, configuration), timeout)

    async def transfer_leader(
        self, to: NodeId = 0, *, timeout: float = ADMIN_TIMEOUT_S
    ) -> AdminDone:
        """Have the leader hand over to node ``to``, or to whom it finds best.

        Raises:
            AdminRefused, NoReplicaReachable, OutcomeUnknown: As ``reconfigure``.
        """
        return await self._ask_leader(TransferLeader(1, to), timeout)

    async def _ask_leader(self, request: Reconfigure | TransferLeader, timeout: float) -> AdminDone:
        return await admin.ask_leader(
            self.urls, self._transport_for, request, cluster=self._cluster, timeout=timeout
        )

    async def take_snapshot(
        self, url: str | None = None, *, timeout: float = ADMIN_TIMEOUT_S
    ) -> SnapshotName:
        """Have a node take a snapshot now, and compact its log by it.

        Args:
            url: Which node; the first endpoint if None.
            timeout: Seconds until it is given up.

        Returns:
            The snapshot's name, once it is durable.

        Raises:
            AdminRefused: The node cannot; the text says why.
            NoReplicaReachable: It did not answer in time.
        """
        return await admin.take_snapshot(
            url or self.endpoints[0], self._transport_for, cluster=self._cluster, timeout=timeout
        )

    async def backup(
        self,
        sink: Callable[[bytes], object],
        url: str | None = None,
        *,
        timeout: float = ADMIN_TIMEOUT_S,
    ) -> SnapshotName:
        """Take a snapshot and give all its bytes to ``sink``, in order; they are checked.

        It holds all that was acknowledged, to anybody, before this was called. Who names a node may
        do so without a quorum too: then it holds all that any reachable member knew decided.

        Args:
            sink: Called in a thread, it may block. Until this returns, what it got is incomplete.
            url: Which node; the first endpoint if None.
            timeout: Seconds for a snapshot, and without any further slot or piece of it.

        Raises:
            AdminRefused: The node cannot; the text says why.
            LookupError: The snapshot was gone before all of it was read. Begin anew.
            NoReplicaReachable: Nothing came for too long.
            RequestRefused: No leader could say what was acknowledged, and no node is named.
        """
        source = url or self.endpoints[0]
        told = await ask_members(self._asking(None), self.urls)
        wanted = await backup.acknowledged_through(
            decided_through(told.values()), self.read_barrier, is_node_named=url is not None
        )
        take = partial(self.take_snapshot, source, timeout=timeout)
        name = await backup.snapshot_reflecting(wanted, take, source, timeout)
        await admin.fetch_snapshot(
            source, name, sink, self._transport_for, cluster=self._cluster, timeout=timeout
        )
        return name


def _status_fields(told: Told) -> dict[str, Any]:
    if isinstance(told, str):
        return {"reachable": False, "reason": told}
    return {"reachable": True, **told}
