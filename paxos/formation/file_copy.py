"""The rule for a log whose files are copies; ``paxos.storage.end_mark`` detects them.

A directory that was moved to another disk looks exactly like last night's backup of it, and a
backup lacks the latest votes. So a copy votes only once an operator has confirmed the move. A
cluster of one needs no confirmation, because no other node relies on its votes.
"""

from __future__ import annotations

import shlex
from pathlib import Path

from paxos.cluster import ClusterFile
from paxos.core.ids import NodeId
from paxos.formation.files import describe_damage, read_configuration, wrap_storage_errors
from paxos.storage.base import StorageError
from paxos.storage.end_mark import is_file_copy


def describe_file_copy(
    cluster_file: Path, node: NodeId, url: str, other_fix: str, damage: str
) -> str:
    """Return why a copied log does not open. ``other_fix`` says what to do with an older copy.

    ``damage`` is the corruption that hides whether the log is that of a cluster of one, if any.
    """
    corruption = damage and (
        f", and is corrupt ({damage}). An intact copy of a cluster of one needs no confirmation, so"
        " copy the original again. If that is gone or corrupt too, run `paxos scrub` on this copy,"
        " which names the next step"
    )
    command = f"paxos member update {node} --url {url} --config {shlex.quote(str(cluster_file))}"
    return (
        f"{cluster_file.parent} has a file copy of the log of node {node}, which may lack its"
        f" latest votes{corruption}. If you moved the directory after this node's last run, confirm"
        f" that on this host: `{command}`. Never confirm a backup, or a copy of a running node:"
        f" {other_fix}. If most nodes have only such copies, see `paxos recover --help`"
    )


def require_original(file: ClusterFile, node: NodeId) -> None:
    """Raise ``StorageError`` for the copied log of a node that cannot replace itself."""
    log = file.data_directory(node)
    with wrap_storage_errors(log):
        if not is_file_copy(log, file.identity(node)):
            return
    latest = read_configuration(file, node)
    if latest is None or latest.nodes != (node,):
        fix = f"replace the node with `paxos member replace {node} --url URL NEW_DIRECTORY`"
        damage = describe_damage(file, node) if len(file.entries) == 1 else ""
        raise StorageError(describe_file_copy(file.path, node, file.urls[node], fix, damage))
