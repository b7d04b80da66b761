"""The URLs at which a client reaches the cluster's members.

A replica reports the URL that each member advertises. Behind a proxy, those URLs may be unreachable
from this client. The configured URLs therefore take precedence until the client knows which node
each one reaches.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from paxos.core.ids import NodeId
from paxos.net.urls import deduplicate_urls, normalize_url, qualify_urls


class MemberUrls:
    """The configured URLs, and what the replicas have reported about the members.

    Attributes:
        configured: The URLs that the client was opened with.
        learned: The URLs to use according to the latest member list, in order of preference.
        member_count: The length of that list, or 0 before the first handshake.
    """

    def __init__(self, configured: tuple[str, ...]) -> None:
        self.configured = configured
        self.learned: tuple[str, ...] = ()
        self.member_count = 0
        self._proxy_urls: dict[NodeId, str] = {}
        """Proxy URLs by node ID: configured URLs that reach a node but are not advertised."""

    @property
    def known(self) -> tuple[str, ...]:
        """The configured URLs, and then the learned ones."""
        return deduplicate_urls(url for url in (*self.configured, *self.learned) if url)

    @property
    def has_proxies(self) -> bool:
        """Whether ``learned`` may have URLs that no member advertises."""
        return bool(self._proxy_urls)

    def record_handshake(self, dialed_url: str, node: NodeId, advertised_url: str) -> None:
        """Record that ``dialed_url`` reached ``node``, which advertises ``advertised_url``."""
        self._proxy_urls = {
            other: url for other, url in self._proxy_urls.items() if url != dialed_url
        }
        is_advertised = normalize_url(advertised_url) == normalize_url(dialed_url)
        if dialed_url in self.configured and not is_advertised:
            self._proxy_urls[node] = dialed_url

    def update(self, dialed_url: str, members: Mapping[NodeId, str]) -> Mapping[NodeId, str]:
        """Record the member list that the replica at ``dialed_url`` reported.

        Returns:
            The URLs by node ID to which the client may follow that replica's redirects.
        """
        self.member_count = len(members)
        # The client's own spelling wins, unless only the query tells two members apart.
        addresses = Counter(map(normalize_url, members.values()))
        configured_urls = {
            key: url for url in self.configured if addresses[key := normalize_url(url)] == 1
        }
        qualified = qualify_urls(dialed_url, members.values())
        members = {
            node: self._proxy_urls.get(node)
            or qualified.get(url)
            or configured_urls.get(normalize_url(url), url)
            for node, url in members.items()
        }
        untried_urls: list[str] = []
        if dialed_url in self._proxy_urls.values():
            untried_urls = [url for url in self.configured if url not in members.values()]
        self.learned = (*untried_urls, *members.values(), *qualified.keys())
        if untried_urls:
            return {node: url for node, url in members.items() if url in self.configured}
        return members
