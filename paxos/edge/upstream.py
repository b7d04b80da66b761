"""Upstream routes: how an edge connects to its cluster, directly or through a relay."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from random import SystemRandom
from typing import Any, cast

import transports
from paxos import service
from paxos.client.client import Client
from paxos.cluster import ClusterFile
from paxos.cluster.model import NodeEntry
from paxos.edge.relay_proxy import ANY_MEMBER_ADDRESS, LOCAL_COPY_ADDRESS
from paxos.security.errors import CredentialsInvalid
from paxos.transport import TransportError
from transports import address
from transports.http_proxy import Proxy, dial_via_proxy
from transports.tls_only import is_encrypted

IDLE_TIMEOUT_S = 20.0
"""The idle timeout of watches.

An edge's polling interval is less than half of this timeout, so no keep-alives are needed.
"""

ClientFactory = Callable[[], AbstractAsyncContextManager[Client]]
"""Opens a client."""


@dataclass(frozen=True, slots=True)
class UpstreamRoutes:
    """The upstream connections of one edge.

    Attributes:
        target: The configured cluster file or URLs.
        transport_for: Returns the transport for a replica's URL.
        relay: Opens a client of the relay's copy. None without a relay, and with TLS, because
            nothing authenticates that copy.
        dialer_factory: Returns the function that connects to replicas, for a URL scheme.
        source: A description of the upstream, for error messages.
        is_relayed: Whether all connections go through a relay.
        is_secure: Whether they use TLS.
        is_authenticated: Whether they also present a secret, certificate or token. An edge can
            reach a reverse proxy over ``wss://`` without any.
    """

    target: ClusterFile | Sequence[str]
    transport_for: service.TransportFor
    relay: ClientFactory | None
    dialer_factory: Callable[[str], address.Dial]
    source: str
    is_relayed: bool = False
    is_secure: bool = False
    is_authenticated: bool = False

    @property
    def urls(self) -> tuple[str, ...]:
        """The configured URLs."""
        target = self.target
        return tuple(target.urls.values() if isinstance(target, ClusterFile) else target)

    @property
    def pinned_cluster(self) -> str:
        """The cluster ID in the cluster file, or ``""``."""
        return self.target.cluster if isinstance(self.target, ClusterFile) else ""

    @asynccontextmanager
    async def cluster(
        self, cluster_id: str, preferred: Sequence[str], fallback: Sequence[str] = ()
    ) -> AsyncIterator[Client]:
        """Open a client that tries the ``preferred`` URLs, the configured ones and ``fallback``."""
        urls = list(dict.fromkeys((*preferred, *self.urls, *filter(self._can_dial, fallback))))
        SystemRandom().shuffle(urls)  # to balance the load from edges
        # A configured URL may be a proxy, which the edge should not bypass while it works.
        urls.sort(key=lambda url: (url not in preferred, url not in self.urls))
        target: ClusterFile | Sequence[str] = urls
        if isinstance(self.target, ClusterFile):  # the client needs the file's size limits
            nodes = (NodeEntry(number, url, "", 0) for number, url in enumerate(urls, 1))
            target = replace(self.target, nodes=tuple(nodes), joined=())
        async with service.open_client(
            target,
            cluster=cluster_id,
            transport_for=self.transport_for,
            watch_silence=IDLE_TIMEOUT_S,
        ) as client:
            client._identity.pin()  # a successor gets no upload before the edge has checked it
            yield client

    def _can_dial(self, url: str) -> bool:
        """Behind a proxy, members may have URLs for which this edge lacks a certificate."""
        try:
            self.transport_for(url)
        except TransportError:
            return False
        return True


def find_routes(
    upstream: service.Target, via: str, transport_for: service.TransportFor
) -> UpstreamRoutes:
    """Return the routes to a cluster.

    Args:
        upstream: The cluster file, or replica URLs.
        via: The URL of a relay. Empty connects to the replicas directly.
        transport_for: Returns the transport for a replica's URL.

    Raises:
        ConfigurationInvalid: The cluster file is invalid.
        TransportError: ``via`` is not a valid URL.
    """
    target = service.read_target(upstream)
    transport_for = service.transports_for(target, transport_for)
    urls = target.urls.values() if isinstance(target, ClusterFile) else target
    is_secure = any(_uses_tls(url, transport_for) for url in urls)
    is_authenticated = is_secure and _has_credentials(transport_for)
    routes = UpstreamRoutes(
        target,
        transport_for,
        None,
        transports.dialler_for,
        ", ".join(urls),
        is_secure=is_secure,
        is_authenticated=is_authenticated,
    )
    if not via:
        return routes
    dial: address.Dial = partial(dial_via_proxy, Proxy(address.parse(via, "tcp")))
    open_copy = partial(
        service.open_client,
        [f"tcp://{LOCAL_COPY_ADDRESS}"],
        watch_silence=IDLE_TIMEOUT_S,
        transport_for=partial(transports.transport_for, dial=dial),
    )
    return replace(
        routes,
        transport_for=partial(cast(Any, transport_for), dial=dial),
        relay=None if is_secure else open_copy,
        dialer_factory=lambda _: dial,
        source=via,
        is_relayed=True,
    )


def _uses_tls(url: str, transport_for: service.TransportFor) -> bool:
    """Ask the transport too, because a process with credentials uses TLS for ``tcp://``."""
    if is_encrypted(url):
        return True
    try:
        schemes = getattr(transport_for(url), "schemes", ())  # an application's own may have none
    except CredentialsInvalid:
        return True  # an edge also starts with an expired certificate
    return any(each in transports.ENCRYPTED for each in schemes)


def _has_credentials(transport_for: service.TransportFor) -> bool:
    """Return whether there is a transport for ``tls://``, which always needs credentials."""
    try:
        transport_for(f"tls://{ANY_MEMBER_ADDRESS}")
    except CredentialsInvalid:
        return True
    except TransportError:
        return False
    return True
