"""The cluster file: who the nodes are, where they listen and keep their data, and every bound.

Owns the meaning of ``cluster.toml``: it is read, checked and written nowhere else. A file that
could not be run safely is refused here, with a text that names the file, the table, the key and
what to do. Knows nothing of trio, transports or how a node runs.

Its nodes are the founding ones, and with ``alpha`` and ``feature`` they are history: the founding
configuration, from which the log goes on. They are never edited, and every node has the same. Who
is a member today stands in the log. A node that joined later has a file of its own, which names it,
and whom it may look for, under ``[[joined]]``: that only says where to begin.
"""

from paxos.cluster.bootstrap import create_data_directory, found
from paxos.cluster.model import (
    ALPHA,
    FILE_NAME,
    FOUNDERS_MAX,
    FRAME_SLACK,
    HOST_AND_PORT,
    KEYS,
    LATER_KEYS,
    SECRET_KEYS,
    ClusterFile,
    ClusterFileInvalid,
    NodeEntry,
    PartName,
    StorageKind,
)
from paxos.cluster.reader import load, parse
from paxos.cluster.writer import dump, with_tls, write_durably

__all__ = [
    "ALPHA",
    "FILE_NAME",
    "FOUNDERS_MAX",
    "FRAME_SLACK",
    "HOST_AND_PORT",
    "KEYS",
    "LATER_KEYS",
    "SECRET_KEYS",
    "ClusterFile",
    "ClusterFileInvalid",
    "NodeEntry",
    "PartName",
    "StorageKind",
    "create_data_directory",
    "dump",
    "found",
    "load",
    "parse",
    "with_tls",
    "write_durably",
]
