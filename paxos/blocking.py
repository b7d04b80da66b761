"""The blocking API, for scripts, threads, the REPL and forking servers.

Example::

    with paxos.blocking.open_client("cluster.toml") as client:
        client.config.put("site-7/fps", 25)

The client runs in a background thread. A forked child reconnects automatically, and an unclosed
client does not keep the program from exiting.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Unpack

from paxos import service
from paxos.client.sync.client import Client, Config
from paxos.core.ids import NodeId
from paxos.core.state_machine import StateMachine
from paxos.security.options import TlsOptions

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
    **tls: Unpack[TlsOptions],
) -> Client:
    """Open a blocking client. Use the result in ``with``, or call its ``close``.

    The client is thread-safe. In a forked child, it reconnects automatically.

    Args:
        target: A cluster file, its path, or replica URLs. The first URL is tried first.
        cluster: The expected cluster ID, if ``target`` has none. Empty accepts any cluster.
        timeout: The default request timeout, in seconds.
        watch_silence: See ``paxos.open_client``.
        near: See ``paxos.open_client``.
        tls: See ``paxos.open_client``.

    Raises:
        ConfigurationInvalid: The cluster file is invalid.
        TransportError: A URL is invalid.
    """
    client_factory = partial(
        service.open_client,
        service.load_target_for_thread(target),
        cluster=cluster,
        timeout=timeout,
        watch_silence=watch_silence,
        near=near,
        **tls,
    )
    return Client(client_factory)


def open_local(
    machines: Mapping[str, Callable[[], StateMachine]],
    replicas: int = 3,
    *,
    timeout: float = service.TIMEOUT_S,
) -> Client:
    """Run an in-memory cluster in this process, and return a blocking client for it.

    This is meant for tests and experiments. The cluster is not available in a forked child, where
    every call raises ``RuntimeError``.

    Args:
        machines: State machine factories, such as classes, by name. Each is called once per node.
        replicas: The number of nodes.
        timeout: The default request timeout, in seconds.

    Raises:
        MachineInvalid: As for ``paxos.open_local``.
    """
    return Client(partial(service.open_local, machines, replicas, timeout=timeout), reopens=False)


def open_node(
    cluster: ClusterFile | str | os.PathLike[str] | None = None,
    node: NodeId | None = None,
    *,
    data: str | os.PathLike[str] | None = None,
    url: str | None = None,
    peers: str | Sequence[str] | None = None,
    listen: str | None = None,
    http: str | None = None,
    archive: str | os.PathLike[str] | None = None,
    machines: Mapping[str, StateMachine] | None = None,
    exit_on_failure: bool = False,
    **tls: Unpack[TlsOptions],
) -> BlockingNode:
    """Run a node in a background thread. Use the result in ``with``, or call its ``close``.

    The arguments and errors are those of ``paxos.open_node``. If the node fails, every later call
    on it raises the error, and so does leaving the ``with`` block.
    """
    from paxos import embedding  # lazy: programs with only a client do not need it

    return embedding.open_blocking(
        cluster,
        node,
        machines=machines,
        url=url,
        exit_on_failure=exit_on_failure,
        data=data,
        peers=peers,
        listen=listen,
        http=http,
        archive=archive,
        **tls,
    )
