"""A client whose reads go to the replica of its own site, and everything else to the leader.

It is two clients with a connection each: one would be sent to the leader by the first write. It
guards that reads come back to the near replica once that answers again: they leave it only while it
cannot be reached, or finds nobody to ask.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING

import trio

from paxos.client.admin.discovery import node_status
from paxos.client.client import Client, running
from paxos.core.client import ClientOptions
from paxos.core.config import FEATURE_AGES
from paxos.errors import NoReplicaReachable
from paxos.exception_groups import plain_errors
from paxos.transport import Transport

if TYPE_CHECKING:
    import random

RETURN_S = 5.0
"""How often it is looked whether the near replica answers, while reads go elsewhere."""


@asynccontextmanager
async def running_near(
    near: str,
    endpoints: Sequence[str],
    transport_for: Callable[[str], Transport],
    rng: random.Random,
    *,
    cluster: str,
    timeout_s: float,
    options: ClientOptions,
) -> AsyncIterator[Client]:
    """Run a client as ``running`` does, whose reads and watches go to the replica at ``near``."""
    run = partial(running, cluster=cluster, timeout_s=timeout_s, options=options)
    async with (
        run(endpoints, transport_for, rng) as client,
        run((near, *endpoints), transport_for, rng) as reader,
    ):
        client.read_through(reader)
        with plain_errors():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_return, reader, near, transport_for, cluster)
                try:
                    yield client
                finally:
                    await client.end_leases()  # an undo reads, and the reader is closed first
                nursery.cancel_scope.cancel()


async def _return(
    reader: Client, near: str, transport_for: Callable[[str], Transport], cluster: str
) -> None:
    """Move the reads back to the near replica whenever it can answer them."""
    while True:
        await trio.sleep(RETURN_S)
        if reader.connected_to in (None, near):
            continue
        try:
            status = await node_status(near, transport_for, cluster=cluster, timeout_s=RETURN_S)
        except NoReplicaReachable:
            continue
        # Below the feature, and where it hears no leader, it would send them away again.
        if status["leader"] and status["configuration"]["feature"] >= FEATURE_AGES:
            reader.move(near)
