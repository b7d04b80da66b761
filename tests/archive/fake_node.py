"""Nodes on virtual time that run the archive's writer against a store in memory."""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import count

from paxos.archive import intervals
from paxos.archive.files import ClusterArchive
from paxos.archive.format import Entry, FileInfo
from paxos.archive.host import NodeView
from paxos.archive.memory_store import MemoryStore
from paxos.archive.owner import KeyRing
from paxos.archive.steps import run
from paxos.archive.writer import ArchiveWriter
from paxos.core.consensus.replicated_clock import Moment
from paxos.core.consensus.value import Value

CLUSTER, LOCATION = "a" * 32, "memory"
START_US, WEEK_US = 2 * 10**15, 7 * 86_400 * 10**6
_keys = count(1)


@dataclass
class FakeCluster:
    """A log that all running ``nodes`` have applied. The first of them leads."""

    store: MemoryStore = field(default_factory=MemoryStore)
    nodes: list[FakeNode] = field(default_factory=list)
    log: list[Entry] = field(default_factory=list)
    size: int = 3
    retention_us: int = WEEK_US
    purge_slot: int = 0
    now: float = 0.0

    @property
    def archive(self) -> ClusterArchive:
        """The archive as a reader sees it."""
        return ClusterArchive(LOCATION, CLUSTER, self.store.below(CLUSTER))

    @property
    def time_us(self) -> int:
        return START_US + round(self.now * 10**6)

    def start(self, place: str, keys: str = "", compacted: int = 0, settings: str = "") -> FakeNode:
        """Start a node whose directory has ``keys``, and the log after ``compacted``."""
        self.nodes.append(node := FakeNode(self, place, keys, settings))
        for entry in self.log[compacted:]:
            node.writer.backlog.append(entry, self.now)
        return node

    def decide(self, commands: bytes = b"write") -> int:
        entry = Entry(len(self.log) + 1, Value(self.time_us, commands, None, self.time_us))
        self.log.append(entry)
        for node in self.nodes:
            node.writer.backlog.append(entry, self.now)
        return entry.slot

    def run(self, seconds: int, commands: bytes = b"") -> None:
        """Let time pass, with one write a second unless ``commands`` is empty."""
        polls = round(1 / intervals.POLL_INTERVAL_S)
        for _ in range(seconds):
            for poll in range(polls):
                self.now = round(self.now + 1 / polls, 6)
                if commands and poll == 0:
                    self.decide(commands)
                for node in self.nodes:
                    for task in node.writer.tasks if poll == 0 else ["log"]:
                        run(node.writer.attempt(task))


class FakeNode:
    """A ``Host``. ``keys`` is its file of keys, and ``store`` its connection to the archive."""

    def __init__(self, cluster: FakeCluster, place: str, keys: str, settings: str) -> None:
        self.cluster, self.keys, self.store = cluster, keys, cluster.store.below(CLUSTER)
        self.events: list[tuple[str, dict[str, object]]] = []
        archive, ring = (
            ClusterArchive(LOCATION, CLUSTER, self.store),
            KeyRing(keys, LOCATION, place),
        )
        self.writer = ArchiveWriter(archive, cluster.retention_us, settings, self, ring)

    @property
    def status(self) -> dict:
        return self.writer.status(self.cluster.now)

    def view(self) -> NodeView:
        cluster = self.cluster
        time = cluster.log[-1].time if cluster.log else 0
        return NodeView(
            now=cluster.now,
            is_leader=cluster.nodes[:1] == [self],
            is_alone=cluster.size == 1,
            applied_through=len(cluster.log),
            moment=Moment(time, time),
            purge_slot=cluster.purge_slot,
        )

    def random_key(self) -> int:
        return next(_keys)

    def save_keys(self, keys: KeyRing) -> None:
        self.keys = keys.text

    def announce(self, message) -> None:
        for node in self.cluster.nodes:
            if node is not self:
                node.writer.receive(message)

    def state_digest(self, slot: int) -> str:
        return f"{slot:x}"

    def snapshot(self, slot_min: int):
        slot, time = len(self.cluster.log), self.view().moment.time
        return lambda: (FileInfo(slot, 0, time, time, time), [b"state"])

    def log(self, level: str, event: str, *, code: str, **fields: object) -> None:
        self.events.append((event, fields))
