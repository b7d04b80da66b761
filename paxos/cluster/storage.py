"""Opening the storage back end that a cluster file names."""

from __future__ import annotations

from typing import TYPE_CHECKING

from paxos.cluster import ClusterFile
from paxos.core.ids import NodeId

if TYPE_CHECKING:
    from paxos.storage.base import Identity, Storage
    from paxos.storage.memory import MemoryStorage


def open_storage(cluster: ClusterFile, node: NodeId) -> Storage:
    """Open the log of ``node`` for writing. Blocking.

    Raises:
        StorageError: The log is missing, belongs to another node, is in use, or is corrupt.
    """
    identity = cluster.identity(node)
    if cluster.storage == "memory":
        return _open_memory_storage(identity)
    directory = cluster.data_directory(node)
    if cluster.storage == "sqlite":
        from paxos.storage.sqlite import open_sqlite

        return open_sqlite(directory, identity)
    from paxos.storage.segments import open_segments

    return open_segments(directory, identity)


_memory_logs: dict[Identity, MemoryStorage] = {}
"""The logs of all in-memory clusters, kept across node restarts like a disk.

A node that restarted with an empty log would forget its votes and could undo decisions.
"""


def _open_memory_storage(identity: Identity) -> Storage:
    from paxos.storage.memory import MemoryStorage

    previous = _memory_logs.get(identity)
    log = MemoryStorage(identity) if previous is None else previous.reopen(identity)
    _memory_logs[identity] = log
    return log
