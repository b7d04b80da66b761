"""The interfaces through which higher layers extend a node."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from paxos.core.config import Configuration
from paxos.core.ids import ClientId, Voter
from paxos.core.messages import Archived


class Archiver(Protocol):
    """Copies the applied slots to an archive; see ``paxos.archive.uploader``.

    No method may block or raise. ``now`` is the monotonic time in seconds.
    """

    def capture(self, now: float) -> None:
        """Take note of the slots that an event loop iteration has applied."""

    def expedite(self, slot: int) -> bool:
        """Upload the slots up to ``slot`` without waiting for more. Return whether that is done."""

    def receive(self, message: Archived) -> None:
        """Take note of what a member knows of the archive."""

    def status(self, now: float) -> Mapping[str, Any]:
        """Return the ``archive`` field of the node's status."""


class Forwarder(Protocol):
    """Handles requests for state machines that a node lacks. It responds with ``Node.answer``."""

    def take(self, client: ClientId, frames: Sequence[bytes]) -> Sequence[bytes]:
        """Consume the frames to forward and return the rest. Called in the node's event loop."""

    def forget(self, client: ClientId) -> None:
        """Drop the state of a client that has disconnected."""


class PolicyEnforcer(Protocol):
    """Enforces the cluster's policy; see ``paxos.policy.keeper``. No method may raise."""

    def check(self) -> None:
        """Enforce what has changed. Called before the first frame, and with each heartbeat."""

    def status(self) -> Mapping[str, Any]:
        """Return the ``policy`` field of the node's status."""


class Supervisor(Protocol):
    """Guides a node with a peer list, from the node's event loop; see ``paxos.peer_node``."""

    def answer_probe(self, body: bytes) -> bytes | None:
        """Return the answer to a probe, or None to refuse it."""

    def locate(self, latest: Configuration | None, voter: Voter, stored_url: str) -> str:
        """Return the URL at which to reach a member, or an empty string if it is unknown."""

    def status(self) -> Mapping[str, Any]:
        """Return the ``formation`` field of the node's status."""


@dataclass(slots=True)
class Extensions:
    """What higher layers have attached to a node. Set all but ``archiver`` before it starts.

    Attributes:
        supervisor: Set it with ``Node.set_supervisor``, which also locates the members.
        answer_probe: Without a supervisor, returns the answer to a probe, or None to refuse it.
        edge_status: Returns the ``edge`` field of the status.
        get_succession: Returns handshake items for clients; see ``paxos.net.succession``.
    """

    archiver: Archiver | None = None
    forwarder: Forwarder | None = None
    policy: PolicyEnforcer | None = None
    supervisor: Supervisor | None = None
    answer_probe: Callable[[], bytes | None] = lambda: None
    edge_status: Callable[[], Mapping[str, Any] | None] = lambda: None
    get_succession: Callable[[], str] = str
