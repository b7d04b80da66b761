"""How an edge reaches what it follows: the cluster, directly or through another edge, and that.

It chooses transports, as ``paxos.service`` does, and knows nothing of what is asked over them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, replace
from functools import partial
from random import SystemRandom
from typing import Any, cast

import transports
from paxos import service
from paxos.client.client import Client
from paxos.cluster import ClusterFile
from paxos.edge.relay_proxy import COPY
from transports import address
from transports.http_proxy import Proxy, dial_by
from transports.tls_only import is_encrypted

SILENCE_S = 20.0
"""An edge asks more often than after half of this: so its watches need no signs of life."""

Opening = Callable[[], AbstractAsyncContextManager[Client]]
"""Opens a client."""


@dataclass(frozen=True, slots=True)
class UpstreamRoutes:
    """The ways of one edge.

    Attributes:
        cluster: Opens a client of the replicas.
        relay: Opens one of the edge that is followed; None if there is none.
        dial_for: Returns what opens connections to replicas, by the scheme of their URLs.
        source: What is followed, for people.
        is_secure: Whether the cluster uses TLS.
    """

    cluster: Opening
    relay: Opening | None
    dial_for: Callable[[str], address.Dial]
    source: str
    is_secure: bool = False


def find_routes(
    upstream: service.Target, via: str, transport_for: service.TransportFor
) -> UpstreamRoutes:
    """Return how to reach a cluster.

    Args:
        upstream: Its file, or the URLs of replicas.
        via: The URL at which another edge lets others through; empty to dial the replicas.
        transport_for: Finds the transport for a URL of a replica.

    Raises:
        ConfigurationInvalid: The file cannot be used.
        TransportError: ``via`` makes no sense.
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
    dial: address.Dial = partial(dial_by, Proxy(address.parse(via, "tcp")))
    through = partial(cast(Any, transport_for), dial=dial)
    return UpstreamRoutes(
        partial(_open_cluster, target, through),
        partial(
            service.open_client,
            [f"tcp://{COPY}"],
            watch_silence=SILENCE_S,
            transport_for=partial(transports.transport_for, dial=dial),
        ),
        lambda _: dial,
        via,
        is_secure,
    )


def _open_cluster(
    target: ClusterFile | Sequence[str], transport_for: service.TransportFor
) -> AbstractAsyncContextManager[Client]:
    """Open a client that begins at any of the replicas: a thousand edges are to share them."""
    shuffled = SystemRandom().sample
    if isinstance(target, ClusterFile):
        target = replace(target, nodes=tuple(shuffled(target.nodes, len(target.nodes))))
    else:
        target = shuffled(target, len(target))
    return service.open_client(target, transport_for=transport_for, watch_silence=SILENCE_S)
