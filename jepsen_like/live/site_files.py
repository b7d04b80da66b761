"""Cluster files for the edges and gateways that run at a client site.

These processes discover the nodes' addresses from the cluster, which would let them bypass a cut
link. They therefore connect through a proxy that applies the site's network faults to every
address.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio

from paxos import cluster as cluster_file
from paxos.cluster import ClusterFile
from paxos.edge.relay_proxy import COPY, RelayProxy
from transports import address


async def write_site_file(
    path: Path, file: ClusterFile, doors: Mapping[str, str], nursery: trio.Nursery
) -> None:
    """Start a site's proxy in ``nursery``, and write a cluster file that connects through it.

    Args:
        path: The file to write.
        file: The original cluster file.
        doors: A map from each node URL to the URL of the site's link to that node.
        nursery: Runs the proxy.
    """

    async def dial(scheme: str, url: str, _: address.Address, limit_s: float) -> trio.SocketStream:
        return await address.dial(url, address.parse(doors[url], scheme), limit_s)

    proxy = RelayProxy(COPY, doors.keys, lambda scheme: partial(dial, scheme))
    url = await nursery.start(proxy.run, "tcp://127.0.0.1:0")
    serving = replace(file.serving, connect_proxy=url.replace("tcp", "http"))
    text = cluster_file.dump(replace(file, serving=serving))
    await trio.Path(path).write_text(text, encoding="utf-8")
