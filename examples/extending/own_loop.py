"""Three replicas driven by hand: a queue is the network, lists are the disks, time is virtual."""

from collections import deque
from collections.abc import Iterable
from random import Random

import paxos
from paxos import codec
from paxos.core.config import Configuration, Configurations
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.records import replay
from paxos.core.effects import Persist, Reply, Send
from paxos.core.events import DeadlinePassed, Event, PeerConnected, Received, Submitted
from paxos.core.ids import Instant, Voter
from paxos.core.messages import OpenSession, Results, SessionOpened, Submit
from paxos.core.replica import Replica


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


VOTERS = {node: Voter(node, incarnation=1) for node in (1, 2, 3)}
disks: dict[int, list[bytes]] = {node: [] for node in VOTERS}
replicas: dict[int, Replica] = {}
events: deque[tuple[int, Event]] = deque()
sessions: list[int] = []
results: dict[int, bytes] = {}  # by request number
now = Instant(monotonic=0.0, wall=1)


def start(node: int) -> None:
    """Start a replica from the records on its disk, and connect it to its peers."""
    members = Configurations(Configuration(1, Quorums.majority(VOTERS.values())), alpha=16)
    recovered = replay(map(codec.decode_record, disks[node]))
    replicas[node] = Replica(
        VOTERS[node], members, recovered, {"sum": Counter()}, Random(node), codec.unpack_batch, now
    )
    events.extend((node, PeerConnected(peer)) for peer in VOTERS.values() if peer.node != node)


def step() -> None:
    """Handle the next event, or else the next deadline, and perform its effects in order."""
    global now
    if not events:
        deadline, node = min((each.next_deadline(), node) for node, each in replicas.items())
        seconds = max(deadline, now.monotonic)
        now = Instant(monotonic=seconds, wall=1 + int(seconds * 1e6))
        events.append((node, DeadlinePassed()))
    node, event = events.popleft()
    for effect in replicas[node].handle(event, now):
        match effect:
            case Send(to, message):
                events.append((to, Received(VOTERS[node], message)))
            case Persist(records, then):
                disks[node] += map(codec.encode_record, records)  # fsync here, before `then`
                events.extend((send.to, Received(VOTERS[node], send.message)) for send in then)
            case Reply(_, SessionOpened(_, session)):
                sessions.append(session)
            case Reply(_, Results(_, done)):
                results.update((result.request, result.data) for result in done)
            case _:
                raise NotImplementedError(f"this loop does not handle {effect}")


def submit(request: OpenSession | Submit) -> None:
    """Wait for a leader, and pass it a client's frame."""
    while not (leaders := [n for n in VOTERS if replicas[n].status(now).role == "leader"]):
        step()
    submission = codec.read_submission(client=1, frame=codec.encode(request))
    events.append((leaders[0], Submitted([submission])))


for node in VOTERS:
    start(node)
submit(OpenSession(nonce=7))
while not sessions:
    step()
for number in (1, 2):
    submit(Submit(sessions[0], number, number - 1, "sum", (b"21",)))
    while number not in results:
        step()
    print(results[number].decode())
    events.clear()  # all nodes crash: only the disks survive
    for node in VOTERS:
        start(node)
