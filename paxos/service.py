"""The composition root: puts a node or a client together from a cluster file.

The only module of the library that chooses: which transport for a URL, which storage, which class
for a state machine. Everything it puts together gets its parts as arguments and chooses nothing.
"""

from __future__ import annotations

import gc
import importlib
import os
import secrets
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any

import trio

import transports
from paxos import cluster as cluster_file
from paxos.client import client as client_shell
from paxos.client.admin import discovery as survey
from paxos.client.admin import requests as admin
from paxos.client.admin.methods import ADMIN_TIMEOUT_S
from paxos.client.follower_reads import running_near
from paxos.cluster import ClusterFile, NodeEntry
from paxos.core.config import Configuration, Part
from paxos.core.errors import ConfigurationInvalid
from paxos.core.ids import NodeId
from paxos.core.messages import SnapshotName
from paxos.core.state_machine import StateMachine
from paxos.monitoring.systemd import tell_service_manager
from paxos.transport import Transport, TransportError
from statemachines.common.requests import check_seconds
from transports.tls_only import is_encrypted, tls_only

if TYPE_CHECKING:
    from paxos.client.bridge.thread import Opening
    from paxos.core.client import ClientOptions
    from paxos.runtime import node as node_shell
    from paxos.runtime.removal import Removal
    from paxos.storage.base import Identity, Storage
    from paxos.storage.memory import MemoryStorage

TIMEOUT_S = 10.0
"""How long a request may take: several elections, so that a dying leader is outlived."""

GC_THRESHOLDS = (50_000, 20, 100)
"""Collections of a serving process: its garbage is freed by reference counts nearly always."""

TransportFor = Callable[[str], Transport]
Target = ClusterFile | str | os.PathLike[str] | Sequence[str]
"""A cluster file or its path, or the URLs of replicas."""


class MachineInvalid(ConfigurationInvalid):
    """A state machine that cannot be loaded; the text names it, the class and what is missing."""


# --- state machines -----------------------------------------------------------------------------


def load_machines(machines: Mapping[str, str]) -> dict[str, StateMachine]:
    """Make a fresh state machine for each name from its ``module:Class``.

    Raises:
        MachineInvalid: One cannot be imported or made, or lacks a method.
    """
    return {name: _load_machine(name, where) for name, where in machines.items()}


def _load_machine(name: str, where: str) -> StateMachine:
    module_name, _, class_name = where.partition(":")
    what = f"state machine {name!r} ({where})"
    try:
        made: StateMachine = getattr(importlib.import_module(module_name), class_name)()
    except ModuleNotFoundError as error:
        raise MachineInvalid(
            f"{what}: no module {error.name!r}; install it, or put its directory on PYTHONPATH"
        ) from error
    except AttributeError as error:
        raise MachineInvalid(f"{what}: {error}; check the spelling of the class") from error
    except Exception as error:
        # Somebody else's code: whatever it raises is the answer to "can it be loaded?".
        raise MachineInvalid(
            f"{what}: cannot be loaded: {type(error).__name__}: {error}"
        ) from error
    check_machine(name, made)
    return made


def check_machine(name: str, machine: StateMachine) -> None:
    """Refuse what is not a state machine.

    Raises:
        MachineInvalid: It is a class, or lacks one of the four methods.
    """
    if isinstance(machine, type):
        made = machine.__name__
        raise MachineInvalid(
            f"state machine {name!r} is the class {made}, and an instance is wanted here: {made}()"
        )
    verbs = ("apply", "query", "snapshot", "restore")
    missing = [verb for verb in verbs if not callable(getattr(machine, verb, None))]
    if len(missing) == len(verbs) and callable(machine):
        raise MachineInvalid(
            f"state machine {name!r} is a {type(machine).__name__}, and an instance is wanted here:"
            " if it is a factory, call it"
        )
    if missing:
        raise MachineInvalid(
            f"state machine {name!r} ({type(machine).__qualname__}) has no method"
            f" {' and no '.join(missing)}; a state machine needs {', '.join(verbs)}"
        )


# --- storage ------------------------------------------------------------------------------------


def open_storage(cluster: ClusterFile, node: NodeId) -> Storage:
    """Open the log of ``node`` for writing. Blocking.

    Raises:
        StorageError: It is not there, somebody else's, in use, or damaged.
    """
    identity = cluster.identity(node)
    if cluster.storage == "memory":
        return _open_memory(identity)
    directory = cluster.data_directory(node)
    if cluster.storage == "sqlite":
        from paxos.storage.sqlite import open_sqlite

        return open_sqlite(directory, identity)
    from paxos.storage.segments import open_segments

    return open_segments(directory, identity)


def _open_checked(
    cluster: ClusterFile, node: NodeId, machines: Mapping[str, StateMachine]
) -> Storage:
    """Open the log of ``node``, unless ``machines`` cannot replay it. Blocking."""
    from paxos.cluster.replay_check import check_directory

    storage = open_storage(cluster, node)
    if cluster.storage != "memory" and cluster.node(node).part != "witness":
        try:
            check_directory(cluster.data_directory(node), machines)
        except BaseException:
            storage.close()
            raise
    return storage


_memory_logs: dict[Identity, MemoryStorage] = {}
"""The logs of all clusters in memory: what a disk is to other clusters. A node that was opened anew
with an empty log would have forgotten its votes, and could undo decisions."""


def _open_memory(identity: Identity) -> Storage:
    from paxos.storage.memory import MemoryStorage

    before = _memory_logs.get(identity)
    log = MemoryStorage(identity) if before is None else before.reopen(identity)
    _memory_logs[identity] = log
    return log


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
    prepare: Callable[[node_shell.Node], None] = lambda _: None,
) -> AsyncIterator[node_shell.Node]:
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
    from paxos.runtime import node as node_shell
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
        storage = await trio.to_thread.run_sync(_open_checked, cluster, node, machines)
    transport_for = transports_for(cluster, transport_for, node)
    directory = cluster.data_directory(node)
    members = {entry.id: Member(entry.url, entry.incarnation) for entry in cluster.entries}
    members[node] = members[node]._replace(url=url)
    setup = node_shell.NodeSetup(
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
        wall_clock_us=wall_clock_us or node_shell.read_wall_clock_us,
        recorder=FlightRecorder(directory) if directory.is_dir() else None,
        prepare=prepare,
    )
    async with (
        node_shell.running(setup) as running,
        _monitored(running, cluster, machines, transport_for),
    ):
        yield running


@asynccontextmanager
async def _monitored(
    running: node_shell.Node,
    cluster: ClusterFile,
    machines: Mapping[str, StateMachine],
    transport_for: TransportFor,
) -> AsyncIterator[None]:
    """Serve the node's pages for monitoring inside the context, if the file names an address."""
    where = cluster.http(running.id)
    if not where:
        yield
        return
    from paxos.monitoring import dashboard as cluster_page
    from paxos.monitoring import endpoints as pages  # they need HTTP, and most nodes do without

    directory = cluster.data_directory(running.id)
    is_on_disk = directory.is_dir()
    values = cluster.serving.http_values
    if values == "auto" and (cluster.tls is not None or is_encrypted(running.url)):
        values = "hide"
    async with (
        cluster_page.looking(running, machines, transport_for, values) as page,
        pages.serving(where, running.figures, directory if is_on_disk else None, running.id, page),
    ):
        yield


async def serve(
    cluster: ClusterFile,
    node: NodeId,
    ready: Callable[[node_shell.Node], None],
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


# --- clients ------------------------------------------------------------------------------------


@asynccontextmanager
async def open_client(
    target: Target,
    *,
    cluster: str = "",
    timeout: float = TIMEOUT_S,  # noqa: ASYNC109 - of each request, not of this call
    watch_silence: float | None = None,
    near: str | NodeId | None = None,
    transport_for: TransportFor = transports.transport_for,
    rng: Random | None = None,
) -> AsyncIterator[client_shell.Client]:
    """Run a client of a cluster inside the context.

    It connects when there is something to ask, finds the leader, and retries safely. Any number
    of tasks may use it; those that submit at once share a frame.

    In an asyncio program the same: the client then runs in a thread of its own.

    Args:
        target: A cluster file or its path, or the URLs of replicas (the first is tried first).
        cluster: The cluster's id, where ``target`` does not say it; empty for any.
        timeout: How long a request may take, in seconds, unless it says otherwise.
        watch_silence: A watch whose replica gives no sign of life for so many seconds moves to
            another; 5 if None. More than what a slow disk may hold a replica up.
        near: The replica whose own state answers reads and watches while it can be reached, by its
            URL or, with a cluster file, by its id: that of the caller's own site. Without it the
            leader answers linearizable reads.
        transport_for: Finds the transport for a URL.
        rng: The only source of chance; drawn from the operating system if None.

    Raises:
        ConfigurationInvalid: The cluster file cannot be used.
        TransportError: A URL makes no sense.
    """
    check_seconds(timeout, "timeout")
    if not _in_trio():
        opening = partial(
            open_client,
            for_threads(target),
            cluster=cluster,
            timeout=timeout,
            watch_silence=watch_silence,
            near=near,
            transport_for=transport_for,
            rng=rng,
        )
        async with _in_asyncio(opening, alone=True) as client:
            yield client
        return
    target = read_target(target)
    transport_for = transports_for(target, transport_for)
    endpoints, known, options = _resolve(target)
    if watch_silence is not None:
        options = replace(options, watch_silence_timeout_s=watch_silence)
    near_url = _url_of(near, target)
    for url in (near_url, *endpoints):
        if url is not None:
            transport_for(url)
    run = client_shell.running if near_url is None else partial(running_near, near_url)
    async with run(
        endpoints,
        transport_for,
        rng or Random(secrets.randbits(128)),
        cluster=cluster or known,
        timeout_s=timeout,
        options=options,
    ) as client:
        yield client


def transports_for(
    target: ClusterFile | Sequence[str], given: TransportFor, node: NodeId | None = None
) -> TransportFor:
    """Return what finds transports as a cluster file says: with its certificate and its proxy.

    If the file requires TLS, or all URLs use it, the transports never fall back to plaintext.

    Args:
        target: The file, or URLs.
        given: What the caller said. Unless that is the default, it stands; and so does a
            certificate that ``transports.show`` was told.
        node: Which node shows its certificate; None for a client.
    """
    is_default = given is transports.transport_for
    if not isinstance(target, ClusterFile):
        return tls_only(given) if is_default and all(map(is_encrypted, target)) else given
    found = _transports_of_file(target, node) if is_default else given
    return tls_only(found) if target.requires_tls else found


def _transports_of_file(target: ClusterFile, node: NodeId | None) -> TransportFor:
    credentials = None
    if target.tls is not None and not transports.shows():
        from paxos.security.credentials import credentials_of  # plain clients start sooner without

        credentials = credentials_of(target, node)
    return partial(
        transports.transport_for,
        origins=target.serving.origins,
        credentials=credentials,
        forwarders=target.serving.forwarded_by,
        proxy=target.serving.connect_proxy,
    )


def _url_of(near: str | NodeId | None, target: Target) -> str | None:
    """Return where a replica listens."""
    if near is None or isinstance(near, str):
        return near
    if not isinstance(target, ClusterFile):
        raise ConfigurationInvalid(f"near={near} is a node's id, and no cluster file says where")
    return target.node(near).url


def _in_trio() -> bool:
    try:
        trio.lowlevel.current_task()
    except RuntimeError:
        return False
    return True


def _in_asyncio(
    opening: Opening, *, alone: bool = False
) -> AbstractAsyncContextManager[client_shell.Client]:
    from paxos.client.aio import (
        client as asyncio_client,  # imports asyncio
    )

    return asyncio_client.opened(opening, alone=alone)


def for_threads(target: Target) -> Target:
    """Return ``target`` for a client in a thread of its own, its file read now.

    Raises:
        ConfigurationInvalid: The cluster file cannot be used.
        TransportError: The cluster is in the memory of one trio run, which others cannot reach.
    """
    target = read_target(target)
    for url in _resolve(target)[0]:
        if url.startswith("memory://"):
            raise TransportError(
                f"{url} is in the memory of one trio run, and this client would run in another:"
                " use open_local, or give the cluster tcp:// URLs"
            )
    return target


async def node_status(
    url: str,
    *,
    cluster: str = "",
    timeout: float = TIMEOUT_S,  # noqa: ASYNC109 - ends in an error that says what was tried
    transport_for: TransportFor = transports.transport_for,
) -> dict[str, Any]:
    """Ask the node at ``url`` about itself.

    Args:
        url: Where it listens.
        cluster: The cluster's id it must belong to; empty for any.
        timeout: How long it may take, in seconds.
        transport_for: Finds the transport for a URL.

    Returns:
        The fields that ``paxos status`` shows of a node, and more.

    Raises:
        NoReplicaReachable: There was no answer; ``reason`` says why.
    """
    return await survey.node_status(url, transport_for, cluster=cluster, timeout_s=timeout)


def read_target(target: Target) -> ClusterFile | Sequence[str]:
    """Return the cluster file, read, or the URLs: what a caller may give as text or path."""
    if isinstance(target, str) and "://" in target:
        return [url.strip() for url in target.split(",")]
    if isinstance(target, str | os.PathLike):
        return cluster_file.load(Path(target))
    return target


def _resolve(
    target: ClusterFile | Sequence[str],
) -> tuple[tuple[str, ...], str, ClientOptions]:
    """Return the URLs, the cluster's id (empty if it is not known), and the client's bounds."""
    if not isinstance(target, ClusterFile):
        return tuple(target), "", client_shell.DEFAULT_OPTIONS
    limits = target.limits
    bounds = client_shell.DEFAULT_OPTIONS
    options = replace(
        bounds,
        command_bytes_max=limits.command_bytes_max,
        submission_bytes_max=min(bounds.submission_bytes_max, limits.submission_bytes_max // 2),
        # Below the replicas' bound, so that they never have to refuse.
        window_max=min(bounds.window_max, max(1, limits.session_requests_max * 4 // 5)),
    )
    return tuple(target.urls.values()), target.cluster, options


# --- one request of an administrator ------------------------------------------------------------


async def reconfigure(
    target: Target,
    configuration: Configuration,
    *,
    cluster: str = "",
    timeout: float = ADMIN_TIMEOUT_S,  # noqa: ASYNC109 - ends in an outcome
    transport_for: TransportFor = transports.transport_for,
) -> admin.AdminDone:
    """Do what ``Client.reconfigure`` does, with a client as ``open_client`` makes it."""
    async with open_client(target, cluster=cluster, transport_for=transport_for) as client:
        return await client.reconfigure(configuration, timeout=timeout)


async def transfer_leader(
    target: Target,
    to: NodeId = 0,
    *,
    cluster: str = "",
    timeout: float = ADMIN_TIMEOUT_S,  # noqa: ASYNC109 - ends in an outcome
    transport_for: TransportFor = transports.transport_for,
) -> admin.AdminDone:
    """Do what ``Client.transfer_leader`` does, with a client as ``open_client`` makes it."""
    async with open_client(target, cluster=cluster, transport_for=transport_for) as client:
        return await client.transfer_leader(to, timeout=timeout)


async def take_snapshot(
    url: str,
    *,
    cluster: str = "",
    timeout: float = ADMIN_TIMEOUT_S,  # noqa: ASYNC109 - ends in an outcome
    transport_for: TransportFor = transports.transport_for,
) -> SnapshotName:
    """Have the node at ``url`` take a snapshot; see ``Client.take_snapshot``."""
    return await admin.take_snapshot(url, transport_for, cluster=cluster, timeout=timeout)


async def fetch_snapshot(
    url: str,
    name: SnapshotName,
    write: Callable[[bytes], object],
    *,
    cluster: str = "",
    timeout: float = TIMEOUT_S,  # noqa: ASYNC109 - of silence, not of the whole
    transport_for: TransportFor = transports.transport_for,
) -> None:
    """Give ``write`` the bytes of a node's snapshot; see ``paxos.client.admin.requests.fetch_snapshot``."""
    await admin.fetch_snapshot(url, name, write, transport_for, cluster=cluster, timeout=timeout)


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
) -> AsyncIterator[client_shell.Client]:
    """Run a whole cluster in this process and its memory, with a client of it as the value.

    Args:
        machines: What makes each node's own state machine, by name: a class, for instance.
        replicas: How many nodes.
        timeout: How long a request may take, in seconds, unless it says otherwise.

    Raises:
        MachineInvalid: What should make a state machine is one, or makes none, or the same twice.
    """
    if not _in_trio():
        async with _in_asyncio(partial(open_local, machines, replicas, timeout=timeout)) as client:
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
