"""Failover of watches whose replica responds, but is partitioned from the leader or unheard.

Such a replica gets no new events, and says so by refusing the keepalive probe. The client stays
connected until it has found a better replica: it may be partitioned too, and still read locally.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress

import trio

from paxos.client.admin.node_connection import NodeConnectionFailed, connect_to_node
from paxos.core.messages import KEEPALIVE, ReadAnswer, Status
from paxos.transport import Transport

PROBE_TIMEOUT_S = 2.0
"""How long each replica gets to connect and respond."""


async def find_replica_with_leader(
    urls: Iterable[str], transport_for: Callable[[str], Transport], cluster: str
) -> str | None:
    """Return the first of ``urls`` whose replica accepts a keepalive probe, if any."""
    for url in urls:
        with trio.move_on_after(PROBE_TIMEOUT_S), suppress(NodeConnectionFailed):
            async with connect_to_node(url, transport_for, cluster=cluster) as connection:
                connection.send(KEEPALIVE)
                response = await connection.receive()
                if isinstance(response, ReadAnswer) and response.status != Status.REFUSED:
                    return url
    return None
