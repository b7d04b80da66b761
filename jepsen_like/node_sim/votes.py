"""The checks of one node's durability: what it sends and recovers, against what its log synced."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from pathlib import Path
from typing import Any

from jepsen_like.node_sim.context import RunContext
from jepsen_like.sim.nodes.log_damage import LogDamage
from jepsen_like.sim.nodes.synced_votes import SyncedVotes
from jepsen_like.world.network import Channel, SimulatedTransport
from jepsen_like.world.process import Process
from paxos import codec
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.records import AcceptedRecord, Record, Recovered
from paxos.core.ids import Slot
from paxos.core.limits import Limits
from paxos.core.messages import Accepted, Prepare, Promise
from paxos.core.replica import Replica
from paxos.net.fragments import FRAGMENT_BYTES, Fragmenter
from paxos.net.poller import Poller
from paxos.storage.base import Identity, Loaded
from paxos.storage.directory import lock_directory
from paxos.storage.segments import SegmentStorage
from paxos.testing.disk import ModelDisk

DIRECTORY = Path("/data")

SEGMENT_BYTES = 192 * 1024
"""Little more than a node needs in order to vote, so that a short run fills several segments."""

SMALL_LIMITS = Limits(
    command_bytes_max=64 * 1024, submission_bytes_max=96 * 1024, batch_bytes_max=64 * 1024
)
"""Limits under which the largest vote fits such a segment."""

_VOTE_TAGS = frozenset(
    codec.encode(each)[:1]
    for each in (
        Prepare(Ballot(1, 1), 0),
        Promise(Ballot(1, 1), 0, None, 0, 0, 0, ()),
        Accepted(Ballot(1, 1), 1, 0),
    )
)


class VoteChecker:
    """The ballots and votes that one node's log has called durable, in all of the node's lives.

    Attributes:
        synced: Those ballots and votes.
        snapshot_through: The last slot of any snapshot that the node has compacted or started with.
    """

    def __init__(
        self, context: RunContext, name: str, damage: LogDamage, *, is_witness: bool
    ) -> None:
        self.synced = SyncedVotes()
        self.snapshot_through: Slot = 0
        self._context, self._name, self._is_witness = context, name, is_witness
        self._damage = damage
        self._may_vote = True  # until a start has found that a promise may be lost
        self._votes: set[tuple[Slot, Ballot]] = set()

    def on_synced(self, records: Sequence[Record]) -> None:
        """Remember records that must survive a power cut."""
        self.synced.add(records)
        self._votes |= {(r.slot, r.ballot) for r in records if isinstance(r, AcceptedRecord)}

    def on_loaded(self, loaded: Loaded, *, is_torn: bool) -> None:
        """Check a log at startup. A node acts on all that it finds, so that must be durable too."""
        if is_torn:
            self._context.record(self._name, "torn write discarded")
        if loaded.snapshot is not None:
            self._context.record(self._name, "started from a snapshot", loaded.snapshot.through)
        if (damage := loaded.damage) is not None:
            if not self._damage.is_damaged:
                self._violate("complete recovery", f"finds corruption: {damage.findings}")
            if damage.hides_promise:
                self._may_vote = False
                return
            if damage.unknown:
                self._context.record(self._name, "started with unknown slots", damage.unknown)
        covered = 0 if loaded.snapshot is None else loaded.snapshot.through
        self.snapshot_through = max(self.snapshot_through, covered)
        if self._damage.is_damaged:
            covered = self.snapshot_through
        self._check_covered("complete recovery", loaded.compacted_through, covered)
        self.on_synced(loaded.records)

    def on_compact(self, through: Slot, covered: Slot) -> None:
        """Check a compaction against the last slot of the latest durable snapshot."""
        self._context.record(self._name, "log compacted", through)
        self.snapshot_through = max(self.snapshot_through, covered)
        self._check_covered("covered compaction", through, covered)

    def _check_covered(self, name: str, through: Slot, covered: Slot) -> None:
        if through > covered and not self._is_witness:  # which relies on the voters' snapshots
            text = f"has compacted slot {through}, but its durable snapshots end at {covered}"
            self._violate(name, text)

    def check_recovered(self, replica: Replica) -> None:
        """Check that a node that has just started has forgotten nothing."""
        if not self._may_vote:
            self._violate("complete recovery", "starts, although it may have lost a promise")
        acceptor = replica.acceptor
        held = {slot: each for slot in self.synced.ballots if (each := acceptor.entry_at(slot))}
        state = Recovered(
            acceptor.promised,
            replica.proposer.issued,
            held,
            compacted_through=acceptor.compacted_through,
            unknown=acceptor.unknown,
        )
        if loss := self.synced.find_loss(state):
            self._violate("complete recovery", loss)

    def check_sent(self, fragmenter: Fragmenter, frames: list[bytes]) -> None:
        """Check the frames that leave on one connection."""
        for frame in fragmenter.reassemble(frames):
            if frame[:1] in _VOTE_TAGS:
                self._context.hits["vote checked"] += 1
                if not self._is_durable(message := codec.decode_peer(frame)):
                    self._violate("durable votes", f"sends {message} before its record is synced")

    def _is_durable(self, message: object) -> bool:
        if isinstance(message, Accepted):
            return (message.slot, message.ballot) in self._votes
        if isinstance(message, Promise):
            return message.ballot <= self.synced.promised
        return isinstance(message, Prepare) and message.ballot <= self.synced.issued

    def _violate(self, name: str, text: str) -> None:
        self._context.violate(name, f"{self._name} {text}")


class CheckedLog(SegmentStorage):
    """The production log, which also tells a ``VoteChecker`` what it has done."""

    def __init__(
        self,
        disk: ModelDisk,
        identity: Identity,
        checker: VoteChecker,
        on_synced: Callable[[Sequence[Record]], None],
    ) -> None:
        lock, _ = lock_directory(disk, DIRECTORY, identity)
        super().__init__(disk, DIRECTORY, identity, lock, SEGMENT_BYTES)
        self._checker, self._on_synced = checker, on_synced
        self._unsynced: list[Record] = []

    def load(self) -> Loaded:
        """See ``Storage``."""
        loaded = super().load()
        self._checker.on_loaded(loaded, is_torn=bool(self.torn))
        return loaded

    def append(self, records: Sequence[Record]) -> None:
        """See ``Storage``."""
        super().append(records)
        self._unsynced += records

    def sync(self) -> None:
        """See ``Storage``."""
        super().sync()
        self._checker.on_synced(self._unsynced)
        self._on_synced(self._unsynced)
        self._unsynced = []

    def compact(self, through: Slot) -> None:
        """See ``Storage``."""
        super().compact(through)
        self._checker.on_compact(through, max((s.through for s in self.snapshots), default=0))


class CheckedTransport(SimulatedTransport):
    """A node's transport, which shows a ``VoteChecker`` every frame that it sends."""

    def __init__(
        self,
        context: RunContext,
        process: Process,
        checker: VoteChecker,
        on_send: Callable[[], None],
        on_accept: Callable[[Channel], None],
    ) -> None:
        super().__init__(context.network, process.endpoint, self._watch)
        self._checker, self._on_send, self._on_accept = checker, on_send, on_accept

    def listen(  # type: ignore[override]
        self, url: str, doorbell: Poller, accept: Callable[[Any], None]
    ) -> AbstractAsyncContextManager[str]:
        """See ``paxos.transport.Transport``."""

        def on_accept(channel: Channel) -> None:
            self._watch(channel)
            self._on_accept(channel)
            accept(channel)

        return super().listen(url, doorbell, on_accept)

    def _watch(self, channel: Channel) -> None:
        channel.on_send = partial(self._check_sent, Fragmenter(FRAGMENT_BYTES))

    def _check_sent(self, fragmenter: Fragmenter, frames: list[bytes]) -> None:
        self._checker.check_sent(fragmenter, frames)
        self._on_send()
