"""The handle of a replica that several processes share, which is the same in each of them.

``paxos.embedding.hosting`` decides which process runs the replica, and keeps this handle current.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

import trio

from paxos.client.admin.discovery import node_status
from paxos.connect import TIMEOUT_S, TransportFor, transports_for
from paxos.core.config import Part
from paxos.core.errors import ConfigurationInvalid
from paxos.core.ids import NodeId, Slot
from paxos.errors import NoReplicaReachable, RequestRefused
from paxos.runtime.lifecycle import LeadershipIterator, Lifecycle
from paxos.runtime.removal import Removal
from paxos.support.clocks import monotonic
from paxos.support.loop_clock import RealClock
from paxos.support.url_secrets import hide_url_secrets

if TYPE_CHECKING:
    from paxos.client.client import Client
    from paxos.cluster import ClusterFile
    from paxos.core.client.events import Done
    from paxos.core.replica import ReplicaStatus
    from paxos.net.poller import Poller
    from paxos.runtime.node import Node
    from paxos.transport import Channel

SILENCE_MAX_S = 30.0
"""How long the replica may be absent, as in a handover, before the health check fails."""

STATUS_INTERVAL_S = 0.1
"""The pause between two status requests of a wait."""


class SharedNode:
    """The methods of ``paxos.Node``, for a replica that may run in another process.

    Args:
        transport_for: The program's transport factory.

    Attributes:
        id: The replica's node ID. It changes if the replica replaces itself during a handover.
        part: The member role that the replica was started with.
        url: The URL that the replica listens on.
        file: The directory's cluster file, with this process's overrides.
        replica: The replica while this process runs it, or else None.
        lifecycle: Whether this handle is open, has failed, or hosts the leader.
    """

    id: NodeId
    part: Part
    url: str
    file: ClusterFile
    client: Client

    def __init__(self, transport_for: TransportFor) -> None:
        self._transport_for = transport_for
        self.replica: Node | None = None
        self._heartbeat = 0
        self._healthy_until = -math.inf
        self.lifecycle = Lifecycle()
        self._closed = trio.Event()

    def on_heartbeat(self, heartbeat: int) -> None:
        """Take the result of ``WorkerFiles.read_heartbeat``."""
        if heartbeat != self._heartbeat:
            self._heartbeat = heartbeat
            self._healthy_until = monotonic() + SILENCE_MAX_S if heartbeat else -math.inf

    def close(self) -> None:
        """Record that this process has left, and wake the tasks that wait for the node."""
        self.lifecycle.stop()
        self._closed.set()

    def __repr__(self) -> str:
        place = "in another process" if self.replica is None else "in this process"
        url = hide_url_secrets(self.url)
        return f"<paxos.Node {self.id} at {url}, shared, {self.lifecycle} {place}>"

    @property
    def is_running(self) -> bool:
        """Whether some process runs the replica, and it does not hang; see ``paxos.Node``."""
        if not self.lifecycle.is_running:
            return False
        replica = self.replica
        if replica is not None and replica.lifecycle.is_running:
            return replica.is_running
        return monotonic() < self._healthy_until

    @property
    def failure(self) -> BaseException | None:
        """The error that stopped the replica in this process, or kept it from starting here."""
        return self.lifecycle.failure

    @property
    def is_leader(self) -> bool:
        """Whether this process runs the replica, and that believes that it is the leader."""
        replica = self.replica
        return replica is not None and replica.is_leader

    def leadership(self) -> AsyncIterator[bool]:
        """Iterate over the values of ``is_leader``: the current one, and then each change."""
        return LeadershipIterator(self.lifecycle.wait_for_leadership_change)

    @property
    def applied_through(self) -> Slot:
        """The last slot applied to the replica's state machines."""
        return int(self.status()["applied_through"])

    def status(self) -> dict[str, Any]:
        """Return the replica's status. This blocks until the host responds."""
        if not self.lifecycle.is_running:
            raise self.failure or RequestRefused("the node is closed")
        if self.replica is not None:
            return self.replica.status()
        # Trio cannot run inside trio, and this method is synchronous in every flavor. There is no
        # retry, because it blocks the event loop that may have to take over.
        with ThreadPoolExecutor(1, "paxos status") as pool:
            asked = pool.submit(lambda: trio.run(self._ask_host, TIMEOUT_S, clock=RealClock()))
            return asked.result()

    async def fetch_status(self) -> dict[str, Any]:
        """Return the replica's status, and wait for the end of a handover.

        Raises:
            NoReplicaReachable: It did not respond within the default timeout.
        """
        deadline = trio.current_time() + TIMEOUT_S
        while True:
            try:
                return await self._request_status(deadline - trio.current_time())
            except NoReplicaReachable:
                if trio.current_time() + STATUS_INTERVAL_S >= deadline:
                    raise
            await trio.sleep(STATUS_INTERVAL_S)

    async def _request_status(self, timeout_s: float) -> dict[str, Any]:
        if not self.lifecycle.is_running:
            await self._closed.wait()  # a task in the node's block is cancelled instead
            raise self.failure or RequestRefused("the node is closed")
        if self.replica is not None:
            return self.replica.status()
        return await self._ask_host(timeout_s)

    async def _ask_host(self, timeout_s: float) -> dict[str, Any]:
        transport_for = transports_for(self.file, self._transport_for, self.id)
        return await node_status(
            self.url, transport_for, cluster=self.file.cluster, timeout_s=max(timeout_s, 0)
        )

    async def _wait_for(self, condition: Callable[[dict[str, Any]], object]) -> dict[str, Any]:
        while True:
            try:
                if condition(status := await self._request_status(TIMEOUT_S)):
                    return status
            except NoReplicaReachable:
                pass  # as on any node, a wait has no timeout
            await trio.sleep(STATUS_INTERVAL_S)

    async def wait_applied(self, slot: Slot) -> None:
        """Wait until the replica has applied ``slot``."""
        await self._wait_for(lambda status: status["applied_through"] >= slot)

    async def wait_leader(self) -> NodeId:
        """Wait until the replica knows of a leader, and return its ID. The ID may be outdated."""
        return int((await self._wait_for(lambda status: status["leader"]))["leader"])

    async def released(self) -> Removal:
        """Wait until the replica was removed and a leader has confirmed that it is not needed."""
        status = await self._wait_for(lambda status: status["may_be_deleted"])
        return Removal(status["removed_by"], settled=True)

    async def wait_status(self, condition: Callable[[ReplicaStatus], bool]) -> None:
        """Raise ``ConfigurationInvalid``, in the host too, so that all workers behave alike."""
        raise ConfigurationInvalid(
            "wait_status runs its condition in the replica's process, so it does not work with"
            " shared=True: use wait_applied or wait_leader, or poll status()"
        )

    # --- for the client ---------------------------------------------------------------------------

    def connect_in_process(self, poller: Poller) -> Channel | None:
        """Like ``Node.connect_in_process``, but None while another process is the host."""
        return None if self.replica is None else self.replica.connect_in_process(poller)

    def read_nowait(
        self, machine: str, query: bytes, max_age: float, at_least: Slot
    ) -> Done | None:
        """Like ``Node.read_nowait``, but None while another process is the host."""
        replica = self.replica
        return None if replica is None else replica.read_nowait(machine, query, max_age, at_least)
