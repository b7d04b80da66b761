"""Embedded nodes: ``paxos.open_node`` runs a node and a client inside an application.

In a trio program, the node shares the program's trio run. In asyncio and blocking programs, it runs
in a background thread (``paxos.embedding.node_thread``). The application remains responsible for
signal handlers and logging configuration.
"""

from __future__ import annotations

import logging
import os
import sys
import traceback
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, NoReturn

import transports
from paxos import cluster as cluster_file
from paxos import service
from paxos.client.entry_points import async_entry_point
from paxos.cluster import ClusterFile
from paxos.connect import in_trio
from paxos.core.config import Part
from paxos.core.ids import NodeId
from paxos.core.state_machine import StateMachine
from paxos.embedding import interface
from paxos.embedding.direct import direct_to
from paxos.logging.setup import logger
from paxos.runtime.node import Node
from paxos.storage.base import Storage

if TYPE_CHECKING:
    from paxos.embedding.node_thread import BlockingNode


@async_entry_point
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
    exit_on_failure: bool = False,
) -> AsyncIterator[interface.Node]:
    """Run a node in this process for the duration of the context.

    On entry, the node has recovered from its write-ahead log and accepts requests. Its ``client``
    attribute is a client of the cluster. On exit, the node stops and releases its resources.
    Acknowledged commands survive both a normal exit and a crash. If the node fails, the body is
    cancelled and the error is raised. Calls on its client from other tasks raise ``NodeFailed``.

    In an asyncio program, the node runs in a background thread.

    Args:
        cluster: The cluster file or its path.
        node: The ID of the node to run.
        machines: State machines by name. They must be new instances, because the log is replayed
            into them. None creates them from the ``module:Class`` entries in the cluster file.
        storage: Overrides the storage in the cluster file. It is closed on exit.
        transport_for: Returns the transport for a URL.
        rng: The only source of randomness. None uses a generator seeded by the operating system.
        wall_clock_us: Returns the Unix time in microseconds. None uses the system clock.
        url: Overrides the listen address. Use it after an initial member has moved, because the
            cluster file keeps that member's original address.
        exit_on_failure: If the node fails after it has started, log the error and end the process
            at once with status 1, so that a supervisor restarts it. No ``finally`` block or exit
            handler runs. Use it in a web server, which keeps serving after an error in a lifespan.

    Raises:
        ConfigurationInvalid: The cluster file or a state machine is invalid.
        StorageError: The log belongs to another node, is in use, is corrupt, or failed at run time.
        TransportError: The node cannot listen on its URL.
        InvariantBroken: The node detected a violation of its own invariants and stopped.
        TimeoutError: The node did not stop within ``STOP_TIMEOUT_S`` (asyncio only).
    """
    if not isinstance(cluster, ClusterFile):
        cluster = cluster_file.load(Path(cluster))
    opening = partial(
        _open_with_client,
        cluster,
        node,
        transport_for,
        rng,
        exit_on_failure,
        machines=machines,
        storage=storage,
        wall_clock_us=wall_clock_us,
        url=url,
    )
    if in_trio():
        async with opening() as running:
            yield running
    else:
        from paxos.embedding import node_thread  # lazy: trio programs do not need asyncio

        service.for_threads(cluster)
        async with node_thread.beside_asyncio(opening) as beside:
            yield beside


def open_blocking(
    cluster: ClusterFile | str | os.PathLike[str],
    node: NodeId,
    *,
    machines: Mapping[str, StateMachine] | None = None,
    url: str | None = None,
    exit_on_failure: bool = False,
) -> BlockingNode:
    """Run a node in a background thread. Use the result in ``with``, or call its ``close``.

    The arguments and errors are those of ``paxos.open_node``. If the node fails, every later call
    on it raises the error, and so does leaving the ``with`` block.
    """
    if not isinstance(cluster, ClusterFile):
        cluster = cluster_file.load(Path(cluster))
    from paxos.embedding.node_thread import BlockingNode

    service.for_threads(cluster)
    opening = partial(_open_with_client, cluster, node, transports.transport_for, None)
    return BlockingNode(partial(opening, exit_on_failure, machines=machines, url=url))


@asynccontextmanager
async def _open_with_client(
    cluster: ClusterFile,
    node: NodeId,
    transport_for: service.TransportFor,
    rng: Random | None,
    exit_on_failure: bool,
    **more: Any,
) -> AsyncIterator[Node]:
    # A custom transport may authenticate, record or partition, so it is never bypassed.
    is_custom = transport_for is not transports.transport_for
    transport_for = service.transports_for(cluster, transport_for, node)  # also used by the client
    async with service.open_node(
        cluster, node, transport_for=transport_for, rng=rng, **more
    ) as running:
        here = replace(cluster.node(node), url=running.url)
        others = (entry for entry in cluster.entries if entry.id != node)
        known = replace(cluster, nodes=(here, *others), joined=())
        near = None if running.part is Part.WITNESS else running.url
        if not is_custom:
            transport_for = direct_to(running, transport_for)
        async with service.open_client(
            known, near=near, transport_for=transport_for, rng=rng
        ) as client:
            if near is not None:
                client._read_from(running.read_at_once)
            running.client = client
            running.lifecycle.on_failure = partial(_report_failure, running, exit_on_failure)
            yield running


def _report_failure(node: Node, exit_on_failure: bool, error: BaseException) -> None:
    """Pass a node's error to its client, and log it in case the program makes no further call."""
    node.client._note_node_failure(node.id, error)
    try:
        logger(node=node.id).error(
            "node failed",
            why=f"{type(error).__name__}: {error}",
            exception="".join(traceback.format_exception(error)).rstrip(),
        )
    finally:
        if exit_on_failure:
            _exit_process()


def _exit_process() -> NoReturn:
    """Flush the logs and exit with status 1.

    ``sys.exit`` would end only the calling thread. SIGTERM can be ignored, and systemd treats it as
    a clean exit that needs no restart.
    """
    try:
        logging.shutdown()
        sys.stderr.flush()
        sys.stdout.flush()
    finally:
        os._exit(1)
