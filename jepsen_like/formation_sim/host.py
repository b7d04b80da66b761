"""One simulated machine: its disk, and a process that does what ``paxos.peer_node`` does."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from random import Random
from typing import Any

from jepsen_like.formation_sim.archive import Archiver
from jepsen_like.formation_sim.disk import CLUSTER_FILE_PATH, Disk, Log, Mount
from jepsen_like.outcome import Violation
from paxos.cluster import ClusterFile
from paxos.cluster.machines import DEFAULT_MACHINES
from paxos.core.config import FEATURE, Configuration
from paxos.core.ids import Voter
from paxos.formation.directory import NodeDirectory
from paxos.formation.member_rules import MemberRules
from paxos.formation.placement import Placement
from paxos.formation.rules import ArchiveCheck
from paxos.formation.steps import Copied, Done, Replaced, Retire, Step
from paxos.formation.survey import Survey
from paxos.security.settings import TlsSettings
from paxos.storage.base import DataDamaged, StorageError

_DEFAULT_CLUSTER_FILE = ClusterFile(CLUSTER_FILE_PATH, "", (), DEFAULT_MACHINES, feature=FEATURE)
_TLS = TlsSettings("ca.pem", "node.pem")


class Process:
    """A running process. A crash, or any error that it would exit with, discards it.

    Attributes:
        log: Its open log, or None while it waits for one.
        rules: Its rules, replaced after each durable step until the log is open.
        has_exited: Whether it has found that it was removed.
        started_at: When it was started, in seconds.
        called_at: When a member of another cluster last called it, in seconds.
        answered_at: The step at which each URL gave the last answer that has arrived.
        is_bootstrapped: Whether a ``paxos bootstrap`` that has seen no cluster has reached it since
            its last decision.
        check: What it knows about its archive.
        archiver: Its part in archiving, once its log is open.
    """

    def __init__(
        self, host: Host, on_crash_point: Callable[[str], None], rng: Random, now: float
    ) -> None:
        self._host = host
        self._files = Mount(lambda: host.disk, on_crash_point)
        self._tls = _TLS if host.has_tls_options else None
        defaults = replace(_DEFAULT_CLUSTER_FILE, tls=self._tls)
        self.directory = NodeDirectory(self._files, host.placement, defaults, rng)
        self.log: Log | None = None
        self.rules: Survey[Any]
        self.has_exited = False
        self.started_at = now
        self.called_at = float("-inf")
        self.answered_at: dict[str, int] = {}
        self._dialed: tuple[Configuration, dict[Voter, str]] | None = None
        self.is_bootstrapped = False
        self.check = ArchiveCheck(host.restore, has_archive=host.has_archive)
        if host.has_archive and not host.restore:
            self.check.objection = "it is checking its archive"
        self.archiver: Archiver | None = None
        self._open(now)

    @property
    def cluster(self) -> str:
        """The ID of the cluster that it is bound to, or an empty string."""
        record = self.directory.me.record
        return record.cluster if record else ""

    @property
    def voter(self) -> Voter:
        """Its node ID, which is 0 for a candidate, and its incarnation."""
        return Voter(self.directory.node or 0, self.directory.me.incarnation)

    def dialed_urls(self, latest: Configuration) -> dict[Voter, str]:
        """Return where it dials each node. As in a real node, the higher node ID dials."""
        if self._dialed is None or self._dialed[0] is not latest:
            assert isinstance(self.rules, MemberRules)
            file = self.directory.file
            stored = {file.voter(e.id): e.url for e in file.entries if e.id >= latest.next_node}
            stored |= {each.voter: each.url for each in latest.members}
            lower = (each for each in stored if each.node < self.voter.node)
            self._dialed = latest, {v: self.rules.locate(latest, v, stored[v]) for v in lower}
        return self._dialed[1]

    def create_log(self, file: ClusterFile) -> None:
        """Create the log of a restore."""
        self._files.create_log(file, 1, file.node(1).data)

    def begin_round(self) -> None:
        """Make the checks that a node makes in each round of probes."""
        self._dialed = None
        if self.log is None:
            self.directory.check_unchanged()
        elif not self._files.is_in_place():
            raise StorageError("the directory was mounted over")

    def execute(self, step: Step, now: float) -> None:
        """Carry out a step that needs no network."""
        directory = self.directory
        if not isinstance(self.rules, MemberRules):
            directory.execute(step)
        elif isinstance(step, Replaced):
            directory.mark_as_replaced()
            raise StorageError("it was replaced")
        elif isinstance(step, Retire):
            directory.mark_as_retired(step.reason)
        elif isinstance(step, Copied):
            directory.mark_as_copy(step.url)
        elif isinstance(step, Done):
            directory.finish()
            self.rules.finish()
            return
        else:
            self.has_exited = True
            return
        self._open(now)

    def _open(self, now: float) -> None:
        directory, disk = self.directory, self._host.disk
        self.log = self.archiver = None
        if directory.may_open and directory.node is not None:
            log = disk.logs[directory.file.node(directory.node).data]
            if log.is_corrupt:
                directory.abandon_log(DataDamaged("corrupt"))
            else:
                self.log = log
        self.rules = directory.member_rules(now) if self.log else directory.rules(now, self.check)
        if self.cluster:
            disk.cluster_ids.add(self.cluster)
        directory.record_tls(self._tls)
        if disk.has_used_tls and not (self._tls or directory.file.tls):
            raise Violation("no plaintext after TLS", f"{self._host} listens without TLS")
        disk.has_used_tls |= self._tls is not None


@dataclass(slots=True, eq=False)
class Host:
    """A URL, and what is behind it.

    Attributes:
        placement: Its command line.
        disk: The mounted disk.
        has_tls_options: Whether its command line has a certificate.
        has_archive: Whether its command line has the archive.
        restore: Its ``restore`` setting.
        is_staging: Whether it is meant for a staging cluster.
        is_stray: Whether it is a mistake, and not part of the deployment.
        process: The running process, if any.
        message: What it last printed: why it waits, or why it refuses to start.
        unmounted_disk: A disk that may come back.
        is_partitioned: Whether it is partitioned from all others.
        speed: Its share of the steps. A slow host's messages are late.
    """

    placement: Placement
    disk: Disk
    has_tls_options: bool = False
    has_archive: bool = False
    restore: str = ""
    is_staging: bool = False
    is_stray: bool = False
    process: Process | None = None
    message: str = ""
    unmounted_disk: Disk | None = None
    is_partitioned: bool = False
    speed: float = 1.0

    def __str__(self) -> str:
        return self.placement.url

    def restart(self, placement: Placement | None = None, disk: Disk | None = None) -> None:
        """Kill the process. The next one gets another command line or disk, if one is given."""
        self.process, self.message = None, ""
        self.placement, self.disk = placement or self.placement, disk or self.disk
