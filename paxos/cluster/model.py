"""The contents of ``cluster.toml``: nodes, state machines and settings."""

from __future__ import annotations

import json
import re
import textwrap
from collections.abc import Mapping
from dataclasses import Field, dataclass, field, fields, replace
from pathlib import Path
from typing import Any, Literal, NamedTuple

import transports
from paxos.cluster.lineage import Lineage, Origin
from paxos.core.config import (
    ALPHA,
    FEATURE_CONFIRMATION,
    Configuration,
    Configurations,
    Member,
    Part,
)
from paxos.core.consensus.quorum import Quorums
from paxos.core.errors import ConfigurationInvalid
from paxos.core.ids import NodeId, Voter
from paxos.core.limits import Limits, Timing
from paxos.runtime.options import NodeOptions
from paxos.security.settings import TlsSettings
from paxos.storage.base import Identity
from transports.tls_only import is_encrypted, to_tls_url

FILE_NAME = "cluster.toml"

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

TUNING_TABLES = {
    "limits": fields(Limits),
    "timing": fields(Timing),
    "serving": fields(NodeOptions),
}
"""The declarations of the optional keys, by table."""

SETTING_FIELDS = {each.name: each for table in TUNING_TABLES.values() for each in table}
"""The declaration of each optional key; see ``paxos.core.settings``."""


def _comment_of(declaration: Field[Any]) -> str:
    """Return the manual's description of a key as plain text, in lines that fit the file."""
    text = re.sub(r"\[([^]]+)\]\([^)]+\)", r"\1", declaration.metadata["comment"]).replace("`", "")
    return "\n# ".join(textwrap.wrap(f"{text}. Default: {json.dumps(declaration.default)}", 98))


KEYS: Mapping[str, Mapping[str, str]] = {
    "": {
        "cluster": "cluster ID, 32 random hex digits; keeps different clusters apart",
        "alpha": "maximum slots in flight, default 64; must match on all nodes, never edit",
        "feature": "feature level at bootstrap, default 1; never edit",
        "storage": 'storage back end: "segments" (default) or "sqlite"',
    },
    "nodes": {
        "id": "node ID: 1, 2, 3, ... without gaps; never reused for another node",
        "url": "address for peers and clients: tcp://host:port, or tls://, ws://, wss://",
        "data": "data directory, relative to this file",
        "incarnation": "random ID of the data directory; a recreated directory does not match",
        "part": 'role at bootstrap: "voter" (default), "witness" (votes, no state) or "learner"',
        "http": "host:port of this node's monitoring endpoints; default: serving.http",
    },
    "joined": {
        "id": "node ID, above those in [[nodes]]; assigned by 'paxos member add'",
        "url": "address on which the node listens",
        "data": "data directory, relative to this file",
        "incarnation": "random ID of the data directory",
        "part": 'role to join as: "voter" (default; starts as a learner) or "witness"',
        "http": "host:port of this node's monitoring endpoints; default: serving.http",
    },
    **{
        table: {each.name: _comment_of(each) for each in settings}
        for table, settings in TUNING_TABLES.items()
    },
    "machines": {},
    "origin": {
        "cluster": "the cluster whose state this one was restored from; never edit this table",
        "slot": "the last slot of that state",
        "urls": "the URLs of that cluster",
        "is_successor": "true if this cluster replaces that one, false if it is a copy",
        "created_at": "the time of the restore, in microseconds since 1970",
        "line": "the clusters that a successor replaces: that one, and its other generations",
        "root": "the ancestor that started empty",
        "points": "the times and slots that were restored, which PAXOS_RESTORE never repeats",
    },
}
"""The comment written above each key in the cluster file: its unit, default and purpose.

The ``machines`` table has no entries here because it accepts any key.
"""


LATER_KEYS = frozenset(key for key, each in SETTING_FIELDS.items() if each.metadata["omit_default"])
"""Keys that are written as comments while they have their default value.

A node refuses a file with an unknown key, so this lets the previous release read a new file.
"""


SECRET_KEYS = frozenset(key for key, each in SETTING_FIELDS.items() if each.metadata["secret"])
"""Keys whose values must never appear in an error message."""


class ClusterFileInvalid(ConfigurationInvalid):
    """The cluster file is invalid. The message names the file, the key and the fix."""


class Override(NamedTuple):
    """Where the value of a key comes from, and the value in the file that it hides."""

    source: str
    stored: Any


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
        feature: The feature level of the initial configuration. The default is 11 in every release,
            because a program that builds this object must describe the same log after an upgrade.
        joined: Nodes added later, sorted by ID: the node that owns this file, and peers that it can
            contact.
        tls: The certificate locations, or None if the cluster does not use TLS.
        origin: What the cluster was restored from, or None if it started empty.
        overrides: The keys whose values come from this process's arguments and variables.
        ignored_variables: Why each of this process's invalid variables has no effect.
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
    feature: int = FEATURE_CONFIRMATION
    joined: tuple[NodeEntry, ...] = ()
    tls: TlsSettings | None = None
    origin: Origin | None = None
    overrides: Mapping[str, Override] = field(default_factory=dict, repr=False)
    ignored_variables: Mapping[str, str] = field(default_factory=dict, repr=False)

    def without_overrides(self) -> ClusterFile:
        """Return the settings as the file has them. Only these may be stored or passed on."""
        tables = {}
        for name, declarations in TUNING_TABLES.items():
            keys = [each.name for each in declarations if each.name in self.overrides]
            stored = {key: self.overrides[key].stored for key in keys}
            tables[name] = replace(getattr(self, name), **stored)
        return replace(self, **tables, overrides={}, ignored_variables={})

    @property
    def lineage(self) -> Lineage:
        """The cluster's ID and origin."""
        return Lineage(self.cluster, self.origin)

    @property
    def entries(self) -> tuple[NodeEntry, ...]:
        """All nodes in the file, sorted by ID."""
        return (*self.nodes, *self.joined)

    @property
    def requires_tls(self) -> bool:
        """Whether every connection must use TLS.

        This is the case if the file has a ``[tls]`` table that does not set ``plain = true``.
        """
        return self.tls is not None and not self.tls.plain

    @property
    def urls(self) -> dict[NodeId, str]:
        """The URL that clients dial for each node, as of when the file was written."""
        if not self.requires_tls:
            return {entry.id: entry.url for entry in self.entries}
        return {entry.id: to_tls_url(entry.url) for entry in self.entries}

    def listens(self, node: NodeId, url: str | None = None) -> str:
        """Return the URL on which ``node`` listens: ``url`` if one is given, else the file's.

        A secure cluster listens with TLS even if that URL is ``tcp://`` or ``ws://``.

        Raises:
            ClusterFileInvalid: The cluster requires TLS, and the URL is a Unix socket.
        """
        configured_url = self.node(node).url
        listen_url = self.member_url(url or configured_url)
        return (
            to_tls_url(listen_url)
            if self.tls is not None or is_encrypted(configured_url)
            else listen_url
        )

    def member_url(self, url: str) -> str:
        """Return ``url`` with a TLS scheme if the cluster requires TLS, otherwise unchanged.

        Raises:
            ClusterFileInvalid: TLS is required, and the URL is a Unix socket.
        """
        if not self.requires_tls:
            return url
        if url.strip().lower().startswith("unix:"):
            raise ClusterFileInvalid(
                f"{url}: a Unix socket cannot verify certificates, but {self.path} requires them;"
                " use a tls:// or wss:// URL"
            )
        return to_tls_url(url)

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
        if "http" in self.overrides:
            return self.serving.http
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
