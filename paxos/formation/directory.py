"""The directory of a node that starts from a peer list, and the order of its durable writes.

| entry               | meaning                                                            |
|---------------------|--------------------------------------------------------------------|
| ``candidate``       | the node has no log to open; holds its incarnation and its record  |
| ``cluster.toml``    | as ``paxos member add`` writes it                                  |
| ``node-N``          | the log                                                            |
| ``node-N/home``     | the only URL at which the log may be opened                        |
| ``node-N/moved-to`` | a new URL, from ``paxos member update``                            |
| ``node-N/retired``  | why the log's cluster has stopped for good                         |
| ``node-N/alone``    | the log was restored, and no other voter is known to store it      |
| ``joining``         | the node has a log, and has yet to get its vote                    |
| ``node-N.old``      | a log that must never vote again, kept for ``paxos recover``       |

Invariants:

- A log is created only while ``candidate`` exists, and opened only after it is gone. Otherwise,
  deleting ``node-N`` would yield a voter that has forgotten its votes.
- A restored log is complete before ``candidate`` names its cluster, so it never starts empty.
- Except in a purge, the only log that is ever deleted is an unfinished one, whose name has the
  candidate's own incarnation. A node that finds other contents than it has read writes nothing
  more.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from random import Random
from typing import TypeVar

from paxos.cluster import FILE_NAME, ClusterFile, NodeEntry, dump
from paxos.cluster.lineage import Lineage
from paxos.core.config import Member
from paxos.core.errors import ConfigurationInvalid
from paxos.core.ids import NodeId
from paxos.formation.displaced_rules import DisplacedRules
from paxos.formation.files import NodeFileSystem
from paxos.formation.member_rules import MemberRules
from paxos.formation.messages import (
    Candidate,
    FormatInvalid,
    Home,
    decode_candidate,
    decode_home,
    encode_candidate,
    encode_home,
    printable,
)
from paxos.formation.placement import Placement
from paxos.formation.records import (
    file_from_record,
    inherited_settings,
    record_from_file,
    with_current_urls,
)
from paxos.formation.retirement import RETIRED_FILE
from paxos.formation.rules import ArchiveCheck, CandidateRules
from paxos.formation.steps import Bind, Copied, Install, Open, Refuse, Replaced, Step
from paxos.security.settings import TlsSettings
from paxos.storage.base import DataDamaged, StorageError, WrongIdentity
from paxos.storage.directory import (
    CANDIDATE_FILE,
    IDENTITY_FILE_NAME,
    OLD_LOG_SUFFIX,
)
from paxos.storage.disk import TEMPORARY_SUFFIX
from paxos.support.url_secrets import hide_url_secrets

T = TypeVar("T")

JOINING_FILE = "joining"
HOME_FILE = "home"
MOVED_TO_FILE = "moved-to"
ALONE_FILE = "alone"

OLD_LOGS_MAX = 2
"""A node with this many old logs stops instead of replacing itself: its disk is probably faulty."""

_LOG_NAME_PATTERN = re.compile(r"node-\d+")


class DirectoryReplaced(StorageError):
    """The path leads to another directory than the node has read, such as a mounted volume."""


class FilesChanged(StorageError):
    """Files were added to the directory or deleted. A copy may still be in progress."""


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
        node: The ID of the node's log, or None while the node is a candidate.
        me: The node's incarnation and record. A candidate stores them before they change here, so
            it never tells a peer anything that a crash could undo.
        may_open: Whether there is a log, it belongs at the node's URL and on this disk, and no
            check of the peers is pending. It implies that ``node`` is set.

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
        # Tells this process from one that runs on a copy of the directory. It is never 0.
        self._boot = rng.getrandbits(62) + 1
        # What the log's home file says. ``_write_home`` changes the file first, and skips the write
        # if this is equal. A candidate has no such file, and is at home at its own URL.
        self._home = Home(placement.url)
        self.file = files.load() if files.exists(FILE_NAME) else defaults
        self.node: NodeId | None = None
        self.may_open = False
        self._check_cluster(self.file.lineage)
        logs = self._find_logs()
        if files.exists(CANDIDATE_FILE):
            self._resume_candidate(logs, uses_tls=(defaults.tls or self.file.tls) is not None)
        elif not self.file.nodes:
            self._reject_orphaned_logs()
            self._write_new_candidate(Candidate(0))
        elif logs:
            self._assume_identity(logs[-1].id)
        else:
            self._check_replaceable(
                WrongIdentity(
                    f"{self._path} has a {FILE_NAME}, but its log is gone. Put the log back, start"
                    " with the URLs of the other nodes as peers, restore a backup, or empty the"
                    " directory to start a new, empty cluster"
                )
            )
            self._become_successor()
        if self._home.is_replaced:
            text = f"node {self.node} was replaced. To rejoin, give it the other nodes as peers"
            self.abandon_log(StorageError(text))
        # The files as this node last left them. Any difference is another process's work.
        self._contents = self._read_contents()

    @property
    def is_joining(self) -> bool:
        """Whether the node has a log, and has yet to get its vote."""
        return self.node is not None and self._files.exists(JOINING_FILE)

    @property
    def is_alone(self) -> bool:
        """Whether the log was restored, and no other voter is known to store it yet.

        The members cannot tell: an operator may have shrunk the cluster to this node since.
        """
        return self.node is not None and self._files.exists(f"{self._log_name}/{ALONE_FILE}")

    def mark_as_replicated(self) -> None:
        """Record that other voters store the restored log."""
        self._remove_if_present(f"{self._log_name}/{ALONE_FILE}")

    def rules(self, now: float, archive: ArchiveCheck) -> CandidateRules | DisplacedRules:
        """Return the rules of a node that may not open a log yet, without any answers."""
        arguments = (self._placement, self.me, self._boot, now)
        if self.node is None:
            settings = inherited_settings(self.file)
            return CandidateRules(*arguments, settings=settings, rng=self._rng, archive=archive)
        is_lone_copy = len(self._placement.peers) == 1 and self._is_file_copy()
        return DisplacedRules(
            *arguments,
            node=self.node,
            home=self._home,
            is_restored=self._must_check_peers or self._home.is_unopened,
            retired=self._read_retirement(),
            damage=self._files.describe_damage(self.file, self.node) if is_lone_copy else "",
            is_confirmed=self._is_move_confirmed,
            is_file_copy=self._is_file_copy,
            path=self._path,
        )

    def member_rules(self, now: float) -> MemberRules:
        """Return the rules of a node whose log is open."""
        return MemberRules(
            self._placement,
            self.me,
            self._boot,
            now,
            is_joining=self.is_joining,
            is_moving=self._home.is_moving,
            find_returned_log=self._find_returned_log,
        )

    def check_unchanged(self) -> None:
        """Raise ``DirectoryReplaced`` or ``FilesChanged`` unless all is as this node left it."""
        if not self._files.is_in_place():
            raise DirectoryReplaced(f"{self._path} is another directory than this node has read")
        if self._read_contents() != self._contents:
            # Half of a log is a log without its last votes, and only the operator knows the end.
            raise FilesChanged(
                f"the files in {self._path} have changed. Restart this node once they are complete"
            )

    # --- steps ------------------------------------------------------------------------------------

    def execute(self, step: Step) -> None:
        """Carry out a step of ``rules``."""
        self.check_unchanged()
        match step:
            case Bind(record, is_successor):
                file_from_record(record, self.file)  # an invalid record must not be stored
                if all(each.incarnation != self.me.incarnation for each in record.founders):
                    self._remove_if_present(self._unfinished_name("node-1"))  # of a restore
                self._write_candidate(self.me._replace(record=record, is_successor=is_successor))
            case Refuse(reason):
                raise ConfigurationInvalid(hide_url_secrets(reason))
            case Install():
                self._install(step)
            case Open(is_moving):
                if self._must_check_peers and self._files.load().origin != self.file.origin:
                    self._files.write(FILE_NAME, dump(self.file))
                if self._must_check_peers and self.file.origin:
                    self._files.write(f"{self._log_name}/{ALONE_FILE}", "")
                is_restored = self._home.is_restored and not self._must_check_peers
                self._write_home(Home(self._placement.url, is_moving, is_restored=is_restored))
                if self._is_move_confirmed():
                    self._files.remove(f"{self._log_name}/{MOVED_TO_FILE}")
                self.may_open = True
            case Copied(url):
                self.mark_as_copy(url)
            case Replaced():
                self.abandon_log(StorageError(f"{self._path / self._log_name} is a file copy"))
        self._contents = self._read_contents()

    def _install(self, step: Install) -> None:
        """Turn the candidate into a node with a log. After a crash, this starts over."""
        assert self.me.record is not None
        files = self._files
        node = step.member.node
        url = self._placement.url
        # A predecessor keeps its entry, because its log may still come back.
        known = {self.file.voter(each.id): each.url for each in self.file.entries}
        members = [m._replace(url=m.url or known.get(m.voter, "")) for m in step.members]
        file = with_current_urls(file_from_record(self.me.record, self.file, members), step.members)
        name = file.node(node).data
        unfinished = self._unfinished_name(name)
        is_restored = file.origin is not None and file.node(node) in file.nodes
        if not is_restored:
            self._remove_if_present(unfinished)
            files.create_log(file, node, unfinished)
        elif not files.exists(f"{unfinished}/{IDENTITY_FILE_NAME}"):
            raise DataDamaged(
                f"the restored log {self._path / unfinished} is gone. Empty the directories of all"
                " nodes, and restore again"
            )
        home = Home(url, is_restored=is_restored, is_unopened=is_restored)
        files.write(f"{unfinished}/{HOME_FILE}", encode_home(home))
        if files.exists(name):
            self._set_aside(name)
        files.write(FILE_NAME, dump(file))
        files.rename(unfinished, name)
        files.rename(CANDIDATE_FILE, JOINING_FILE)
        self.file = file
        self._assume_identity(node)
        self.may_open = not is_restored

    def prepare_restore(self) -> NodeEntry:
        """Return the entry of a restored log, which must be created before its ``Bind``."""
        self.check_unchanged()
        unfinished = self._unfinished_name("node-1")
        self._remove_if_present(unfinished)
        return NodeEntry(1, self._placement.url, unfinished, self.me.incarnation)

    def _unfinished_name(self, name: str) -> str:
        return f"{name}.{self.me.incarnation:x}{TEMPORARY_SUFFIX}"

    def _remove_if_present(self, name: str) -> None:
        if self._files.exists(name):
            self._files.remove(name)

    def finish(self) -> None:
        """Record that the cluster has the node's new URL, or else that the node has its vote."""
        if self._home.is_moving:
            self._write_home(self._home._replace(is_moving=False))
        elif self.is_joining:
            self._files.remove(JOINING_FILE)

    def mark_as_copy(self, original_url: str) -> None:
        """Keep the log from ever being opened again."""
        self._write_home(self._home._replace(original=original_url))
        self.may_open = False

    def mark_as_retired(self, reason: str) -> None:
        """Keep the log from being opened, until an operator deletes the mark."""
        self._files.write(f"{self._log_name}/{RETIRED_FILE}", f"{reason}\n")
        self.may_open = False

    def _read_retirement(self) -> str:
        name = f"{self._log_name}/{RETIRED_FILE}"
        if not self._files.exists(name):
            return ""
        return printable(self._files.read(name)).strip() or f"{name} exists"

    def mark_as_replaced(self) -> None:
        """Make the next start abandon the log, which cannot be renamed while it is open."""
        self._write_home(self._home._replace(is_replaced=True))

    def abandon_log(self, cause: StorageError) -> None:
        """Set a closed log aside, and become a candidate with a new incarnation, in its cluster.

        Raises:
            StorageError: ``cause``, if the node has no peers, or has done this too often.
        """
        self._check_replaceable(cause)
        self._set_aside(self._log_name)
        self._become_successor()
        self._contents = self._read_contents()

    def record_tls(self, tls: TlsSettings | None) -> None:
        """Record that the node listens with TLS, so that a start without the options does too."""
        if tls is None:
            return
        if self.node is None and not self.me.uses_tls:
            self._write_candidate(self.me._replace(uses_tls=True))
        # A table that was recorded here follows the options, or losing them would bring back a CA
        # that was retired. One from ``paxos init`` has a separate certificate for commands.
        table = self.file.tls
        is_recorded = table is not None and table.certificate == table.node_certificate
        if self.file.nodes and (is_recorded or not self.file.requires_tls):
            self._update_file(partial(replace, tls=tls))

    def record_machines(self, machines: dict[str, str]) -> None:
        """Update ``[machines]``, from which ``paxos recover`` learns what the log needs."""
        self._update_file(partial(replace, machines=machines))

    def record_urls(self, members: Sequence[Member]) -> None:
        """Update the URLs in the cluster file, from which commands find the cluster."""
        self._update_file(partial(with_current_urls, members=members))

    def _update_file(self, change: Callable[[ClusterFile], ClusterFile]) -> None:
        if (file := change(self.file)) != self.file:
            try:
                stored = self._files.load()  # it may have edits that await a restart
            except ConfigurationInvalid:
                return  # an edit is unfinished: try again later, and let the next start report it
            self._files.write(FILE_NAME, dump(change(stored)))
            self.file = file

    # --- candidates -------------------------------------------------------------------------------

    def _resume_candidate(self, logs: list[NodeEntry], *, uses_tls: bool) -> None:
        try:
            self.me = me = decode_candidate(self._files.read(CANDIDATE_FILE))
        except FormatInvalid as error:
            raise DataDamaged(
                f"{self._path / CANDIDATE_FILE} is corrupt ({error}). This node has not voted since"
                " it wrote the file: delete it, and restart the node"
            ) from error
        cluster = me.record.cluster if me.record else ""
        self._check_cluster(me.record.lineage if me.record else Lineage(""))
        if self.file.nodes and self.file.cluster != cluster:
            raise ConfigurationInvalid(
                f"{self._path} has the {FILE_NAME} of cluster {self.file.cluster}, and a file"
                f" '{CANDIDATE_FILE}' from before: delete that file to use the cluster's data"
            )
        if not cluster:
            self._reject_orphaned_logs()
        if me.uses_tls and not uses_tls:
            raise ConfigurationInvalid(
                f"the node in {self._path} was started with TLS, and never falls back to plaintext:"
                " give it its secret or certificate again (PAXOS_SECRET, PAXOS_TLS_CERT), or delete"
                f" '{CANDIDATE_FILE}'"
            )
        if logs and logs[-1].incarnation == me.incarnation:
            self._files.rename(CANDIDATE_FILE, JOINING_FILE)  # the last write of ``_install``
            self._assume_identity(logs[-1].id)
        elif logs:
            # The log is back. A candidate has never voted, so nothing is lost with it.
            self._files.remove(CANDIDATE_FILE)
            self._assume_identity(logs[-1].id)
        elif (me.url and not self._placement.is_at(me.url)) or (
            me.file_id not in ("", self._files.file_id(CANDIDATE_FILE))
        ):
            # This may be a copy, and two logs must never have one incarnation.
            self._write_new_candidate(me._replace(was_member=bool(cluster)))

    def _become_successor(self) -> None:
        record = record_from_file(self.file)
        self._write_new_candidate(Candidate(0, record, was_member=True, is_successor=True))
        self.node = None
        self.may_open = False
        self._home = Home(self._placement.url)

    def _write_new_candidate(self, template: Candidate) -> None:
        incarnation = self._rng.getrandbits(62) + 1
        self._write_candidate(template._replace(incarnation=incarnation, url=self._placement.url))

    def _write_candidate(self, candidate: Candidate) -> None:
        self._files.write_with_id(
            CANDIDATE_FILE, lambda file_id: encode_candidate(candidate._replace(file_id=file_id))
        )
        self.me = candidate

    # --- logs -------------------------------------------------------------------------------------

    @property
    def _log_name(self) -> str:
        assert self.node is not None
        return self.file.node(self.node).data

    def _find_logs(self) -> list[NodeEntry]:
        """Return the entries whose logs are here. All but the last are returned predecessors."""
        logs = list(filter(self._has_log, self.file.entries))
        if sum(each in self.file.nodes for each in logs) > 1:
            raise ConfigurationInvalid(
                f"{self._path} has the logs of several nodes ({', '.join(e.data for e in logs)})."
                f" Give each node a directory of its own, with its log and a copy of {FILE_NAME}"
            )
        return logs

    def _has_log(self, entry: NodeEntry) -> bool:
        return self._files.exists(f"{entry.data}/{IDENTITY_FILE_NAME}")

    def _find_returned_log(self) -> tuple[int, str] | None:
        """Return the incarnation of a predecessor whose log is here, and the open log's path."""
        others = [e for e in self.file.entries if e.id != self.node and self._has_log(e)]
        return (others[-1].incarnation, str(self._path / self._log_name)) if others else None

    def _assume_identity(self, node: NodeId) -> None:
        entry = self.file.node(node)
        self.node = node
        placement = self._placement
        joining = self._read_if_valid(JOINING_FILE, decode_candidate)
        is_successor = joining is not None and joining.is_successor
        self.me = Candidate(entry.incarnation, record_from_file(self.file), False, is_successor)
        stored = self._read_if_valid(f"{entry.data}/{HOME_FILE}", decode_home)
        self._home = stored or Home("")  # without a valid file, ``_write_home`` below must write
        home = stored or Home(entry.url)
        if not (home.original or home.is_replaced or placement.is_at(home.url)):
            latest = self._files.read_configuration(self.file, node)
            member = latest and latest.member(node)
            if stored is None and member and member.url:
                home = Home(member.url)  # it may have moved without writing a home file
            if latest and latest.nodes == (node,) and len(placement.peers) == 1:
                home = Home(placement.url, is_moving=True)  # it has no cluster to disturb
        is_restored = (stored is None or stored.is_restored) and len(self.file.entries) == 1
        if is_restored and len(placement.peers) > 1:
            latest = self._files.read_configuration(self.file, node)
            is_restored = latest is not None and latest.nodes == (node,)
        is_unopened = is_restored and (
            stored.is_unopened if stored else len(self.file.lineage.line) > 1
        )
        self._write_home(home._replace(is_restored=is_restored, is_unopened=is_unopened))
        if self._must_check_peers:
            self._claim_succession()
        must_check = placement.is_forwarded or self._must_check_peers or is_unopened
        is_barred = home.original or self._read_retirement() or self._is_file_copy()
        self.may_open = placement.is_at(home.url) and not (must_check or is_barred)

    def _claim_succession(self) -> None:
        """Make a node that was restored at a new URL a successor, if it lists most old URLs.

        ``Open`` stores that, once those peers have answered without a log of the old cluster.
        """
        origin = self.file.origin
        if origin and 2 * sum(map(self._placement.lists, origin.urls)) > len(origin.urls):
            self.file = replace(self.file, origin=replace(origin, is_successor=True))
            self.me = self.me._replace(record=record_from_file(self.file))

    @property
    def _must_check_peers(self) -> bool:
        return self._home.is_restored and len(self._placement.peers) > 1

    def _write_home(self, home: Home) -> None:
        if home != self._home:
            self._files.write(f"{self._log_name}/{HOME_FILE}", encode_home(home))
            self._home = home

    def _is_file_copy(self) -> bool:
        """Whether the log is a copy that needs a confirmation; see ``file_copy``."""
        assert self.node is not None
        if not self._files.is_file_copy(self.file, self.node):
            return False
        # A copy from before the cluster grew has one member too, so the peer list must agree.
        is_alone = len(self._placement.peers) == 1
        latest = self._files.read_configuration(self.file, self.node) if is_alone else None
        return latest is None or latest.nodes != (self.node,)

    def _is_move_confirmed(self) -> bool:
        name = f"{self._log_name}/{MOVED_TO_FILE}"
        return self._files.exists(name) and self._placement.is_at(self._files.read(name))

    def _set_aside(self, name: str) -> None:
        suffix = OLD_LOG_SUFFIX
        while self._files.exists(name + suffix):
            suffix += OLD_LOG_SUFFIX
        self._files.rename(name, name + suffix)

    # --- checks -----------------------------------------------------------------------------------

    def _read_contents(self) -> tuple[object, ...]:
        """Return what the decisions of a waiting node depend on."""
        files = self._files
        logs = (name for name in files.names() if _LOG_NAME_PATTERN.fullmatch(name))
        return (
            [name for name in logs if files.exists(f"{name}/{IDENTITY_FILE_NAME}")],
            files.exists(FILE_NAME),
            files.exists(CANDIDATE_FILE),
        )

    def _read_if_valid(self, name: str, decode: Callable[[str], T]) -> T | None:
        """Return None for a file that is absent or corrupt. The caller has a cautious default."""
        try:
            return decode(self._files.read(name)) if self._files.exists(name) else None
        except FormatInvalid:
            return None

    def _check_replaceable(self, cause: StorageError) -> None:
        if len(self._placement.peers) == 1:
            raise cause
        old = [name for name in self._files.names() if name.endswith(OLD_LOG_SUFFIX)]
        if len(old) >= OLD_LOGS_MAX:
            raise DataDamaged(
                f"{self._path}: this node has already replaced itself {len(old)} times, so check"
                f" its disk. To let it do so again, delete {' and '.join(old)}. The cause: {cause}"
            ) from cause

    def _check_cluster(self, lineage: Lineage) -> None:
        expected = self._placement.cluster
        cluster = lineage.cluster
        if cluster and not self._placement.admits(lineage):
            raise ConfigurationInvalid(
                f"{self._path} belongs to cluster {cluster}, not to {expected}: correct the cluster"
                f" ID, as after a restore. To join {expected} instead, move the directory aside"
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
