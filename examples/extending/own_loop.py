"""Three replicas driven by hand: a queue is the network, lists are the disks, time is virtual."""

import os
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from hashlib import blake2b
from random import Random

import paxos
from paxos import codec
from paxos.codec.snapshot import encode as encode_snapshot
from paxos.codec.snapshot import read_stream
from paxos.core.config import Configuration, Configurations
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.records import replay
from paxos.core.effects import (
    Compact,
    Effect,
    Persist,
    Reply,
    SaveSnapshot,
    Send,
    ServeSnapshot,
    StoreChunk,
)
from paxos.core.events import (
    DeadlinePassed,
    Event,
    PeerConnected,
    Received,
    SnapshotFetched,
    SnapshotSaved,
    SnapshotSpoilt,
    Submitted,
)
from paxos.core.ids import Instant, Voter
from paxos.core.limits import DEFAULT_LIMITS
from paxos.core.messages import (
    OpenSession,
    Results,
    SessionOpened,
    SnapshotChunk,
    SnapshotName,
    Submit,
)
from paxos.core.replica import Replica
from paxos.core.snapshot import Snapshot
from paxos.storage.batch_body import retained_records


class Counter:
    total = 0

    def apply(self, command: bytes, at: paxos.Stamp) -> bytes:
        self.total += int(command)
        return self.query(b"")

    def query(self, query: bytes) -> bytes:
        return b"%d" % self.total

    def snapshot(self) -> Iterable[bytes]:
        return [self.query(b"")]

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.total = int(b"".join(chunks))


@dataclass
class Disk:
    records: list[bytes] = field(default_factory=list)
    compacted_through: int = 0
    snapshots: dict[SnapshotName, bytes] = field(default_factory=dict)
    download: bytes = b""  # it need not be durable

    def open_snapshot(self, name: SnapshotName) -> Snapshot:
        data = self.snapshots[name]
        return read_stream(lambda: [data])


VOTERS = {node: Voter(node, incarnation=1) for node in (1, 2, 3)}
MEMBERS = Configuration(version=1, quorums=Quorums.majority(VOTERS.values()), feature=12)
# Tiny limits, so that a few commands cause a snapshot, and its transfer takes several chunks.
LIMITS = replace(DEFAULT_LIMITS, snapshot_entries=4, kept_entries=0, snapshot_chunk_bytes=100)
disks = {node: Disk() for node in VOTERS}
replicas: dict[int, Replica] = {}
counters: dict[int, Counter] = {}
events: deque[tuple[int, Event]] = deque()
sessions: list[int] = []
results: dict[int, bytes] = {}  # by request number
now = Instant(monotonic=0.0, wall=1)


def start(node: int) -> None:
    """Start a replica from its disk, and connect it to the running ones."""
    disk, counters[node] = disks[node], Counter()
    for peer in replicas:
        events.append((node, PeerConnected(peer=VOTERS[peer], feature=MEMBERS.feature)))
        events.append((peer, PeerConnected(peer=VOTERS[node], feature=MEMBERS.feature)))
    latest = max(disk.snapshots, key=lambda name: name.through, default=None)
    replicas[node] = Replica(
        me=VOTERS[node],
        configurations=Configurations(founding=MEMBERS, alpha=16),
        recovered=replay(
            records=map(codec.decode_record, disk.records),
            snapshot=None if latest is None else (latest, disk.open_snapshot(latest)),
            compacted_through=disk.compacted_through,
        ),
        machines={"sum": counters[node]},
        rng=Random(node),
        unpack=codec.unpack_batch,
        now=now,
        limits=LIMITS,
        random_bytes=os.urandom,
    )


def step() -> None:
    """Handle the next event, or else the next deadline, and perform its effects in order."""
    global now
    if not events:
        deadline, node = min((each.next_deadline(), node) for node, each in replicas.items())
        seconds = max(deadline, now.monotonic)
        now = Instant(monotonic=seconds, wall=1 + int(seconds * 1e6))
        events.append((node, DeadlinePassed()))
    node, event = events.popleft()
    if node in replicas:
        for effect in replicas[node].handle(event, now):
            perform(node, disks[node], effect)


def perform(node: int, disk: Disk, effect: Effect) -> None:
    match effect:
        case Send(to, message):
            events.append((to, Received(VOTERS[node], message)))
        case Persist(records, then):
            disk.records += map(codec.encode_record, records)  # fsync here, before `then`
            events.extend((send.to, Received(VOTERS[node], send.message)) for send in then)
        case Reply(_, SessionOpened(_, session)):
            sessions.append(session)
        case Reply(_, Results(_, done)):
            results.update((result.request, result.data) for result in done)
        case SaveSnapshot(snapshot):
            data = b"".join(encode_snapshot(snapshot))
            name = name_of(snapshot.head.through, data)
            disk.snapshots[name] = data  # fsync here, before the event
            events.append((node, SnapshotSaved(name)))
        case Compact(through):
            disk.compacted_through = through  # fsync here, before anything is deleted
            kept = retained_records(map(codec.decode_record, disk.records), through)
            disk.records = list(map(codec.encode_record, kept))  # replace the log atomically
            disk.snapshots = {n: data for n, data in disk.snapshots.items() if n.through >= through}
        case ServeSnapshot(to, name, offset):
            data = disk.snapshots.get(name, b"")[offset : offset + LIMITS.snapshot_chunk_bytes]
            events.append((to, Received(VOTERS[node], SnapshotChunk(name, offset, data))))
        case StoreChunk(name, offset, data):
            disk.download = disk.download[:offset] + data
            if len(disk.download) >= name.size:
                events.append((node, finish_download(disk, name)))
        case _:
            raise NotImplementedError(f"this loop does not handle {effect}")


def name_of(through: int, data: bytes) -> SnapshotName:
    digest = blake2b(data, digest_size=16).digest()
    return SnapshotName(through=through, size=len(data), digest=digest)


def finish_download(disk: Disk, name: SnapshotName) -> Event:
    data, disk.download = disk.download, b""
    if name_of(name.through, data) != name:
        return SnapshotSpoilt(name)
    disk.snapshots[name] = data  # fsync here, before the event
    print("fetched a snapshot")
    return SnapshotFetched(name, disk.open_snapshot(name))


def submit(request: OpenSession | Submit) -> None:
    """Wait for a leader, and pass it a client's frame."""
    while not (leaders := [n for n in replicas if replicas[n].status(now).role == "leader"]):
        step()
    submission = codec.read_submission(client=1, frame=codec.encode(request))
    events.append((leaders[0], Submitted([submission])))


def add_two(request: int) -> int:
    """Run one command, and return the new total."""
    submit(
        Submit(
            session=sessions[0],
            first=request,
            acked_through=request - 1,
            machine="sum",
            commands=(b"2",),
        )
    )
    while request not in results:
        step()
    return int(results[request])


start(1)
start(2)
submit(OpenSession(nonce=7))
while not sessions:
    step()
totals = [add_two(request) for request in range(1, 21)]
print("nodes 1 and 2:", totals[-1])

start(3)  # the others have compacted the slots that it lacks
while counters[3].total < totals[-1]:
    step()
print("node 3:", counters[3].total)

events.clear()  # all nodes crash: only the disks survive
replicas.clear()
for node in VOTERS:
    start(node)
print("after a restart:", add_two(request=21))
