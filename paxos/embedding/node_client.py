"""The client of an embedded node, which prefers that node for its reads."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

import transports
from paxos import service
from paxos.cluster import ClusterFile, NodeEntry
from paxos.core.config import Part
from paxos.core.ids import NodeId
from paxos.embedding.direct import with_direct_transport
from paxos.embedding.failure import report_failure
from paxos.formation.placement import Placement
from paxos.support import simulation

if TYPE_CHECKING:
    from paxos.embedding.shared import SharedNode
    from paxos.runtime.node import Node


@asynccontextmanager
async def attach_client(
    node: Node | SharedNode,
    cluster: ClusterFile,
    others: Sequence[NodeEntry],
    options: service.StartOptions,
) -> AsyncIterator[None]:
    """Run ``node.client`` for the duration of the context. ``others`` are the other replicas."""
    transport_for = service.transports_for(cluster, options.transport_for, node.id)
    own_entry = replace(cluster.node(node.id), url=node.url)
    target = replace(cluster, nodes=(own_entry, *others), joined=())
    read_replica_url = None if node.part is Part.WITNESS else node.url
    # A custom transport may authenticate, record or partition, so it is never bypassed.
    if options.transport_for is transports.transport_for:
        transport_for = with_direct_transport(node, transport_for)
    async with service.open_client(
        target, near=read_replica_url, transport_for=transport_for, rng=options.rng
    ) as client:
        # A simulation sees requests only as frames, and must show a stale read in its report.
        if read_replica_url is not None and simulation.current() is None:
            client._set_local_reader(node.read_nowait)
        node.client = client
        node.lifecycle.on_failure = partial(report_failure, node, must_exit=options.exit_on_failure)
        yield


def peer_entries(placement: Placement, own_id: NodeId) -> list[NodeEntry]:
    """Return the other peers as endpoints for the node's client.

    The cluster file cannot supply them: if its directory has moved, it has the URLs of another
    deployment. A peer list has no node IDs, so these are placeholders that differ from ``own_id``.
    """
    urls = [url for url in placement.peers if not placement.is_at(url)]
    return [NodeEntry(node, url, "", 0) for node, url in enumerate(urls, own_id + 1)]
