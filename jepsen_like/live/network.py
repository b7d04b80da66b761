"""The network interface of a live run: parties, directed links and link faults.

``proxy`` and ``namespaces`` implement it with fault injection. ``DirectNetwork`` has no faults, but
gives each node a single address, which membership changes require.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple, Protocol

from paxos.core.ids import NodeId

Endpoint = str
"""A node ("n1") or a client site ("c0")."""


def node_endpoint(node: NodeId) -> Endpoint:
    """Return a node's party name."""
    return f"n{node}"


def site_endpoint(site: int) -> Endpoint:
    """Return a client site's party name."""
    return f"c{site}"


class Link(NamedTuple):
    """One direction between two parties. A connection uses two links."""

    sender: Endpoint
    to: Endpoint

    def __str__(self) -> str:
        return f"{self.sender}->{self.to}"


CutMode = Literal["hold", "reset"]
"""The mode of a cut.

``hold`` silently blocks data until the link is restored. ``reset`` breaks connections immediately
and refuses new ones, always in both directions.
"""


@dataclass(frozen=True, slots=True)
class LinkConditions:
    """The conditions of a link: delay, loss and bandwidth.

    Attributes:
        delay_s: Fixed extra latency.
        jitter_s: Maximum random extra latency. Order is preserved, as in TCP.
        loss: The packet loss rate. The proxy simulates a loss as a TCP retransmission delay.
        bytes_per_s: The bandwidth limit, or 0 for unlimited.
    """

    delay_s: float = 0.0
    jitter_s: float = 0.0
    loss: float = 0.0
    bytes_per_s: float = 0.0


NORMAL_CONDITIONS = LinkConditions()


class LinkCounters(NamedTuple):
    """Fault counters of links since the run began.

    Attributes:
        blocked_traffic: Bytes (packets, with namespaces) blocked by a cut, plus blocked connection
            attempts.
        broken_connections: Established connections broken by a cut.
        degraded_traffic: Bytes or packets delayed or dropped by ``LinkConditions``.
    """

    blocked_traffic: int = 0
    broken_connections: int = 0
    degraded_traffic: int = 0


class NetworkUnsupported(Exception):
    """This machine or network does not support an operation. The message states why."""


class Network(Protocol):
    """A network with fault injection. Cuts nest: a link works once all its cuts are undone."""

    def cut(self, links: Iterable[Link], mode: CutMode) -> None:
        """Cut links.

        Raises:
            NetworkUnsupported: This network does not support cuts.
        """

    def repair(self, links: Iterable[Link], mode: CutMode) -> None:
        """Undo one cut of this mode on each link."""

    def set_conditions(self, links: Iterable[Link], conditions: LinkConditions) -> None:
        """Set the conditions of links. ``NORMAL_CONDITIONS`` restores normal conditions.

        Raises:
            NetworkUnsupported: This network does not support the conditions.
        """

    def heal(self) -> None:
        """Undo all cuts and restore normal conditions."""

    def counters(self, links: Iterable[Link]) -> LinkCounters:
        """Return the summed fault counters of ``links``."""

    def prefix(self, node: NodeId) -> Sequence[str]:
        """Return the prefix for the command that starts a node."""

    def address(self, dialer: Endpoint, node: NodeId) -> tuple[str, int]:
        """Return the address at which ``dialer`` reaches ``node``."""

    def listen_address(self, node: NodeId) -> tuple[str, int]:
        """Return a node's own listen address, which bypasses any proxy."""


class DirectNetwork:
    """A network without faults, in which all parties use the nodes' listen addresses.

    Args:
        addresses: The listen address of each node.
    """

    def __init__(self, addresses: Mapping[NodeId, tuple[str, int]]) -> None:
        self._addresses = dict(addresses)

    def cut(self, links: Iterable[Link], mode: CutMode) -> None:
        """See ``Network``."""
        raise NetworkUnsupported("the direct network cannot cut links")

    def repair(self, links: Iterable[Link], mode: CutMode) -> None:
        """See ``Network``."""

    def set_conditions(self, links: Iterable[Link], conditions: LinkConditions) -> None:
        """See ``Network``."""
        raise NetworkUnsupported("the direct network cannot delay, drop or throttle traffic")

    def heal(self) -> None:
        """See ``Network``."""

    def counters(self, links: Iterable[Link]) -> LinkCounters:
        """See ``Network``."""
        return LinkCounters()

    def prefix(self, node: NodeId) -> Sequence[str]:
        """See ``Network``."""
        return ()

    def address(self, dialer: Endpoint, node: NodeId) -> tuple[str, int]:
        """See ``Network``."""
        return self._addresses[node]

    def listen_address(self, node: NodeId) -> tuple[str, int]:
        """See ``Network``."""
        return self._addresses[node]
