"""The archive: one bucket in memory, the production writer on each node, and restores from it.

A state is the checksum of all values so far, so a restore can be compared with the truth.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace
from random import Random

from jepsen_like.formation_sim.consensus import Cluster, State
from jepsen_like.formation_sim.disk import Log
from jepsen_like.outcome import Violation
from paxos.archive.catalog import ArchivedCluster, read_catalog
from paxos.archive.coverage import restorable_ranges
from paxos.archive.errors import ArchiveUnreachable
from paxos.archive.files import ClusterArchive
from paxos.archive.format import FileInfo, describe_snapshot, parse_key
from paxos.archive.host import NodeView, SnapshotReader
from paxos.archive.memory_store import MemoryStore
from paxos.archive.owner import KeyRing
from paxos.archive.points import RestoreRequest
from paxos.archive.restore import ancestry_of
from paxos.archive.sources import source_of
from paxos.archive.steps import run
from paxos.archive.timeline import Timeline
from paxos.archive.writer import ArchiveWriter
from paxos.cluster import ClusterFile, NodeEntry, dump
from paxos.codec.snapshot import encode
from paxos.core.config import Governing
from paxos.core.consensus.replicated_clock import Moment
from paxos.core.messages import Archived
from paxos.core.snapshot import Snapshot, SnapshotHead
from paxos.operations.bootstrap import origin_of

LOCATION = "bucket"
_KEYS_FILE = "archive-keys"


class Bucket:
    """The archive of all clusters of a run.

    Attributes:
        store: Its files.
        is_down: Whether every request fails.
        loss_rate: The share of writes whose response is lost.
    """

    def __init__(self, rng: Random, retention_us: int) -> None:
        self.retention_us, self._rng = retention_us, rng
        self.is_down, self.loss_rate = False, 0.0
        self.store = MemoryStore()
        self.store.before, self.store.after = self._check_reachable, self._lose_response

    def _check_reachable(self, _kind: str, _key: str) -> None:
        if self.is_down:
            raise ArchiveUnreachable("the credentials have expired")

    def _lose_response(self, _kind: str, _key: str) -> None:
        if self._rng.random() < self.loss_rate:
            raise ArchiveUnreachable("the response was lost")

    def archive_of(self, cluster: str) -> ClusterArchive:
        """Return a cluster's directory."""
        return ClusterArchive(LOCATION, cluster, self.store.below(cluster))

    def catalog(self) -> list[ArchivedCluster]:
        """Read the archive as a restore does."""
        return read_catalog(map(self.archive_of, self.store.directories()))

    def files_of(self, cluster: str, keys: Iterable[str] | None = None) -> list[FileInfo]:
        """Return a cluster's files, or those among ``keys``, even during an outage."""
        names = (key.partition("/") for key in (self.store.objects if keys is None else keys))
        return list(filter(None, (parse_key(key) for name, _, key in names if name == cluster)))

    def restorable_slots(self, cluster: str, keys: Iterable[str] | None = None) -> set[int]:
        """Return the slots that ``files_of`` can restore."""
        ranges = restorable_ranges(self.files_of(cluster, keys))
        return {slot for each in ranges for slot in range(each.first, each.last + 1)}


def replay(
    chosen: ArchivedCluster,
    catalog: list[ArchivedCluster],
    request: RestoreRequest,
    *,
    entry: NodeEntry,
    urls: Iterable[str],
    now_us: int,
    rng: Random,
) -> tuple[ClusterFile, State]:
    """Do what ``replay_archive`` and ``create_restored_log`` do, without state machines."""
    source = source_of(chosen, catalog)
    timeline = Timeline(source)
    slot, configurations = timeline.resolve(request.until), source.cluster.configurations()
    state = State()
    if file := max((f for f in timeline.files if f.is_snapshot and f.last <= slot), default=None):
        head = source.open_snapshot(file).head
        state = State(head.through, head.time, int.from_bytes(head.results_digest))
        configurations.install(head.governing)
    for _, entries in timeline.read(state.slot, slot):
        for each in entries:
            if state.slot < each.slot <= slot:
                state = state.after(each.value)
    head = _head(state, Governing(1, configurations.latest))
    origin = origin_of(head, ancestry_of(timeline, slot, request), list(urls), now_us)
    cluster = f"{rng.getrandbits(128):032x}"
    restored = replace(source.cluster, cluster=cluster, nodes=(entry,), joined=(), origin=origin)
    return restored, state


def _head(state: State, governing: Governing) -> SnapshotHead:
    digest = state.digest.to_bytes(16)
    return SnapshotHead(state.slot, state.time, 0, digest, (governing,), state.time)


class Archiver:
    """The ``Host`` of one process's ``ArchiveWriter``.

    Args:
        bucket: The archive.
        cluster: The node's cluster.
        file: Its cluster file.
        log: Its open log.
        restore: The node's ``restore`` setting.
        rng: The source of its keys.
        announce: Sends a message to the connected members.
    """

    def __init__(
        self,
        bucket: Bucket,
        cluster: Cluster,
        file: ClusterFile,
        log: Log,
        *,
        restore: str,
        rng: Random,
        announce: Callable[[Archiver, Archived], None],
    ) -> None:
        self._bucket, self._cluster, self._log, self._rng = bucket, cluster, log, rng
        self._name, self._announce = file.cluster, announce
        self._now, self._is_leader, self._captured = 0.0, False, 0
        text = "".join(line for line in dump(file).splitlines(True) if line[0] not in "#\n")
        keys = KeyRing(log.texts.get(_KEYS_FILE, ""), LOCATION, "place")
        archive = bucket.archive_of(file.cluster)
        self.writer = ArchiveWriter(archive, bucket.retention_us, text, self, keys, restore=restore)

    def tick(self, now: float, *, is_leader: bool) -> bool:
        """Run each of the writer's tasks once. Return whether it has deleted a file."""
        self._now, self._is_leader = now, is_leader
        for entry in self._cluster.entries[self._captured : self._log.length]:
            self.writer.backlog.append(entry, now)
        self._captured = self._log.length
        before = list(self._bucket.store.objects)
        deletes = self._bucket.store.requests["DELETE"]
        for task in self.writer.tasks:
            run(self.writer.attempt(task))
        if self.writer.conflict:
            raise Violation("no foreign data", self.writer.conflict)
        if has_deleted := self._bucket.store.requests["DELETE"] > deletes:
            self._check_retention(before)
        return has_deleted

    def _check_retention(self, keys_before: list[str]) -> None:
        bucket, states = self._bucket, self._cluster.states
        cutoff = states[-1].time - bucket.retention_us
        first = max((each.slot for each in states if each.time <= cutoff), default=0)
        lost = bucket.restorable_slots(self._name, keys_before) - bucket.restorable_slots(
            self._name
        )
        if retained := sorted(slot for slot in lost if slot >= first):
            raise Violation("no lost time", f"{self._name} can no longer restore slots {retained}")

    def view(self) -> NodeView:
        """See ``Host``."""
        state, length = self._cluster.states[self._log.length], self._log.length
        is_alone = len(self._cluster.history[length].members) == 1
        moment = Moment(state.time, state.time)
        return NodeView(self._now, self._is_leader, is_alone, state.slot, moment)

    def random_key(self) -> int:
        """See ``Host``."""
        return self._rng.getrandbits(62) + 1

    def save_keys(self, keys: KeyRing) -> None:
        """See ``Host``."""
        self._log.texts[_KEYS_FILE] = keys.text

    def announce(self, message: Archived) -> None:
        """See ``Host``."""
        self._announce(self, message)

    def state_digest(self, slot: int) -> str:
        """See ``Host``."""
        return ""

    def snapshot(self, slot_min: int) -> SnapshotReader | None:
        """See ``Host``."""
        cluster, length = self._cluster, self._log.length
        head = _head(cluster.states[length], Governing(1, cluster.history[length]))
        if head.through < slot_min:
            return None
        return lambda: (describe_snapshot(head), encode(Snapshot(head, tuple)))

    def log(self, level: str, event: str, *, code: str, **fields: object) -> None:
        """See ``Host``."""
