"""The directory of a node that starts from a peer list, and the order of its durable writes.

| entry             | meaning                                                              |
|-------------------|----------------------------------------------------------------------|
| ``candidate``     | the node has no log to open; holds its incarnation and its record    |
| ``cluster.toml``  | as ``paxos member add`` writes it                                    |
| ``node-N``        | the log                                                              |
| ``joining``       | the node has a log, and has yet to get its vote                      |
| ``node-N.old``    | the log of a predecessor, kept for ``paxos recover``                 |

Invariant: a log is created only while ``candidate`` exists, and opened only after it is gone.
Otherwise, deleting ``node-N`` would yield a voter that has forgotten its votes.
"""

from __future__ import annotations

import re
from dataclasses import replace
from random import Random

from paxos.cluster import FILE_NAME, ClusterFile, dump
from paxos.core.errors import ConfigurationInvalid
from paxos.core.ids import NodeId
from paxos.formation.files import NodeFileSystem
from paxos.formation.messages import (
    BootstrapRecord,
    Candidate,
    FormatInvalid,
    decode_candidate,
    encode_candidate,
)
from paxos.formation.records import file_from_record, inherited_settings, record_from_file
from paxos.formation.rules import Formation, Install, Placement, address
from paxos.storage.base import DataDamaged, StorageError, WrongIdentity
from paxos.storage.directory import IDENTITY_FILE_NAME

CANDIDATE_FILE = "candidate"
JOINING_FILE = "joining"
OLD_LOG_SUFFIX = ".old"

OLD_LOGS_MAX = 2
"""A node with this many old logs stops instead of replacing itself: its disk is probably faulty."""

_LOG_NAME_PATTERN = re.compile(r"node-\d+")


class NodeDirectory:
    """The durable state of one node. It reads the directory, and gives an empty one an incarnation.

    Args:
        files: The locked directory.
        placement: The node's URL and peers.
        defaults: A file without nodes. It supplies the path, and the settings until the directory
            has a ``cluster.toml``.
        rng: The source of incarnations and cluster IDs.

    Attributes:
        file: The directory's cluster file, or ``defaults``.
        node: The ID of the log to open, or None while the node is a candidate.
        me: The node's incarnation and record.

    Raises:
        ConfigurationInvalid: The directory belongs to another cluster or to several nodes.
        StorageError: The directory is corrupt or cannot be written.
    """

    def __init__(
        self, files: NodeFileSystem, placement: Placement, defaults: ClusterFile, rng: Random
    ) -> None:
        self._files = files
        self._placement = placement
        self._rng = rng
        self._path = defaults.path.parent
        self.file = files.load() if files.exists(FILE_NAME) else defaults
        self.node: NodeId | None = None
        self._check_cluster(self.file.cluster)
        if files.exists(CANDIDATE_FILE):
            self.me = self._read_candidate()
            self._check_candidate()
        elif not self.file.nodes:
            self._reject_orphaned_logs()
            self._write_candidate(Candidate(self._new_incarnation()))
        elif (node := self._find_log()) is not None:
            self._assume_identity(node)
        else:
            self.abandon_log(
                WrongIdentity(
                    f"{self._path} has a {FILE_NAME}, but its log is gone. Restore a backup, or"
                    " empty the directory to start a new, empty cluster"
                )
            )

    @property
    def is_joining(self) -> bool:
        """Whether the node has a log, and has yet to get its vote."""
        return self.node is not None and self._files.exists(JOINING_FILE)

    def formation(self) -> Formation:
        """Return the rules for the current state, without any answers."""
        settings = inherited_settings(self.file)
        return Formation(self._placement, self.me, settings, self._rng, is_joining=self.is_joining)

    def bind_to_cluster(self, record: BootstrapRecord) -> None:
        """Bind the candidate to a cluster for good."""
        file_from_record(record, self.file)  # an invalid record must not be stored
        self._write_candidate(self.me._replace(record=record))

    def install(self, step: Install) -> None:
        """Turn the candidate into a node with a log. After a crash, this starts over."""
        assert self.me.record is not None
        files, node = self._files, step.member.node
        file = file_from_record(self.me.record, self.file, step.members)
        own_log_path = file.node(node).data
        for name in files.names():
            if name == own_log_path:
                files.remove(name)  # from an interrupted attempt, so it was never opened
            elif _LOG_NAME_PATTERN.fullmatch(name):
                files.rename(name, f"{name}{OLD_LOG_SUFFIX}")
        files.create_log(file, node)
        files.write(FILE_NAME, dump(file))
        files.rename(CANDIDATE_FILE, JOINING_FILE)
        self.file = file
        self._assume_identity(node)

    def finish_joining(self) -> None:
        """Record that the node has got its vote."""
        self._files.remove(JOINING_FILE)

    def abandon_log(self, cause: StorageError) -> None:
        """Become a candidate with a new incarnation, in the same cluster. The log is kept.

        Raises:
            StorageError: ``cause``, if the node has no peers, or has done this too often.
        """
        if len(self._placement.peers) == 1:
            raise cause
        old = [name for name in self._files.names() if name.endswith(OLD_LOG_SUFFIX)]
        if len(old) >= OLD_LOGS_MAX:
            raise DataDamaged(
                f"{self._path}: this node has already replaced itself {len(old)} times, so check"
                f" its disk. To let it do so again, delete {' and '.join(old)}. The cause: {cause}"
            ) from cause
        own_address = address(self._placement.url)
        was_member = any(address(entry.url) == own_address for entry in self.file.entries)
        self._write_candidate(
            Candidate(self._new_incarnation(), record_from_file(self.file), was_member)
        )
        self.node = None

    def record_machines(self, machines: dict[str, str]) -> None:
        """Update ``[machines]``, from which ``paxos recover`` learns what the log needs."""
        if machines != self.file.machines:
            self.file = replace(self.file, machines=machines)
            self._files.write(FILE_NAME, dump(self.file))

    def _assume_identity(self, node: NodeId) -> None:
        self.node = node
        self.me = Candidate(self.file.node(node).incarnation, record_from_file(self.file))

    def _write_candidate(self, candidate: Candidate) -> None:
        self._files.write(CANDIDATE_FILE, encode_candidate(candidate))
        self.me = candidate

    def _new_incarnation(self) -> int:
        return self._rng.getrandbits(62) + 1

    def _read_candidate(self) -> Candidate:
        try:
            return decode_candidate(self._files.read(CANDIDATE_FILE))
        except FormatInvalid as error:
            raise DataDamaged(
                f"{self._path / CANDIDATE_FILE} is corrupt ({error}). This node has not voted"
                " since it"
                " wrote the file: delete it, and restart the node"
            ) from error

    def _check_candidate(self) -> None:
        """Refuse a directory into which another node's files were copied, such as a restore."""
        cluster = self.me.record.cluster if self.me.record else ""
        self._check_cluster(cluster)
        if self.file.nodes and self.file.cluster != cluster:
            raise ConfigurationInvalid(
                f"{self._path} has the {FILE_NAME} of cluster {self.file.cluster}, and a file"
                f" '{CANDIDATE_FILE}' from before: delete that file to use the cluster's data"
            )
        if not cluster:
            self._reject_orphaned_logs()

    def _check_cluster(self, cluster: str) -> None:
        expected = self._placement.cluster
        if expected and cluster and cluster != expected:
            raise ConfigurationInvalid(
                f"{self._path} belongs to cluster {cluster}, not to {expected}: correct the cluster"
                " ID, or empty the directory to join that cluster"
            )

    def _reject_orphaned_logs(self) -> None:
        """Refuse to treat a directory as empty while it has data."""
        if self._files.exists(IDENTITY_FILE_NAME):
            raise ConfigurationInvalid(
                f"{self._path} is the log of a node: use the directory that has its {FILE_NAME},"
                " usually the parent directory"
            )
        if logs := list(filter(_LOG_NAME_PATTERN.fullmatch, self._files.names())):
            raise ConfigurationInvalid(
                f"{self._path} has the log {logs[0]}, but no {FILE_NAME}: put that file back, or"
                f" move {logs[0]} elsewhere to start as an empty node"
            )

    def _find_log(self) -> NodeId | None:
        entries = [
            e for e in self.file.entries if self._files.exists(f"{e.data}/{IDENTITY_FILE_NAME}")
        ]
        if len(entries) > 1:
            raise ConfigurationInvalid(
                f"{self._path} has the logs of several nodes"
                f" ({', '.join(e.data for e in entries)})."
                f" Give each node a directory of its own, with its log and a copy of {FILE_NAME}"
            )
        return entries[0].id if entries else None
