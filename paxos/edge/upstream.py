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
from paxos.edge.relay_proxy import LOCAL_COPY_ADDRESS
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
        cluster: Opens a client of the replicas.
        relay: Opens a client of the relay's copy. None if there is no relay.
        dialer_factory: Returns the function that connects to replicas, for a URL scheme.
        source: A description of the upstream, for error messages.
        is_secure: Whether the cluster uses TLS.
    """

    cluster: ClientFactory
    relay: ClientFactory | None
    dialer_factory: Callable[[str], address.Dial]
    source: str
    is_secure: bool = False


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
    is_secure = any(map(is_encrypted, urls))
    if not via:
        return UpstreamRoutes(
            partial(_open_cluster, target, transport_for),
            None,
            transports.dialler_for,
            ", ".join(urls),
            is_secure,
        )
    dial: address.Dial = partial(dial_via_proxy, Proxy(address.parse(via, "tcp")))
    relayed_transport = partial(cast(Any, transport_for), dial=dial)
    return UpstreamRoutes(
        partial(_open_cluster, target, relayed_transport),
        partial(
            service.open_client,
            [f"tcp://{LOCAL_COPY_ADDRESS}"],
            watch_silence=IDLE_TIMEOUT_S,
            transport_for=partial(transports.transport_for, dial=dial),
        ),
        lambda _: dial,
        via,
        is_secure,
    )


@asynccontextmanager
async def _open_cluster(
    target: ClusterFile | Sequence[str], transport_for: service.TransportFor
) -> AsyncIterator[Client]:
    """Open a client that tries the replicas in random order, to balance the load from edges."""
    sample = SystemRandom().sample
    if isinstance(target, ClusterFile):
        target = replace(target, nodes=tuple(sample(target.nodes, len(target.nodes))))
    else:
        target = sample(target, len(target))
    async with service.open_client(
        target, transport_for=transport_for, watch_silence=IDLE_TIMEOUT_S
    ) as client:
        client._identity.pin()  # a successor gets no upload before the edge has checked it
        yield client
