"""The composition root: puts a node or a client together from a cluster file.

The only module of the library that chooses: which transport for a URL, which storage, which class
for a state machine. Everything it puts together gets its parts as arguments and chooses nothing.
"""

from __future__ import annotations

import gc
import os
import secrets
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any

import trio

import transports
from paxos import cluster as cluster_file
from paxos.client import client as trio_client
from paxos.client.admin import discovery
from paxos.cluster import ClusterFile, NodeEntry
from paxos.cluster.machines import MachineInvalid, check_machine, load_machines
from paxos.cluster.storage import open_checked, open_storage
from paxos.connect import (
    TIMEOUT_S,
    Target,
    TransportFor,
    fetch_snapshot,
    for_threads,
    in_asyncio,
    in_trio,
    node_status,
    open_client,
    read_target,
    reconfigure,
    take_snapshot,
    transfer_leader,
    transports_for,
)
from paxos.core.config import Part
from paxos.core.ids import NodeId
from paxos.core.state_machine import StateMachine
from paxos.monitoring.systemd import tell_service_manager
from transports.tls_only import is_encrypted

if TYPE_CHECKING:
    from paxos.runtime import node as node_runtime
    from paxos.runtime.removal import Removal
    from paxos.storage.base import Storage

__all__ = [
    "GC_THRESHOLDS",
    "TIMEOUT_S",
    "MachineInvalid",
    "Target",
    "TransportFor",
    "check_machine",
    "fetch_snapshot",
    "for_threads",
    "load_machines",
    "memory_cluster",
    "node_status",
    "open_client",
    "open_local",
    "open_node",
    "open_storage",
    "read_target",
    "reconfigure",
    "serve",
    "take_snapshot",
    "transfer_leader",
    "transports_for",
]


GC_THRESHOLDS = (50_000, 20, 100)
"""Collections of a serving process: its garbage is freed by reference counts nearly always."""


# --- nodes --------------------------------------------------------------------------------------


@asynccontextmanager
async def open_node(
    cluster: ClusterFile | str | os.PathLike[str],
    node: NodeId,
    *,
    machines: Mapping[str, StateMachine] | None = None,
    storage: Storage | None = None,
    transport_for: TransportFor = transports.transport_for,
    rng: Random | None = None,
    wall_clock_us: Callable[[], int] | None = None,
    url: str | None = None,
    prepare: Callable[[node_runtime.Node], None] = lambda _: None,
) -> AsyncIterator[node_runtime.Node]:
    """Run node ``node`` of a cluster inside the context, in this process.

    When the body begins, the node has recovered from its log and answers. Leaving the context
    stops it and closes everything; nothing that was acknowledged is lost, then or in a crash.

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
            in the file for ever. On a secure cluster, ``tcp://`` and ``ws://`` use TLS too.
        prepare: Called with the node before it listens.

    Raises:
        ConfigurationInvalid: The file or a state machine cannot be used.
        StorageError: The log is somebody else's, in use, damaged, or failed while running.
        TransportError: The node's URL cannot be listened on.
    """
    # Loaded here: a client, which is most of what the command line starts, never needs a node.
    from paxos.logging.flight_recorder import FlightRecorder
    from paxos.runtime import node as node_runtime
    from paxos.runtime.connections import Member

    if not isinstance(cluster, ClusterFile):
        cluster = cluster_file.load(cluster)
    part = Part[cluster.node(node).part.upper()]
    url = cluster.listens(node, url)
    if machines is None:
        # A witness runs none, and their code need not be installed where it runs.
        machines = {} if part is Part.WITNESS else load_machines(cluster.machines)
    for name, machine in machines.items():
        check_machine(name, machine)
    if storage is None:
        storage = await trio.to_thread.run_sync(open_checked, cluster, node, machines)
    transport_for = transports_for(cluster, transport_for, node)
    directory = cluster.data_directory(node)
    members = {entry.id: Member(entry.url, entry.incarnation) for entry in cluster.entries}
    members[node] = members[node]._replace(url=url)
    setup = node_runtime.NodeSetup(
        identity=cluster.identity(node),
        members=members,
        configurations=cluster.configurations(),
        machines=machines,
        storage=storage,
        transport_for=transport_for,
        rng=rng or Random(secrets.randbits(128)),
        limits=cluster.limits,
        timing=cluster.timing,
        options=cluster.serving,
        part=part,
        wall_clock_us=wall_clock_us or node_runtime.read_wall_clock_us,
        recorder=FlightRecorder(directory) if directory.is_dir() else None,
        prepare=prepare,
        node_status=discovery.node_status,
    )
    async with (
        node_runtime.running(setup) as running,
        _monitored(running, cluster, machines, transport_for),
    ):
        yield running


@asynccontextmanager
async def _monitored(
    running: node_runtime.Node,
    cluster: ClusterFile,
    machines: Mapping[str, StateMachine],
    transport_for: TransportFor,
) -> AsyncIterator[None]:
    """Serve the node's pages for monitoring inside the context, if the file names an address."""
    where = cluster.http(running.id)
    if not where:
        yield
        return
    from paxos.monitoring import (
        dashboard,
        endpoints,  # they need HTTP, and most nodes do without
    )

    directory = cluster.data_directory(running.id)
    is_on_disk = directory.is_dir()
    values = cluster.serving.http_values
    if values == "auto" and (cluster.tls is not None or is_encrypted(running.url)):
        values = "hide"
    async with (
        dashboard.looking(running, machines, transport_for, values) as page,
        endpoints.serving(
            where, running.figures, directory if is_on_disk else None, running.id, page
        ),
    ):
        yield


async def serve(
    cluster: ClusterFile,
    node: NodeId,
    ready: Callable[[node_runtime.Node], None],
    url: str | None = None,
) -> Removal:
    """Run a node as the whole purpose of this process, until it is cancelled or needed no more.

    Args:
        cluster: The cluster file.
        node: Which of its nodes.
        ready: Called once the node answers clients.
        url: Where it listens instead of what the file says.

    Returns:
        What removed it, once a leader has said that nobody needs it any more.

    Raises:
        ConfigurationInvalid, StorageError, TransportError: As ``open_node``.
        InvariantBroken: The node found that it broke its own rules, and stopped.
    """
    gc.collect()
    async with open_node(cluster, node, url=url) as running:
        # What was made up to here stays: collections need never look at it again. To collect now
        # would keep the other nodes waiting.
        gc.freeze()
        gc.set_threshold(*GC_THRESHOLDS)
        running.has_process()
        ready(running)
        tell_service_manager("READY=1", f"STATUS=listens on {running.url}")
        try:
            return await running.released()
        finally:
            tell_service_manager("STOPPING=1")


# --- clusters in memory -------------------------------------------------------------------------


def memory_cluster(replicas: int = 3, name: str | None = None) -> ClusterFile:
    """Return a cluster whose nodes all run in this process, and keep their logs in its memory.

    For tests, and to try a state machine out: it survives the end of any of its nodes, because a
    node that is opened again finds its log again, but not the end of the process.

    Args:
        replicas: How many nodes.
        name: Begins the nodes' URLs, ``memory://NAME-1`` and so on; drawn if None.
    """
    name = name or f"paxos-{secrets.token_hex(4)}"
    nodes = tuple(
        NodeEntry(node, f"memory://{name}-{node}", f"{name}-{node}", secrets.randbelow(2**62) + 1)
        for node in range(1, replicas + 1)
    )
    return ClusterFile(Path(name), secrets.token_hex(16), nodes, {}, storage="memory")


@asynccontextmanager
async def open_local(
    machines: Mapping[str, Callable[[], StateMachine]],
    replicas: int = 3,
    *,
    timeout: float = TIMEOUT_S,  # noqa: ASYNC109 - of each request, not of this call
) -> AsyncIterator[trio_client.Client]:
    """Run a whole cluster in this process and its memory, with a client of it as the value.

    Args:
        machines: What makes each node's own state machine, by name: a class, for instance.
        replicas: How many nodes.
        timeout: How long a request may take, in seconds, unless it says otherwise.

    Raises:
        MachineInvalid: What should make a state machine is one, or makes none, or the same twice.
    """
    if not in_trio():
        async with in_asyncio(partial(open_local, machines, replicas, timeout=timeout)) as client:
            yield client
        return
    cluster = memory_cluster(replicas)
    made = [_make_machines(machines) for _ in cluster.urls]
    for name, machine in made[0].items():
        if any(machine is others[name] for others in made[1:]):
            raise MachineInvalid(
                f"state machine {name!r}: its factory returns the same instance each time, and"
                " every replica needs its own"
            )
    async with AsyncExitStack() as stack:
        for node, fresh in zip(cluster.urls, made, strict=True):
            await stack.enter_async_context(open_node(cluster, node, machines=fresh))
        yield await stack.enter_async_context(open_client(cluster, timeout=timeout))


def _make_machines(machines: Mapping[str, Any]) -> dict[str, StateMachine]:
    for name, make in machines.items():
        if not callable(make):
            kind = type(make).__name__
            raise MachineInvalid(
                f"state machine {name!r} is an instance of {kind}, and a factory is wanted here,"
                f" for every replica makes its own: {kind}, or lambda: {kind}(...)"
            )
    fresh = {name: make() for name, make in machines.items()}
    for name, machine in fresh.items():
        check_machine(name, machine)
    return fresh
