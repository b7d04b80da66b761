"""The entry point of an edge, which assembles its local replica, follower and forwarder.

An edge is a single-node cluster that hosts a ``ConfigCopy``. It therefore has a write-ahead log,
and recovers from a crash or reboot without reaching the upstream cluster. It uses the regular
client protocol, so programs and CLI commands can treat it like a replica.
"""

from __future__ import annotations

import json
import os
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import SystemRandom
from types import MappingProxyType
from typing import cast
from urllib.parse import urlsplit

import trio

import transports
from paxos import cluster as cluster_file
from paxos import service
from paxos.client.admin.node_connection import connect_to_node
from paxos.cluster import FILE_NAME, ClusterFile
from paxos.core.errors import ConfigurationInvalid
from paxos.core.limits import Timing
from paxos.edge.conflicts import Rule, Rules, UploadResult
from paxos.edge.follower import MACHINE, Follower
from paxos.edge.forwarder import UpstreamForwarder
from paxos.edge.relay_proxy import RelayProxy
from paxos.edge.staleness import CopyStaleness
from paxos.edge.upstream import UpstreamRoutes, find_routes
from paxos.exception_groups import plain_errors
from paxos.logging import setup as log_setup
from paxos.runtime.node import Node
from paxos.transport import Transport
from statemachines.common.requests import RequestInvalid, check, names
from statemachines.edge_config.format import DEFAULT_LIMITS, check_prefixes
from statemachines.edge_config.keys import prefix_fault
from transports import address
from transports.memory import MemoryNetwork

LISTEN = "tcp://127.0.0.1:7101"
"""The default listen URL, which is reachable only from the same machine."""

RATE = 256 * 1024
"""The default download rate limit, in bytes per second."""

_INSIDE = "memory://edge"
"""The internal URL of the local replica, which works before the edge accepts other clients."""

_TIMING = Timing(heartbeat_interval_s=10.0, election_timeout_s=25.0)
"""Long intervals, because a single replica has no peers and should stay idle between requests."""

_SILENCE_S = 3600.0
"""The idle timeout of watches on the local replica."""

_SCOPE_NAME = "scope.json"
"""The file that records the copy's scope. It is written after the initial synchronization."""

_OWN_KEY_BYTES = 100
"""The key length reserved for the edge's internal keys.

An internal key is the first prefix of the scope plus a suffix, so that prefix must be this many
bytes shorter than the key length limit.
"""

_COPY = "statemachines.config_copy:ConfigCopy"


@asynccontextmanager
async def open_edge(  # noqa: D417 - ``tell`` is only for backward compatibility
    upstream: service.Target,
    data: str | os.PathLike[str],
    *,
    scope: Sequence[str],
    listen: str = LISTEN,
    via: str = "",
    pass_on: str = "",
    rate: int = RATE,
    rules: Mapping[str, Rule | str] = MappingProxyType({}),
    on_result: Callable[[UploadResult], object] | None = None,
    tell: Callable[[UploadResult], object] | None = None,
    transport_for: service.TransportFor = transports.transport_for,
) -> AsyncIterator[Node]:
    """Run an edge, a local copy of part of a cluster's configuration store, in the context.

    On entry, the edge accepts clients at ``listen``. The first start waits for the initial
    synchronization, and later starts work offline. The edge follows the cluster whenever the
    cluster is reachable.

    Clients can read, watch and write the keys in scope. Writes stay pending until they are
    uploaded. Requests for other state machines, such as the task log, are forwarded to the cluster.
    The yielded node's ``client`` attribute is a client of the edge. In an asyncio program, the edge
    runs in a background thread.

    Args:
        upstream: The cluster to follow: a cluster file, its path, or replica URLs.
        data: The edge's data directory, which is created on the first start. Do not copy it.
        scope: The key prefixes to follow, such as ``["site-7/", "global/"]``. Changing the scope
            causes a full resynchronization.
        listen: The URL to listen on.
        via: The ``pass_on`` URL of another edge to use as a relay. This edge follows the relay and
            reaches the cluster through it. The relay's scope must include this edge's scope. Data
            received from the relay is verified against the cluster.
        pass_on: The URL on which this edge acts as a relay for other edges.
        rate: The download rate limit for catching up, in bytes per second.
        rules: The conflict rule for each key prefix: ``"refuse"`` (the cluster wins; the default),
            ``"last-writer"``, ``"site-wins"``, or a function that takes a ``Conflict`` and returns
            the operation to apply. The longest matching prefix applies.
        on_result: Called with the ``UploadResult`` of each write. It must not block. If it raises,
            the edge stops. After a crash, the callback may be called again for the last write.
        transport_for: Returns the transport for a URL of ``upstream``.

    Raises:
        ConfigurationInvalid: The directory, a URL or the scope is invalid.
        StorageError: The data directory is in use, corrupt or not writable.
        TransportError: The edge cannot listen on ``listen``.
    """
    if on_result is None:
        on_result = (lambda _: None) if tell is None else tell  # ``tell`` is the former name
    elif tell is not None:
        raise TypeError("open_edge() got both on_result and its former name, tell: remove tell")
    scope = names(scope)
    _check_prefixes(scope, rules)
    routes = find_routes(upstream, via, transport_for)
    transports.transport_for(listen)
    if pass_on and not listen.startswith("tcp://"):
        raise ConfigurationInvalid(f"pass_on needs an edge that listens on tcp://, not on {listen}")
    if rate < 1:
        raise ConfigurationInvalid(f"rate={rate}: an edge needs at least 1 byte per second")
    ages = CopyStaleness(routes.source)
    follow = partial(
        Follower,
        routes.cluster,
        routes.relay,
        scope,
        rate=rate,
        ages=ages,
        log=log_setup.logger(node="edge"),
        rng=SystemRandom(),
        rules=Rules(rules),
        tell=on_result,
    )
    opening = partial(_open, Path(data), scope, ages, follow, listen, pass_on, routes)
    if trio.lowlevel.in_trio_task():
        async with opening() as edge:
            yield edge
    else:
        from paxos.embedding import node_thread  # lazy: trio programs do not need asyncio

        async with node_thread.beside_asyncio(opening) as beside:
            yield cast(Node, beside)


def _check_prefixes(scope: tuple[str, ...], ruled: Iterable[str]) -> None:
    """Reject a scope or a rule prefix that no key could match."""
    try:
        check(check_prefixes, scope)
    except RequestInvalid as error:
        raise ConfigurationInvalid(f"invalid scope: {error}") from None
    for prefix in scope:
        if fault := prefix_fault(prefix, DEFAULT_LIMITS):
            raise ConfigurationInvalid(f"invalid scope: {fault}")
    if len(scope[0].encode()) > (longest := DEFAULT_LIMITS.key_bytes_max - _OWN_KEY_BYTES):
        raise ConfigurationInvalid(
            f"invalid scope: the first prefix is limited to {longest} bytes, because the edge"
            " stores internal keys below it"
        )
    for prefix in ruled:
        if not any(prefix.startswith(each) or each.startswith(prefix) for each in scope):
            raise ConfigurationInvalid(
                f"the rule for {prefix!r} can never match: use a prefix within the scope"
                f" ({', '.join(scope)})"
            )


@asynccontextmanager
async def _open(
    data: Path,
    scope: tuple[str, ...],
    ages: CopyStaleness,
    follow: Callable[..., Follower],
    listen: str,
    pass_on: str,
    routes: UpstreamRoutes,
) -> AsyncIterator[Node]:
    cluster = await trio.to_thread.run_sync(_bootstrap_or_load, data)
    follow = partial(follow, name=cluster.cluster[:12])
    async with (
        _following(cluster, ages, follow, listen, routes) as (node, follower),
        trio.open_nursery() as nursery,
    ):
        if not _has_copy(data, scope):
            # Accept no clients until the initial synchronization completes. Before that, keys that
            # exist in the cluster would appear to be missing.
            await follower.copied.wait()
            await trio.to_thread.run_sync(_note_copy, data, scope)
        await node.listen(listen, nursery)
        if pass_on:
            here = address.parse(node.url, urlsplit(node.url).scheme)
            passage = RelayProxy(here, lambda: follower.replicas, routes.dial_for)
            await nursery.start(passage.run, pass_on)
        yield node
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def _following(
    cluster: ClusterFile,
    ages: CopyStaleness,
    follow: Callable[..., Follower],
    listen: str,
    routes: UpstreamRoutes,
) -> AsyncIterator[tuple[Node, Follower]]:
    """Run an edge that does not accept external clients yet."""
    network = MemoryNetwork()
    outside = partial(
        transports.transport_for,
        origins=cluster.serving.origins,
        forwarders=cluster.serving.forwarded_by,
        proxy=cluster.serving.connect_proxy,
    )

    def transport_for(url: str) -> Transport:
        return network.transport("edge") if url == _INSIDE else outside(url)

    forwarder: UpstreamForwarder

    def prepare(node: Node) -> None:
        nonlocal forwarder
        forwarder = UpstreamForwarder(node, MACHINE)
        node.forward_to(forwarder)
        node.tell_ages(ages)
        node.url = _INSIDE

    cluster = replace(cluster, timing=_TIMING)
    if routes.is_secure and cluster.serving.http_values == "auto":
        cluster = replace(cluster, serving=replace(cluster.serving, http_values="hide"))
    with plain_errors():
        async with (
            service.open_node(
                cluster, 1, url=listen, prepare=prepare, transport_for=transport_for
            ) as node,
            service.open_client(
                [_INSIDE], watch_silence=_SILENCE_S, transport_for=transport_for
            ) as local,
            trio.open_nursery() as nursery,
        ):
            node.client = local
            await local.read_barrier()  # replay the log before staleness is tracked
            follower = follow(local=local)
            nursery.start_soon(follower.run)
            nursery.start_soon(
                forwarder.run, routes.cluster, partial(connect_to_node, _INSIDE, transport_for)
            )
            yield node, follower
            nursery.cancel_scope.cancel()


def _has_copy(data: Path, scope: tuple[str, ...]) -> bool:
    """Return whether the initial synchronization of this scope has ever completed."""
    try:
        return bool((data / _SCOPE_NAME).read_text() == json.dumps(scope))
    except FileNotFoundError:
        return False


def _note_copy(data: Path, scope: tuple[str, ...]) -> None:
    path = data / _SCOPE_NAME
    path.with_suffix(".tmp").unlink(missing_ok=True)  # left by an interrupted start
    cluster_file.write_durably(path, json.dumps(scope))


def _bootstrap_or_load(data: Path) -> ClusterFile:
    if (data / FILE_NAME).exists():
        cluster = cluster_file.load(data / FILE_NAME)
        if cluster.machines.get(MACHINE) != _COPY:
            raise ConfigurationInvalid(
                f"{data} holds a replica of a cluster, not an edge: name another directory"
            )
        return cluster
    return cluster_file.found(data, replicas=1, machines={MACHINE: _COPY})
