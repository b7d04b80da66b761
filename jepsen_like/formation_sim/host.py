"""One simulated machine: its disk, and a process that does what ``paxos.peer_node`` does."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

from jepsen_like.formation_sim.disk import CLUSTER_FILE_PATH, Disk, Log
from paxos.cluster import ClusterFile
from paxos.cluster.machines import DEFAULT_MACHINES
from paxos.core.ids import Voter
from paxos.formation.directory import NodeDirectory
from paxos.formation.rules import Bind, Done, Install, Placement, Removed, Replaced, Step
from paxos.storage.base import DataDamaged, StorageError

_DEFAULT_CLUSTER_FILE = ClusterFile(CLUSTER_FILE_PATH, "", (), DEFAULT_MACHINES)


class Process:
    """A running process. A crash, or any error that it would exit with, discards it.

    Attributes:
        log: Its open log, or None while it is a candidate.
        formation: Its rules, replaced after each durable step.
        has_exited: Whether it has found that it was removed.
    """

    def __init__(self, disk: Disk, placement: Placement, rng: Random) -> None:
        self._disk = disk
        self.directory = NodeDirectory(disk, placement, _DEFAULT_CLUSTER_FILE, rng)
        self.log: Log | None = None
        self.has_exited = False
        self._open()

    @property
    def cluster(self) -> str:
        """The ID of the cluster that it is bound to, or an empty string."""
        record = self.directory.me.record
        return record.cluster if record else ""

    @property
    def voter(self) -> Voter:
        """Its node ID, which is 0 for a candidate, and its incarnation."""
        return Voter(self.directory.node or 0, self.directory.me.incarnation)

    def execute(self, step: Step) -> None:
        """Carry out a step that needs no network."""
        directory = self.directory
        match step:
            case Bind(record):
                directory.bind_to_cluster(record)
            case Install():
                directory.install(step)
            case Replaced():
                directory.abandon_log(StorageError("replaced"))
            case Done() | Removed():
                if directory.is_joining:
                    directory.finish_joining()
                self.has_exited = isinstance(step, Removed)
            case _:
                return
        self._open()

    def _open(self) -> None:
        directory = self.directory
        self.log = None
        if directory.node is not None:
            log = self._disk.logs[directory.file.node(directory.node).data]
            if log.is_corrupt:
                directory.abandon_log(DataDamaged("corrupt"))
            else:
                self.log = log
        self.formation = directory.formation()
        if self.cluster:
            self._disk.cluster_ids.add(self.cluster)


@dataclass(slots=True)
class Host:
    """A URL, and what is behind it.

    Attributes:
        placement: Its command line.
        disk: The mounted disk.
        process: The running process, if any.
        unmounted_disk: A disk that may come back.
        is_partitioned: Whether it is partitioned from all others.
        speed: Its share of the steps. A slow host's messages are late.
    """

    placement: Placement
    disk: Disk
    process: Process | None = None
    unmounted_disk: Disk | None = None
    is_partitioned: bool = False
    speed: float = 1.0

    def __str__(self) -> str:
        return self.placement.url
