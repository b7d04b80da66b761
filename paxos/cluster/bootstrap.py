"""Bootstrapping a cluster: its ``cluster.toml``, data directories and certificates."""

from __future__ import annotations

import contextlib
import os
import secrets
import shutil
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

import transports
from paxos.cluster.model import (
    FILE_NAME,
    FOUNDERS_MAX,
    ClusterFile,
    ClusterFileInvalid,
    NodeEntry,
    StorageKind,
)
from paxos.cluster.reader import parse
from paxos.cluster.writer import dump, write_durably
from paxos.core.ids import NodeId
from paxos.runtime.options import NodeOptions
from paxos.security import authority

# --- founding -----------------------------------------------------------------------------------


def found(
    directory: str | os.PathLike[str],
    *,
    replicas: int,
    machines: Mapping[str, str],
    transport: str = "tcp",
    base_port: int = 7001,
    storage: StorageKind = "segments",
    secure: bool = False,
    hosts: Sequence[str] = (),
    http: str = "",
) -> ClusterFile:
    """Found a cluster: draw its id, make every node's data directory, then write the file.

    The file is written last, so that a directory with a cluster file is a complete cluster. After
    a failure nothing that was made here is left.

    Args:
        directory: Must be empty or absent.
        replicas: How many nodes; 3 and 5 are sensible.
        machines: ``module:Class`` of each state machine, by name.
        transport: The scheme of the nodes' URLs, "tcp" or "ws".
        base_port: Node 1 listens on this port of 127.0.0.1, the others on those after it.
        storage: What keeps the logs.
        secure: Whether connections are encrypted: with an authority and certificates of its own.
        hosts: The machine of each node, where they are several: all listen on ``base_port`` there.
        http: Host and port of each node's pages for monitoring; empty for none. Nodes on one
            machine take this port and those after it.

    Raises:
        MakingUnavailable: It is to be secure, and what makes certificates is not installed.
        ClusterFileInvalid: The directory is not empty, or an argument makes no sense.
        StorageError: A data directory could not be made.
        OSError: The directory or the file could not be written.
    """
    directory = Path(directory)
    if directory.exists() and (not directory.is_dir() or any(directory.iterdir())):
        raise ClusterFileInvalid(
            f"{directory}: is not an empty directory; name one that is empty or does not exist"
        )
    if not 1 <= replicas <= FOUNDERS_MAX:
        raise ClusterFileInvalid(f"replicas must lie between 1 and {FOUNDERS_MAX}, not {replicas}")
    if secure:
        transport = transports.ENCRYPTED_AS[transport]
    where = [f"127.0.0.1:{base_port + node}" for node in range(replicas)]
    if hosts:
        where = [f"{host}:{base_port}" for host in hosts]
    nodes = tuple(
        NodeEntry(
            node,
            f"{transport}://{where[node - 1]}",
            f"node-{node}",
            secrets.randbelow(2**62) + 1,
        )
        for node in range(1, replicas + 1)
    )
    cluster = ClusterFile(
        directory / FILE_NAME,
        secrets.token_hex(16),
        nodes,
        dict(machines),
        storage=storage,
        tls=authority.FIRST_SETTINGS if secure else None,
        serving=NodeOptions(http=http),
    )
    # What we write must be what we would read; also checks every argument at one place.
    text = dump(cluster)
    cluster = parse(text, cluster.path)
    if http and not hosts and replicas > 1:
        text = dump(_with_pages_apart(cluster))
        cluster = parse(text, cluster.path)
    directory.mkdir(parents=True, exist_ok=True)
    try:
        for entry in nodes:
            create_data_directory(cluster, entry.id)
        if secure:
            authority.Authority(directory, cluster.cluster).found(cluster.urls)
        write_durably(cluster.path, text)
    except BaseException:
        for entry in nodes:
            shutil.rmtree(cluster.data_directory(entry.id), ignore_errors=True)
        shutil.rmtree(directory / authority.DIRECTORY, ignore_errors=True)
        with contextlib.suppress(FileNotFoundError):
            cluster.path.unlink()
        raise
    return cluster


def _with_pages_apart(cluster: ClusterFile) -> ClusterFile:
    host, _, first = cluster.serving.http.rpartition(":")
    ports = enumerate(cluster.nodes, int(first))
    nodes = tuple(replace(entry, http=f"{host}:{port}") for port, entry in ports)
    return replace(cluster, nodes=nodes, serving=replace(cluster.serving, http=""))


def create_data_directory(cluster: ClusterFile, node: NodeId) -> None:
    """Make the data directory of ``node``: identity and first batch, durable.

    Raises:
        StorageError: It exists, or could not be made.
    """
    if cluster.storage == "sqlite":
        from paxos.storage import sqlite

        directory, identity = cluster.data_directory(node), cluster.identity(node)
        sqlite.create(directory, identity, feature=cluster.feature)
    else:
        from paxos.storage import segments

        segments.create(cluster.data_directory(node), cluster.identity(node))
