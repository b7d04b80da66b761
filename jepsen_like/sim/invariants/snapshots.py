"""Invariants 5, 6, 8 and 10 for snapshots and log compaction.

A snapshot covers only slots that its node applied, and records the configurations that are active
after its last slot. Snapshots of the same slot are byte-identical on all nodes. A node compacts
only slots that a durable snapshot covers. Snapshots are compared by size and digest; their contents
are read only to describe a mismatch.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from jepsen_like.sim.coverage import CoverageCounters
from jepsen_like.sim.invariants.differences import describe_difference
from jepsen_like.sim.invariants.facts import ObservedNodeState
from jepsen_like.sim.invariants.timeline import ConfigurationTimeline
from jepsen_like.sim.invariants.violation import require
from paxos.core.effects import StoreChunk
from paxos.core.events import PeerDisconnected, SnapshotFetched
from paxos.core.ids import NodeId, Slot, Voter
from paxos.core.messages import SnapshotChunk, SnapshotName, SnapshotOffer, SnapshotRequest
from paxos.core.replica import Replica
from paxos.core.snapshot import Snapshot, SnapshotHead
from paxos.storage.base import StorageError

SnapshotLoader = Callable[[], Snapshot]
"""Reads a snapshot from the disk of a node that has it."""


class SnapshotChecker:
    """Tracks the snapshots of all nodes.

    Args:
        timeline: The membership configurations.
        facts: The observed state of each node.
        coverage: The coverage counters.

    Attributes:
        normalize_error: If set, maps the wordings of an error text in different releases to one.
            Snapshots are then compared by their mapped contents.
    """

    def __init__(
        self,
        timeline: ConfigurationTimeline,
        facts: Mapping[int, ObservedNodeState],
        coverage: CoverageCounters,
    ) -> None:
        self._timeline = timeline
        self._node_states = facts
        self._coverage = coverage
        self.normalize_error: Callable[[bytes], bytes] | None = None
        self._contents: dict[SnapshotName, object] = {}  # only with ``normalize_error``
        # First per (slot, has state).
        self._first_snapshot_names: dict[tuple[Slot, bool], SnapshotName] = {}
        self._loaders: dict[SnapshotName, list[SnapshotLoader]] = {}  # readers for each snapshot
        # The slot through which each witness may compact. The permission never lapses, because the
        # full voters of any later configuration must hold those slots too (I10).
        self._compaction_limits: dict[NodeId, Slot] = {}
        # By fetching node: the last source, the snapshot, and whether the connection broke.
        self._transfers: dict[NodeId, tuple[NodeId, SnapshotName, bool]] = {}
        self._last_chunk: dict[NodeId, SnapshotChunk] = {}  # last chunk that each node received

    # --- saving ---

    def on_save(self, facts: ObservedNodeState, head: SnapshotHead, replica: Replica) -> None:
        """Check a snapshot that a node starts to save."""
        applied = replica.executor.applied_through
        if not facts.runs_state_machines:
            applied = replica.learner.decided_through
        text = "{} takes a snapshot of slot {}, but has applied only through slot {}"
        require(head.through <= applied, 5, text, facts.voter, head.through, applied)
        expected = self._timeline.active_configurations(head.through)
        text = "{} takes a snapshot of slot {} with active configurations {} instead of {}"
        same = tuple(head.governing) == expected
        actual_text, expected_text = (
            [f"v{g.configuration.version} from {g.first}" for g in each]
            for each in (head.governing, expected)
        )
        require(same, 8, text, facts.voter, head.through, actual_text, expected_text)
        if not facts.runs_state_machines and not self._missing_snapshot_quorums(
            head.through, applied
        ):
            self._compaction_limits[facts.voter.node] = head.through

    def on_durable(
        self,
        facts: ObservedNodeState,
        name: SnapshotName,
        has_state: bool,
        load: SnapshotLoader | None = None,
    ) -> None:
        """Compare a durable snapshot with other nodes' snapshots of the same slot.

        ``has_state`` is False for a witness's snapshot, which contains no state machines.
        """
        first = self._first_snapshot_names.setdefault((name.through, has_state), name)
        if load is not None:
            self._loaders.setdefault(name, []).append(load)
            self.record_contents(name, load)
        if first != name and self._contents.get(name, name) == self._contents.get(first):
            self._coverage.hit("snapshots differed only in an error text")
        elif first != name:
            text = "{} has the snapshot {}, but another node had {}: {}"
            reason = self._describe_difference(name, first)
            require(False, 6, text, facts.voter, name, first, reason)
        facts.snapshot_through = max(facts.snapshot_through, name.through)

    def record_contents(self, name: SnapshotName, load: SnapshotLoader) -> None:
        """Record the contents of a snapshot on a node's disk, if they are needed to compare it."""
        if self.normalize_error is not None and name not in self._contents:
            snapshot = load()
            parts = [(section, self.normalize_error(chunk)) for section, chunk in snapshot.parts()]
            self._contents[name] = (snapshot.head, parts)

    def _describe_difference(self, name: SnapshotName, first: SnapshotName) -> str:
        """Describe how two snapshots differ, if both are still readable."""
        loaded = [self._read(each) for each in (name, first)]
        if loaded[0] is None or loaded[1] is None:
            return "one of them is no longer readable"
        return describe_difference(loaded[0], loaded[1])

    def _read(self, name: SnapshotName) -> Snapshot | None:
        for load in self._loaders.get(name, ()):
            try:
                return load()
            except LookupError, StorageError:
                continue  # replaced by a later one, or corrupt
        return None

    def on_compact(self, facts: ObservedNodeState, through: Slot, replica: Replica) -> None:
        """Check that a node may compact the slots at or below ``through``."""
        me, decided = facts.voter, replica.learner.decided_through
        text = "{} compacts through slot {}, but has decided only through slot {}"
        require(through <= decided, 5, text, me, through, decided)
        facts.compacted_through = max(facts.compacted_through, through)
        if not facts.runs_state_machines:
            self._check_witness_compaction(facts, through, decided)
            return
        text = "{} compacts through slot {}, but its durable snapshot is of slot {}"
        is_covered_by_snapshot = through <= facts.snapshot_through
        require(is_covered_by_snapshot, 5, text, me, through, facts.snapshot_through)

    def _check_witness_compaction(
        self, facts: ObservedNodeState, through: Slot, decided: Slot
    ) -> None:
        """Check that full voters have snapshots of the slots that a witness compacts."""
        text = "witness {} compacts through slot {}, but only {} have a snapshot that covers it"
        if through > self._compaction_limits.get(facts.voter.node, 0):
            for names in self._missing_snapshot_quorums(through, decided):
                require(False, 5, text, facts.voter, through, names)
        self._coverage.hit("witness compacted")

    def _missing_snapshot_quorums(self, through: Slot, decided: Slot) -> list[list[str]]:
        """Find the active configurations in which too few full voters have a snapshot.

        Returns:
            For each configuration in which the full voters with a snapshot that covers slot
                ``through`` are not a phase 2 quorum, the names of those voters.
        """
        # A lagging witness may still count a removed voter that has since been wiped. That is safe,
        # because the removal was settled only when its successors had stored all earlier slots.
        voters_with_snapshot = frozenset(
            each.voter
            for each in self._node_states.values()
            if each.runs_state_machines
            and max(each.snapshot_through, each.snapshot_slot_at_wipe) >= through
        )
        holders = [
            (each.quorums, each.full_voters & voters_with_snapshot)
            for each in self._timeline.live_configurations(decided)
        ]
        return [
            [str(voter) for voter in sorted(voters)]
            for quorums, voters in holders
            if not quorums.is_phase2(voters)
        ]

    # --- fetching ---

    def on_offer(
        self, facts: ObservedNodeState, sender: Voter, offer: SnapshotOffer, replica: Replica
    ) -> None:
        """Detect a node that needs a snapshot because a peer compacted its log."""
        if offer.name.through > replica.learner.decided_through:
            self._coverage.hit("snapshot outran the log")

    def on_request(
        self, facts: ObservedNodeState, sender: Voter, request: SnapshotRequest, replica: Replica
    ) -> None:
        """Record a request for a snapshot chunk, and detect resumed transfers."""
        source, name = facts.voter.node, request.name
        before = self._transfers.get(sender.node)
        self._transfers[sender.node] = (source, name, False)
        if before is None or before[1] != name or not 0 < request.offset < name.size:
            return
        if before[0] != source:
            self._coverage.hit("fetch went on at another helper")
        elif before[2]:
            self._coverage.hit("fetch was resumed after a broken connection")

    def on_chunk(
        self, facts: ObservedNodeState, sender: Voter, chunk: SnapshotChunk, _: Replica
    ) -> None:
        """Record a received chunk, which may belong to an abandoned transfer."""
        self._last_chunk[facts.voter.node] = chunk
        transfer = self._transfers.get(facts.voter.node)
        if transfer is not None and chunk.data and chunk.name != transfer[1]:
            self._coverage.hit("piece of another snapshot came")

    def on_store(self, facts: ObservedNodeState, chunk: StoreChunk) -> None:
        """Check that a chunk is stored in the right snapshot at the right offset."""
        received = self._last_chunk[facts.voter.node]
        text = "{} writes to snapshot {} at offset {} a chunk from snapshot {} at offset {}"
        same = (received.name, received.offset) == (chunk.name, chunk.offset)
        args = (chunk.name, chunk.offset, received.name, received.offset)
        require(same, 6, text, facts.voter, *args)

    def on_disconnect(self, facts: ObservedNodeState, event: PeerDisconnected, _: Replica) -> None:
        """Record that the connection used for a transfer broke."""
        transfer = self._transfers.get(facts.voter.node)
        if transfer is not None and transfer[0] == event.peer.node:
            self._transfers[facts.voter.node] = (*transfer[:2], True)

    def on_fetched(
        self, facts: ObservedNodeState, event: SnapshotFetched, replica: Replica
    ) -> None:
        """Check a fetched snapshot before the node installs it."""
        self.on_durable(facts, event.name, True)
        facts.restoring_snapshot_slot = event.name.through
        if event.name.through <= replica.executor.applied_through:
            self._coverage.hit("fetched snapshot came too late")
        else:
            self._coverage.hit("caught up by a snapshot")
        facts.mark_repaired(range(1, event.name.through + 1), "a snapshot", self._coverage)
