"""The client for programs without an event loop: scripts, threads, a REPL, workers that fork.

    with paxos.blocking.open_client("cluster.toml") as client:
        client.config.put("site-7/fps", 25)

Owns how a thread waits for the client, which runs in a thread of its own. It guards that nobody
waits for ever: a forked process connects anew, and a program that forgot to close its client ends.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING

from paxos import service
from paxos.client.sync.client import Client, Config
from paxos.core.ids import NodeId
from paxos.core.state_machine import StateMachine

if TYPE_CHECKING:
    from paxos.cluster import ClusterFile
    from paxos.embedding.node_thread import BlockingNode

__all__ = ["Client", "Config", "open_client", "open_local", "open_node"]


def open_client(
    target: service.Target,
    *,
    cluster: str = "",
    timeout: float = service.TIMEOUT_S,
    watch_silence: float | None = None,
    near: str | NodeId | None = None,
) -> Client:
    """Open a client of a cluster: as the value of ``with``, or until ``close``.

    Any number of threads may use it. In a process that is forked from this one it connects anew.

    Args:
        target: A cluster file or its path, or the URLs of replicas (the first is tried first).
        cluster: The cluster's id, where ``target`` does not say it; empty for any.
        timeout: How long a request may take, in seconds, unless it says otherwise.
        watch_silence: See ``paxos.open_client``.
        near: See ``paxos.open_client``.

    Raises:
        ConfigurationInvalid: The cluster file cannot be used.
        TransportError: A URL makes no sense.
    """
    opening = partial(
        service.open_client,
        service.for_threads(target),
        cluster=cluster,
        timeout=timeout,
        watch_silence=watch_silence,
        near=near,
    )
    return Client(opening)


def open_local(
    machines: Mapping[str, Callable[[], StateMachine]],
    replicas: int = 3,
    *,
    timeout: float = service.TIMEOUT_S,
) -> Client:
    """Run a whole cluster in this process and its memory, and return a client of it.

    For tests, and to try a state machine out. A process that is forked from this one has no part in
    it: there, every call is a RuntimeError.

    Args:
        machines: What makes each node's own state machine, by name: a class, for instance.
        replicas: How many nodes.
        timeout: How long a request may take, in seconds, unless it says otherwise.

    Raises:
        MachineInvalid: As ``paxos.open_local``.
    """
    return Client(partial(service.open_local, machines, replicas, timeout=timeout), reopens=False)


def open_node(
    cluster: ClusterFile | str | os.PathLike[str],
    node: NodeId,
    *,
    machines: Mapping[str, StateMachine] | None = None,
    url: str | None = None,
) -> BlockingNode:
    """Run a node in a thread of its own; see ``paxos.embedding.open_blocking``."""
    from paxos import embedding  # only programs with a node need it

    return embedding.open_blocking(cluster, node, machines=machines, url=url)
