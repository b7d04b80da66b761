"""A node inside any program, with a client of its cluster: what ``paxos.open_node`` opens.

A trio program runs it in its own trio run. Beside asyncio and plain threads it has a thread of its
own, which ``paxos.embedding.node_thread`` runs. Signals and logging stay the program's.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, cast

import trio

import transports
from paxos import cluster as cluster_file
from paxos import service
from paxos.cluster import ClusterFile
from paxos.core.config import Part
from paxos.core.ids import NodeId
from paxos.core.state_machine import StateMachine
from paxos.runtime.node import Node
from paxos.storage.base import Storage

if TYPE_CHECKING:
    from paxos.embedding.node_thread import BlockingNode


@asynccontextmanager
async def open_node(
    cluster: ClusterFile | str | os.PathLike[str],
    node: NodeId,
    *,
    machines: Mapping[str, StateMachine] | None = None,
    storage: Storage | None = None,
    transport_for: service.TransportFor = transports.transport_for,
    rng: Random | None = None,
    wall_clock_us: Callable[[], int] | None = None,
    url: str | None = None,
) -> AsyncIterator[Node]:
    """Run node ``node`` of a cluster inside the context, in this process.

    When the body begins, the node has recovered from its log and answers; ``client`` of the value
    is a client of its cluster. Leaving the context stops the node and closes everything; nothing
    that was acknowledged is lost, then or in a crash. If the node fails, the body is cancelled and
    the error is raised.

    In an asyncio program the node runs in a thread of its own.

    Args:
        cluster: The cluster file, or its path.
        node: Which of its nodes.
        machines: The state machines by name, fresh ones: the log is applied to them. If None,
            they are made from the file's ``module:Class``.
        storage: The node's log instead of what the file says. Closed at the end.
        transport_for: Finds the transport for a URL.
        rng: The only source of chance; drawn from the operating system if None.
        wall_clock_us: The time of day, in microseconds since 1970; this machine's if None.
        url: Where the node listens instead of what the file says: a founding node's address stays
            in the file for ever.

    Raises:
        ConfigurationInvalid: The file or a state machine cannot be used.
        StorageError: The log is somebody else's, in use, damaged, or failed while running.
        TransportError: The node's URL cannot be listened on.
        InvariantBroken: The node found that it broke its own rules, and stopped.
        TimeoutError: In an asyncio program: the node did not end within ``STOP_TIMEOUT_S``.
    """
    if not isinstance(cluster, ClusterFile):
        cluster = cluster_file.load(Path(cluster))
    opening = partial(
        _open_with_client,
        cluster,
        node,
        transport_for,
        rng,
        machines=machines,
        storage=storage,
        wall_clock_us=wall_clock_us,
        url=url,
    )
    if trio.lowlevel.in_trio_task():
        async with opening() as running:
            yield running
    else:
        from paxos.embedding import node_thread  # trio programs need neither it nor asyncio

        service.for_threads(cluster)
        async with node_thread.beside_asyncio(opening) as beside:
            # It has what a program calls of a Node, with the same types; a test compares them.
            yield cast(Node, beside)


def open_blocking(
    cluster: ClusterFile | str | os.PathLike[str],
    node: NodeId,
    *,
    machines: Mapping[str, StateMachine] | None = None,
    url: str | None = None,
) -> BlockingNode:
    """Run a node in a thread of its own: as the value of ``with``, or until ``close``.

    Arguments and errors are those of ``paxos.open_node``. If the node fails, whatever is asked of
    it raises the error, and so does the end of the ``with`` block.
    """
    if not isinstance(cluster, ClusterFile):
        cluster = cluster_file.load(Path(cluster))
    from paxos.embedding.node_thread import BlockingNode

    service.for_threads(cluster)
    transport_for = transports.transport_for
    opening = partial(
        _open_with_client, cluster, node, transport_for, None, machines=machines, url=url
    )
    return BlockingNode(opening)


@asynccontextmanager
async def _open_with_client(
    cluster: ClusterFile,
    node: NodeId,
    transport_for: service.TransportFor,
    rng: Random | None,
    **more: Any,
) -> AsyncIterator[Node]:
    transport_for = service.transports_for(cluster, transport_for, node)  # its client's, too
    async with service.open_node(
        cluster, node, transport_for=transport_for, rng=rng, **more
    ) as running:
        here = replace(cluster.node(node), url=running.url)
        others = (entry for entry in cluster.entries if entry.id != node)
        known = replace(cluster, nodes=(here, *others), joined=())
        near = None if running.part is Part.WITNESS else running.url
        async with service.open_client(
            known, near=near, transport_for=transport_for, rng=rng
        ) as client:
            if near is not None:
                client.read_from(running.read_at_once)
            running.client = client
            yield running
