"""Splitting a newly bootstrapped cluster into one directory per host."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from paxos.cluster import FILE_NAME, ClusterFile, dump, write_durably
from paxos.core.ids import NodeId
from paxos.net.peer_identity import Role
from paxos.security.authority import Authority, joining


def part_by_machine(cluster: ClusterFile) -> dict[NodeId, Path]:
    """Move each initial node into its own directory next to the cluster file.

    Each directory gets the node's data, a cluster file and the certificates for its host. The data
    is moved rather than copied, so a node cannot be started twice. Use this only on a cluster that
    has never run.

    Returns:
        The directory of each node.

    Raises:
        OSError: A directory could not be created.
    """
    made = {}
    authority = Authority(cluster.path.parent, cluster.cluster)
    for entry in cluster.nodes:
        directory = made[entry.id] = cluster.path.parent / f"machine-{entry.id}"
        directory.mkdir()
        theirs = cluster
        if cluster.tls is not None:
            theirs = replace(cluster, tls=joining(cluster.tls, entry.id))
            authority.equip(cluster.tls, directory)
            own = authority.path(Role.NODE, str(entry.id))
            own.rename(authority.path(Role.NODE, str(entry.id), directory))
        cluster.data_directory(entry.id).rename(directory / entry.data)
        write_durably(directory / FILE_NAME, dump(theirs))
    return made
