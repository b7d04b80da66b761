"""The directory of a joining node, containing its cluster file and its data directory.

The cluster file is written last, so a directory that has one is complete and an interrupted command
can reuse it. The file lists the initial nodes unchanged, even if they have since been removed.
"""

from __future__ import annotations

import secrets
import shutil
from dataclasses import dataclass, replace
from pathlib import Path

from paxos import cluster as cluster_file
from paxos.cluster import FILE_NAME, ClusterFile, NodeEntry, PartName
from paxos.cluster.http_addresses import with_http_address
from paxos.core.config import Configuration, Member, Part
from paxos.core.ids import NodeId
from paxos.net.peer_identity import Role
from paxos.operations.membership_plans import DirectoryTaken
from paxos.security.authority import Authority, joining_node_settings, remove_trust_files
from paxos.storage.disk import is_empty_or_absent


@dataclass(frozen=True, slots=True)
class NewNode:
    """A joining node and its directory.

    Attributes:
        file: The node's own cluster file.
        entry: The node's entry in that file.
    """

    file: ClusterFile
    entry: NodeEntry

    def member(self, priority: int = 0) -> Member:
        """Return the node as a member: a witness, or otherwise initially a learner."""
        entry = self.entry
        role = Part.WITNESS if entry.part == "witness" else Part.LEARNER
        return Member(entry.id, entry.incarnation, role, entry.url, priority)


def make_directory(
    file: ClusterFile,
    configuration: Configuration,
    directory: Path,
    url: str,
    *,
    is_witness: bool = False,
    replaced_node: NodeId | None = None,
) -> NewNode:
    """Create the directory of the next node. On failure, the new files are deleted.

    Args:
        file: Any member's cluster file. It supplies the cluster ID, state machines and limits.
        configuration: The latest configuration. It supplies the node ID and the peers.
        directory: Must be empty or absent.
        url: The URL on which the node will listen.
        is_witness: Whether the node votes without storing application state.
        replaced_node: The node that it replaces, whose monitoring address it inherits.

    Raises:
        DirectoryTaken: The directory is not empty.
        ClusterFileInvalid: The URL is invalid.
        StorageError: The data directory could not be created.
        OSError: The directory or the file could not be written.
    """
    if not is_empty_or_absent(directory):
        raise DirectoryTaken(
            f"{directory} is not an empty directory", "Choose one that is empty or does not exist."
        )
    node = configuration.next_node
    role: PartName = "witness" if is_witness else "voter"
    incarnation = secrets.randbelow(2**62) + 1
    entry = NodeEntry(node, url, f"node-{node}", incarnation, role)
    members = _member_entries(file, configuration)
    # A node that reuses a URL also takes over the ports of the node that had it.
    entry = with_http_address(
        entry, file, [each for each in members if each.url != url], replaced_node
    )
    text = cluster_file.dump(_build_cluster_file(file, members, directory / FILE_NAME, entry))
    node_cluster_file = cluster_file.parse(text, directory / FILE_NAME)
    directory.mkdir(parents=True, exist_ok=True)
    try:
        cluster_file.create_data_directory(node_cluster_file, node)
        if file.tls is not None:
            authority = Authority(file.path.parent, file.cluster)
            authority.copy_trust_files(file.tls, directory)
            if authority.can_issue:
                authority.issue(Role.NODE, str(node), directory=directory)
        cluster_file.write_durably(node_cluster_file.path, text)
    except BaseException:
        clear_directory(NewNode(node_cluster_file, entry))
        raise
    return NewNode(node_cluster_file, node_cluster_file.node(node))


def _member_entries(file: ClusterFile, configuration: Configuration) -> list[NodeEntry]:
    """Return an entry for each member that has a URL."""
    http = {each.id: each.http for each in file.entries}
    return [
        NodeEntry(m.node, m.url, f"node-{m.node}", m.incarnation, http=http.get(m.node, ""))
        for m in configuration.members
        if m.url
    ]


def _build_cluster_file(
    file: ClusterFile, members: list[NodeEntry], path: Path, entry: NodeEntry
) -> ClusterFile:
    """Return the joining node's cluster file: the initial nodes, plus later members."""
    initial_ids = {each.id for each in file.nodes}
    others = [each for each in members if each.id not in initial_ids]
    tls = None if file.tls is None else joining_node_settings(file.tls, entry.id)
    return replace(file, path=path, joined=(*others, entry), tls=tls)


def load_directory(file: ClusterFile, directory: Path) -> NewNode | None:
    """Return the node that already owns a directory, or None if it has no cluster file.

    Args:
        file: A cluster file of the expected cluster.
        directory: A directory that an interrupted command may have created.

    Raises:
        DirectoryTaken: The directory belongs to another cluster or node.
        ClusterFileInvalid: Its cluster file is invalid.
    """
    path = directory / FILE_NAME
    if not path.exists():
        return None
    existing = cluster_file.load(path)
    if existing.cluster != file.cluster:
        raise DirectoryTaken(
            f"{path} belongs to cluster {existing.cluster}, not to {file.cluster}",
            "Choose an empty directory.",
        )
    if not existing.joined:
        raise DirectoryTaken(
            f"{path} is not the cluster file of a joining node", "Choose an empty directory."
        )
    return NewNode(existing, existing.joined[-1])


def clear_directory(node: NewNode) -> None:
    """Delete the files of a node that never joined, leaving its directory empty."""
    node.file.path.unlink(missing_ok=True)
    shutil.rmtree(node.file.data_directory(node.entry.id), ignore_errors=True)
    if node.file.tls is not None:
        remove_trust_files(node.file.tls, node.file.path.parent)
