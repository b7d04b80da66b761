"""The interface of an embedded node, which is the same in trio and asyncio programs."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from typing import TYPE_CHECKING, Any, Protocol, runtime_checkable

if TYPE_CHECKING:
    from paxos.client.client import Client
    from paxos.core.config import Part
    from paxos.core.ids import NodeId, Slot
    from paxos.core.replica import ReplicaStatus
    from paxos.runtime.removal import Removal


@runtime_checkable
class Node(Protocol):
    """A replica in this process, as ``paxos.open_node`` yields it.

    Its ``client`` reaches it without a socket, and sends writes over the network only if another
    node leads. Most reads with ``max_age`` run the query in the calling thread while the node is
    idle. Local and session reads reach this node even while other requests wait for a majority. The
    client's connections count toward ``clients_max``, and appear in logs as ``in-process:0``. With
    ``transport_for``, or a URL scheme of your own, the client always uses that transport.

    ACLs see the client under the name of the node's certificate, such as ``node any``. If that
    certificate expires or is revoked, the client loses access to its own node too.

    With ``shared=True``, the members work in every process, with these differences:

    - ``is_running`` is false while the replica hangs, or once no process has run it for 30 s.
    - ``is_leader`` is true only in the host.
    - ``failure`` and ``exit_on_failure`` apply to the process in which the replica has failed, or
      could not start. The next process then restarts the replica.
    - ``status`` and ``applied_through`` ask the host, and raise ``NoReplicaReachable`` if it does
      not respond.
    - ``wait_status`` raises an error, because its condition would have to run in the host.
    """

    client: Client
    """A client of the cluster whose reads this node serves."""

    @property
    def part(self) -> Part:
        """The member role that the node was started with."""

    @property
    def url(self) -> str:
        """The URL that the node listens on, with the port that was actually bound."""

    @property
    def id(self) -> NodeId:
        """This node's ID."""

    @property
    def is_running(self) -> bool:
        """Whether the node has not stopped or failed, and does not hang. This never blocks.

        A node hangs after 30 s in one command, timer or query, or after 10 minutes in other work,
        such as a migration. If that call returns, this is true again. With ``shared=True``, this is
        the replica's health, whichever process runs it.
        """

    @property
    def failure(self) -> BaseException | None:
        """The error that stopped the node, or None. This never blocks."""

    @property
    def is_leader(self) -> bool:
        """Whether this node believes that it is the leader. This never blocks.

        It is only a hint: during a failover, two nodes can believe it at once. For mutual
        exclusion, use a lock or check a condition inside ``apply``.
        """

    @property
    def applied_through(self) -> Slot:
        """The last slot applied to this node's state machines."""

    def status(self) -> dict[str, Any]:
        """Return this node's status, as shown by ``paxos status``."""

    def leadership(self) -> AsyncIterator[bool]:
        """Iterate over the values of ``is_leader``: the current one, and then each change.

        A change that is reversed before the program asks for the next value may be skipped. The
        iteration ends when the node stops, and raises the node's error if it failed.
        """

    async def wait_applied(self, slot: Slot) -> None:
        """Wait until this node has applied ``slot``."""

    async def wait_leader(self) -> NodeId:
        """Wait until this node knows of a leader, and return its ID. The ID may be outdated."""

    async def wait_status(self, condition: Callable[[ReplicaStatus], bool]) -> None:
        """Wait until ``condition`` is true. It runs in the node's loop, so it must be cheap."""

    async def released(self) -> Removal:
        """Wait until this node was removed and a leader has confirmed that it is not needed."""
