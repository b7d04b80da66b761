"""Splitting a newly bootstrapped cluster into one directory per host."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from paxos.cluster import FILE_NAME, ClusterFile, dump, write_durably
from paxos.core.ids import NodeId
from paxos.net.peer_identity import Role
from paxos.security.authority import Authority, joining_node_settings


def split_by_host(cluster: ClusterFile) -> dict[NodeId, Path]:
    """Move each initial node into its own directory next to the cluster file.

    Each directory gets the node's data, a cluster file and the certificates for its host. The data
    is moved rather than copied, so a node cannot be started twice. Use this only on a cluster that
    has never run.

    Returns:
        The directory of each node.

    Raises:
        OSError: A directory could not be created.
    """
    directories = {}
    authority = Authority(cluster.path.parent, cluster.cluster)
    for entry in cluster.nodes:
        directory = directories[entry.id] = cluster.path.parent / f"machine-{entry.id}"
        directory.mkdir()
        node_cluster_file = cluster
        if cluster.tls is not None and not cluster.tls.secret:
            node_cluster_file = replace(cluster, tls=joining_node_settings(cluster.tls, entry.id))
            authority.copy_trust_files(cluster.tls, directory)
            certificate = authority.path(Role.NODE, str(entry.id))
            certificate.rename(authority.path(Role.NODE, str(entry.id), directory))
        cluster.data_directory(entry.id).rename(directory / entry.data)
        write_durably(directory / FILE_NAME, dump(node_cluster_file))
    return directories
