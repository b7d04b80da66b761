"""A cluster that was founded for several machines: what each of them needs, in one directory."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from paxos.cluster import FILE_NAME, ClusterFile, dump, write_durably
from paxos.core.ids import NodeId
from paxos.net.peer_identity import Role
from paxos.security.authority import Authority, joining


def part_by_machine(cluster: ClusterFile) -> dict[NodeId, Path]:
    """Move each founding node into a directory of its own beside the cluster file.

    It has the node's data, a cluster file, and the certificates that its machine needs. Nothing is
    left here that could be started a second time. Only for a cluster that has never run.

    Returns:
        The directories.

    Raises:
        OSError: One could not be made.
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
