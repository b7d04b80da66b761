"""Runs an edge: a replica of its own, a copy of the configuration on it, and who follows for it.

An edge is a cluster of one. So it has a durable log, comes back after a crash or a reboot without a
link, and speaks the clients' protocol: programs and commands work against it as against a replica.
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
"""Where an edge listens, if nobody says otherwise: for programs on its own machine."""

RATE = 256 * 1024
"""Bytes per second that an edge fetches, if nobody says otherwise."""

_INSIDE = "memory://edge"
"""Where it reaches its own replica, also before that answers others."""

_TIMING = Timing(heartbeat_interval_s=10.0, election_timeout_s=25.0)
"""A replica that is alone has nobody to hear from, and nothing to do while nobody asks."""

_SILENCE_S = 3600.0
"""How long that may have nothing to tell it."""

_SCOPE_NAME = "scope.json"
"""Says of which scope the copy is; written once there is one."""

_OWN_KEY_BYTES = 100
"""An edge's own keys are less than this longer than the first prefix of its scope."""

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
    """Run an edge inside the context: a copy of a part of a cluster's configuration.

    When the body begins it answers clients at ``listen``. At the first start it waits for its first
    copy; after that it needs no link to start. It follows the cluster whenever it can. Clients
    read, watch and change the keys in scope; changes wait until the cluster has them. What they ask
    of other state machines, such as the task log, goes on to the cluster. ``client`` of the value
    is one. In an asyncio program the edge runs in a thread of its own.

    Args:
        upstream: What to follow: a cluster file or its path, or the URLs of replicas.
        data: The edge's own directory; made at the first start, and not to be copied.
        scope: Prefixes of the keys to follow, such as ``["site-7/", "global/"]``. With another
            scope than before it begins from nothing.
        listen: Where it listens.
        via: Follow another edge, whose scope holds this one's, and reach the cluster through it:
            the URL that it has for ``pass_on``. What it says is compared with the cluster.
        pass_on: Where it lets other edges follow it, and through to the cluster.
        rate: How many bytes per second it fetches at most, when it comes back after a while.
        rules: Who wins where a write of the site comes too late, by prefix: ``"refuse"`` (the
            cluster, as without a rule), ``"last-writer"``, ``"site-wins"``, or a function that gets
            a ``Conflict`` and returns what to do. The longest prefix counts.
        on_result: Called with the ``UploadResult`` of each write. It must not block. If it raises,
            the edge stops. After a crash, it may be called again for the last write.
        transport_for: Finds the transport for a URL of ``upstream``.

    Raises:
        ConfigurationInvalid: The directory, a URL or the scope cannot be used.
        StorageError: The data is in use, or damaged, or cannot be written.
        TransportError: ``listen`` cannot be listened on.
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
        from paxos.embedding import node_thread  # trio programs need neither it nor asyncio

        async with node_thread.beside_asyncio(opening) as beside:
            yield cast(Node, beside)


def _check_prefixes(scope: tuple[str, ...], ruled: Iterable[str]) -> None:
    """Refuse a scope, or the prefix of a rule, in which no key could ever be."""
    try:
        check(check_prefixes, scope)
    except RequestInvalid as error:
        raise ConfigurationInvalid(f"the scope cannot be used: {error}") from None
    for prefix in scope:
        if fault := prefix_fault(prefix, DEFAULT_LIMITS):
            raise ConfigurationInvalid(f"the scope cannot be used: {fault}")
    if len(scope[0].encode()) > (longest := DEFAULT_LIMITS.key_bytes_max - _OWN_KEY_BYTES):
        raise ConfigurationInvalid(
            f"the scope cannot be used: its first prefix may have {longest} bytes, as the edge"
            " keeps keys of its own below it"
        )
    for prefix in ruled:
        if not any(prefix.startswith(each) or each.startswith(prefix) for each in scope):
            raise ConfigurationInvalid(
                f"the rule for {prefix!r} would never count: write a prefix within the scope"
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
    cluster = await trio.to_thread.run_sync(_found_or_load, data)
    follow = partial(follow, name=cluster.cluster[:12])
    async with (
        _following(cluster, ages, follow, listen, routes) as (node, follower),
        trio.open_nursery() as nursery,
    ):
        if not _has_copy(data, scope):
            # Nobody is to be told of keys that they are absent, or unknown, before the first copy.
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
    """Run an edge that answers nobody but itself yet."""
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
            await local.read_barrier()  # the log is applied: what ages are told of is there
            follower = follow(local=local)
            nursery.start_soon(follower.run)
            nursery.start_soon(
                forwarder.run, routes.cluster, partial(connect_to_node, _INSIDE, transport_for)
            )
            yield node, follower
            nursery.cancel_scope.cancel()


def _has_copy(data: Path, scope: tuple[str, ...]) -> bool:
    """Whether a whole copy of this scope was there once."""
    try:
        return bool((data / _SCOPE_NAME).read_text() == json.dumps(scope))
    except FileNotFoundError:
        return False


def _note_copy(data: Path, scope: tuple[str, ...]) -> None:
    path = data / _SCOPE_NAME
    path.with_suffix(".tmp").unlink(missing_ok=True)  # of a start that was cut short
    cluster_file.write_durably(path, json.dumps(scope))


def _found_or_load(data: Path) -> ClusterFile:
    if (data / FILE_NAME).exists():
        cluster = cluster_file.load(data / FILE_NAME)
        if cluster.machines.get(MACHINE) != _COPY:
            raise ConfigurationInvalid(
                f"{data} holds a replica of a cluster, not an edge: name another directory"
            )
        return cluster
    return cluster_file.found(data, replicas=1, machines={MACHINE: _COPY})
