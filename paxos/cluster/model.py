"""The contents of ``cluster.toml``: nodes, state machines and settings."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

import transports
from paxos.core.config import (
    FEATURE,
    Configuration,
    Configurations,
    Member,
    Part,
)
from paxos.core.errors import ConfigurationInvalid
from paxos.core.ids import NodeId, Voter
from paxos.core.limits import Limits, Timing
from paxos.core.quorum import Quorums
from paxos.runtime.options import NodeOptions
from paxos.security.settings import TlsSettings
from paxos.storage.base import Identity
from transports.tls_only import encrypted, is_encrypted

FILE_NAME = "cluster.toml"

ALPHA = 64
"""The default number of slots in flight: enough to pipeline writes across a WAN round trip."""

FOUNDERS_MAX = 9
"""Maximum number of nodes at bootstrap.

More voters slow down every decision for little gain in reliability. A cluster can later grow to
``paxos.core.config.NODES_MAX`` members.
"""

FRAME_SLACK = 64 * 1024
"""Bytes reserved in a frame for everything except the values it carries."""

HOST_AND_PORT = ("tcp", "ws", *transports.ENCRYPTED)
"""The schemes whose URLs consist of a host and a port."""


StorageKind = Literal["segments", "sqlite"]

PartName = Literal["voter", "witness", "learner"]


KEYS: Mapping[str, Mapping[str, str]] = {
    "": {
        "cluster": "32 hex digits, drawn once; keeps nodes of different clusters apart",
        "alpha": "slots, default 64: how many may be in flight; the same on all nodes, for ever",
        "feature": "what the founding nodes understood, default 1; never edited",
        "storage": '"segments" or "sqlite", default "segments": what keeps each node\'s log',
    },
    "nodes": {
        "id": "1, 2, 3, ... without a gap; never used again for another machine",
        "url": "tcp://host:port, or tls://, ws://, wss://: replicas and clients connect here",
        "data": "directory of the node's log, relative to this file",
        "incarnation": "drawn when the directory was made; a copied or re-made one does not match",
        "part": '"voter" (default), "witness" (votes, keeps no state) or "learner", at founding',
        "http": "host:port of this node's pages for monitoring; default: what all nodes have",
    },
    "joined": {
        "id": "above those of [[nodes]]; given by 'paxos member add'",
        "url": "where it listens, or where this node may look for it",
        "data": "directory of its log, relative to this file",
        "incarnation": "drawn when its directory was made",
        "part": '"voter" (default, a learner first) or "witness": as which it joins',
        "http": "host:port of this node's pages for monitoring; default: what all nodes have",
    },
    "limits": {
        "command_bytes_max": "bytes, default 2 MiB: one command; larger ones are refused",
        "submission_bytes_max": "bytes, default 4 MiB: one client frame of commands",
        "batch_bytes_max": "bytes, default 1 MiB: one slot; bounds a disk write and a frame",
        "pending_bytes_max": "bytes, default 64 MiB: what a leader holds before it says overloaded",
        "promise_bytes_max": "bytes, default 1 MiB: values in one frame of an election or catch-up",
        "sessions_max": "default 10,000, the same on all nodes: the least recently used goes first",
        "session_requests_max": "default 10,000, the same on all nodes: one client's open requests",
        "reads_max": "default 10,000: reads that wait, per client connection",
        "watches_max": "default 1,000: watches that wait, per client connection",
        "routes_max": "default 8: sessions whose results one client connection waits for",
        "snapshot_log_bytes": "bytes, default 8 MiB, the same on all nodes: one snapshot for each",
        "snapshot_entries": "slots, default 100,000, the same on all nodes: one snapshot for each",
        "kept_entries": "slots, default 10,000: kept below a snapshot for nodes a little behind",
        "kept_bytes": "bytes, default 8 MiB: the same in bytes; whichever is less",
        "snapshot_chunk_bytes": "bytes, default 1 MiB: a snapshot goes to a peer in such pieces",
    },
    "timing": {
        "heartbeat_interval_s": "seconds, default 0.1: several fit into an election timeout",
        "election_timeout_s": "seconds, default 0.5: well above the slowest sync and round trip",
        "resend_interval_s": "seconds, default 0.2: what was not answered is sent again",
        "notice_interval_s": "seconds, default 0.02: followers of an idle leader learn this late",
    },
    "serving": {
        "sync": '"inline" (default) or "thread": a thread keeps a node with a slow disk answering',
        "clients_max": "connections, default 1,000: one more is closed with a reason",
        "client_unsent_bytes_max": "bytes, default 16 MiB: a client that reads slower is cut off",
        "peer_unsent_bytes_max": "bytes, default 32 MiB: above it frames to that peer are dropped",
        "disk_retry_s": "seconds, default 1: how often a full disk is looked at again",
        "snapshot_slice_s": "seconds, default 0.002: a snapshot is made in slices of this length",
        "snapshot_pause_s": "seconds, default 0.004: between two slices, left to clients and peers",
        "snapshot_bytes_per_s": "bytes a second, default 512 MiB: snapshots served to all together",
        "snapshot_unsent_bytes_max": "bytes, default 512 KiB: above it no piece leaves",
        "unfinished_bytes_max": "bytes, default 128 MiB: clients' frames that have not come whole",
        "frame_timeout_s": "seconds, default 30: a client whose frame takes longer is cut off",
        "origins": 'web pages that may connect by ws://, like ["https://a.example"]; default none',
        "http": '"host:port" of /metrics, /healthz, /readyz, like "127.0.0.1:9101"; default none',
        "forwarded_by": 'proxies whose X-Forwarded-For counts, like ["10.0.0.5"]; default none',
        "connect_proxy": '"http://user:password@host:port" to dial out through; default none',
        "http_values": '"show" or "hide" stored values on the dashboard; "auto" hides if secure',
    },
    "machines": {},
}
"""The comment written for each key: unit, default and purpose. "machines" accepts any key."""


LATER_KEYS = frozenset(
    {
        "unfinished_bytes_max",
        "frame_timeout_s",
        "origins",
        "http",
        "forwarded_by",
        "connect_proxy",
        "http_values",
    }
)
"""Keys that release 0.2.0 does not support.

While they have their default value they are written as comments, so that a 0.2.0 node can still
read the file.
"""


SECRET_KEYS = frozenset({"connect_proxy"})
"""Keys whose values must never appear in an error message."""


class ClusterFileInvalid(ConfigurationInvalid):
    """The cluster file is invalid. The message names the file, the key and the fix."""


@dataclass(frozen=True, slots=True)
class NodeEntry:
    """One node in the cluster file.

    ``data`` is the path as written, relative to the file unless it is absolute. ``part`` is the
    role that the node had at bootstrap, or for which its directory was created when it joined.
    """

    id: NodeId
    url: str
    data: str
    incarnation: int
    part: PartName = "voter"
    http: str = ""


@dataclass(frozen=True, slots=True)
class ClusterFile:
    """A validated cluster file.

    Attributes:
        path: The file's path. Data directories are relative to its directory.
        cluster: The cluster ID, 32 hex digits.
        alpha: The maximum number of slots in flight, fixed at bootstrap.
        nodes: The initial nodes, sorted by ID from 1 to N.
        limits: The protocol's size and count limits.
        timing: The protocol's intervals and timeouts.
        serving: The options of each node's runtime.
        machines: ``module:Class`` of each state machine, by name.
        storage: The storage back end. "memory" is only for ``paxos.memory_cluster``.
        feature: The feature level of the initial configuration.
        joined: Nodes added later, sorted by ID: the node that owns this file, and peers that it can
            contact.
        tls: The certificate locations, or None if the cluster does not use TLS.
    """

    path: Path
    cluster: str
    nodes: tuple[NodeEntry, ...]
    machines: Mapping[str, str]
    alpha: int = ALPHA
    limits: Limits = field(default_factory=Limits)
    timing: Timing = field(default_factory=Timing)
    serving: NodeOptions = field(default_factory=NodeOptions)
    storage: StorageKind | Literal["memory"] = "segments"
    feature: int = FEATURE
    joined: tuple[NodeEntry, ...] = ()
    tls: TlsSettings | None = None

    @property
    def entries(self) -> tuple[NodeEntry, ...]:
        """All nodes in the file, sorted by ID."""
        return (*self.nodes, *self.joined)

    @property
    def requires_tls(self) -> bool:
        """Whether every connection must use TLS: there is a ``[tls]``, without ``plain = true``."""
        return self.tls is not None and not self.tls.plain

    @property
    def urls(self) -> dict[NodeId, str]:
        """The URL that clients dial for each node, as of when the file was written."""
        if not self.requires_tls:
            return {entry.id: entry.url for entry in self.entries}
        return {entry.id: encrypted(entry.url) for entry in self.entries}

    def listens(self, node: NodeId, url: str | None = None) -> str:
        """Return the URL on which ``node`` listens: ``url`` if one is given, else the file's.

        A secure cluster listens with TLS even if that URL is ``tcp://`` or ``ws://``.

        Raises:
            ClusterFileInvalid: The cluster requires TLS, and the URL is a Unix socket.
        """
        own = self.node(node).url
        chosen = self.member_url(url or own)
        return encrypted(chosen) if self.tls is not None or is_encrypted(own) else chosen

    def member_url(self, url: str) -> str:
        """Return ``url`` with a TLS scheme if the cluster requires TLS, otherwise unchanged.

        Raises:
            ClusterFileInvalid: TLS is required, and the URL is a Unix socket.
        """
        if not self.requires_tls:
            return url
        if url.strip().lower().startswith("unix:"):
            raise ClusterFileInvalid(
                f"{url}: a Unix socket checks no certificates, and {self.path} requires them:"
                " use a tls:// or wss:// URL"
            )
        return encrypted(url)

    def node(self, node: NodeId) -> NodeEntry:
        """Return the entry of ``node``.

        Raises:
            ClusterFileInvalid: The file has no such node.
        """
        for entry in self.entries:
            if entry.id == node:
                return entry
        raise ClusterFileInvalid(
            f"{self.path}: there is no node {node}; the file has nodes 1 to {len(self.nodes)}"
            + "".join(f" and {entry.id}" for entry in self.joined)
        )

    def voter(self, node: NodeId) -> Voter:
        """Return the ID and incarnation of ``node``."""
        return Voter(node, self.node(node).incarnation)

    def identity(self, node: NodeId) -> Identity:
        """Return the identity that the data directory of ``node`` must have."""
        return Identity(self.cluster, node, self.node(node).incarnation)

    def http(self, node: NodeId) -> str:
        """Return ``host:port`` of the monitoring endpoints of ``node``, or ``""`` for none."""
        return self.node(node).http or self.serving.http

    def data_directory(self, node: NodeId) -> Path:
        """Return the data directory of ``node``."""
        return self.path.parent / self.node(node).data

    def configurations(self) -> Configurations:
        """Return the initial membership configuration, which uses majority quorums."""
        members = tuple(
            Member(each.id, each.incarnation, Part[each.part.upper()], each.url)
            for each in self.nodes
        )
        quorums = Quorums.majority([member.voter for member in members if member.part])
        return Configurations(Configuration(1, quorums, members, feature=self.feature), self.alpha)
