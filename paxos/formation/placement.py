"""A node's place in its deployment, and the comparison of URLs."""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import ip_address
from typing import NamedTuple
from urllib.parse import urlsplit

from paxos.cluster import HOST_AND_PORT
from paxos.cluster.lineage import Lineage
from paxos.core.config import Member
from paxos.net.urls import address, without_scheme


class Placement(NamedTuple):
    """A node's place in its deployment.

    Attributes:
        url: The URL at which the others reach this node.
        peers: The URLs of all nodes, including this one, sorted by ``address``.
        cluster: The only cluster that this node may join, apart from its successors. If set, the
            node never forms an empty one.
        is_listed: Whether the given peer list had this node's URL. A stray process that inherits
            the list of a deployment is not in it.
        is_forwarded: Whether the node binds another address than its URL, which may therefore lead
            to another process.
        is_embedded: Whether the node runs inside an application, rather than in ``paxos serve``.
    """

    url: str
    peers: tuple[str, ...]
    cluster: str = ""
    is_listed: bool = True
    is_forwarded: bool = False
    is_embedded: bool = False

    @property
    def is_public(self) -> bool:
        """Whether a peer's URL may lead to another machine, through a built-in transport.

        Only the spelling counts. With a lookup, the answer would change when DNS fails, and on a
        host that maps its own name to 127.0.1.1.
        """
        urls = map(urlsplit, self.peers)
        return any(u.scheme in HOST_AND_PORT and not _is_loopback(u.hostname or "") for u in urls)

    def is_at(self, url: str) -> bool:
        """Whether ``url`` is this node's."""
        return address(url) == address(self.url)

    def lists(self, url: str) -> bool:
        """Whether ``url`` is this node's or a peer's."""
        return address(url) in map(address, self.peers)

    def spelling(self, recorded_url: str) -> str:
        """Return the URL at which to dial a member that the cluster has recorded at this URL.

        The peer list's spelling wins, so that a new token in a query takes effect at a restart.
        But a record in normalized form stays in force. The member may listen at that spelling, and
        a transport may take another spelling for another address. A normalized entry in the list
        does not win either: the record has what the entry lacks.
        """
        scheme, separator, rest = recorded_url.partition("://")
        if rest != address(recorded_url):
            for url in self.peers:
                if address(url) == address(recorded_url) != without_scheme(url):
                    return scheme + separator + without_scheme(url)
        return recorded_url

    def admits(self, lineage: Lineage) -> bool:
        """Whether the cluster ID setting, if there is one, allows this cluster."""
        return not self.cluster or self.cluster in lineage.line

    def lists_majority(self, voters: Iterable[Member]) -> bool:
        """Whether the given peer list names more than half of ``voters``."""
        named = [
            self.lists(each.url) and (self.is_listed or not self.is_at(each.url)) for each in voters
        ]
        return 2 * sum(named) > len(named)


def _is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host.removesuffix(".") == "localhost"
