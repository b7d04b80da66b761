"""Divergence detection: a runtime check that replicas have equal states at equal slots.

Heartbeats carry the digest of the sender's latest durable snapshot, and a digest of all its results
up to some slot. When two nodes' results differ, they bisect: each exchange of heartbeats halves the
range between the last matching slot and the first differing slot, until the exact slot is known.
The detector's only decision is whether this node must stop.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Set

from paxos.core.config import Configuration
from paxos.core.ids import Slot, Voter
from paxos.core.messages import NO_DIGEST, SnapshotName, StateDigest

SNAPSHOTS_COMPARED = 4
"""The number of recent snapshot digests to keep for each node, including this one."""

NOT_COMPUTED = b"\0"
"""Stands for the digest of a snapshot that a node stores but has neither written nor restored."""

HALVINGS_MAX = 256
"""The number of comparisons after which an outvoted node stops, even in mid-bisection.

A node is outvoted if a quorum of peers agrees on a different state. The limit is enough to bisect
all slots whose result digests are kept. It assumes six peers, that only every second comparison
halves the range, and that some heartbeats are lost.
"""

ResultsAt = Callable[[Slot], bytes | None]
"""Returns the digest of all results up to a slot, or None if it is no longer kept."""


class Divergence:
    """Compares the peers' state digests with this node's.

    Args:
        me: This node, or None if it keeps no state to compare.
        latest: This node's latest durable snapshot at startup, if any.
    """

    def __init__(self, me: Voter | None, latest: SnapshotName | None) -> None:
        self._alike = set[Voter]() if me is None else {me}
        self._mine: dict[Slot, bytes] = {}
        self._theirs: dict[Voter, dict[Slot, bytes]] = {}
        self._unlike: set[Voter] = set()  # peers with a different snapshot at the same slot
        # ``_agreed`` holds each peer's last slot known to match. ``_differing`` holds its first
        # slot known to differ, and its digest at that slot. ``_compared`` counts the comparisons
        # made while results differ.
        self._agreed: dict[Voter, Slot] = {}
        self._differing: dict[Voter, StateDigest] = {}
        self._compared = 0
        self._turns: dict[Voter | None, bool] = {}  # alternates per recipient; None means all
        self._told = NO_DIGEST  # the last digest sent while no results differed
        self._gone_back: dict[Voter, None] = {}  # peers whose data directory was rolled back
        if latest is not None:
            self.saved(latest)

    @property
    def differing(self) -> dict[Voter, Slot]:
        """The peers whose results differ, each with the first slot known to differ."""
        return {voter: found.slot for voter, found in self._differing.items()}

    @property
    def agreed_through(self) -> Slot:
        """The last slot through which a connected peer is known to have this node's results."""
        return max(self._agreed.values(), default=0)

    def since(self, voter: Voter) -> Slot:
        """Return the first slot whose results differ from ``voter``'s, or 0 if not yet found."""
        slot = self._differing[voter].slot if voter in self._differing else 0
        return slot if slot == self._agreed.get(voter, 0) + 1 else 0

    def saved(self, name: SnapshotName) -> None:
        """Record this node's new durable snapshot, and compare it with the peers' snapshots."""
        if name.digest == NOT_COMPUTED:
            return
        _remember(self._mine, name.through, name.digest)
        for voter, theirs in self._theirs.items():
            self._compare_snapshots(voter, theirs)

    def heard(
        self, voter: Voter, snapshot: StateDigest, results: StateDigest, at: ResultsAt
    ) -> bool:
        """Compare the digests in a heartbeat with this node's.

        Returns:
            Whether the sender's state is known to differ.
        """
        if snapshot.slot and snapshot.digest != NOT_COMPUTED:
            theirs = self._theirs.setdefault(voter, {})
            if theirs.get(snapshot.slot) != snapshot.digest:
                _remember(theirs, snapshot.slot, snapshot.digest)
                self._compare_snapshots(voter, theirs)
        mine = at(results.slot) if results.slot else None
        if mine is not None:
            known, agreed = self._differing.get(voter), self._agreed.get(voter, 0)
            if mine != results.digest:
                if known is None or results.slot < known.slot:
                    self._differing[voter] = results
            elif results.slot > agreed and (known is None or results.slot < known.slot):
                self._agreed[voter] = results.slot
        if self._differing:
            self._compared += 1
        return voter in self._differing or voter in self._unlike

    def _compare_snapshots(self, voter: Voter, theirs: Mapping[Slot, bytes]) -> None:
        """Compare a peer's snapshot digests with this node's, after either has changed."""
        if any(digest != self._mine.get(slot, digest) for slot, digest in theirs.items()):
            self._unlike.add(voter)
        else:
            self._unlike.discard(voter)

    def went_back(self, voter: Voter) -> None:
        """Record that a peer lost votes in a rollback, so slots may have been decided twice."""
        self._gone_back[voter] = None

    def forget(self, voter: Voter) -> None:
        """Forget a disconnected peer. It resends its digests when it reconnects."""
        self._theirs.pop(voter, None)
        self._unlike.discard(voter)
        self._agreed.pop(voter, None)
        self._differing.pop(voter, None)
        self._turns.pop(voter, None)

    def to_tell(self, voter: Voter | None, applied_through: Slot, at: ResultsAt) -> StateDigest:
        """Return the results digest for a heartbeat, or for a response to ``voter``.

        Normally the digest covers all applied slots. During a bisection, it alternates between two
        slots, so that the peer can compare both: the midpoint of the remaining range, and the first
        slot known to differ. When the bisection is complete, the midpoint is the last matching
        slot.
        """
        if not self._differing:
            if applied_through != self._told.slot:
                digest = at(applied_through)
                self._told = NO_DIGEST if digest is None else StateDigest(applied_through, digest)
            return self._told
        turn = self._turns[voter] = not self._turns.get(voter, False)
        about = voter if voter in self._differing else next(iter(self._differing))
        agreed, differing = self._agreed.get(about, 0), self._differing[about].slot
        slot = (agreed + differing) // 2 if turn else differing
        while slot < differing and at(slot) is None:
            slot = (slot + differing + 1) // 2  # that slot's digest is no longer kept
        digest = at(slot)
        return NO_DIGEST if digest is None else StateDigest(slot, digest)

    def contradiction(self, live: Iterable[Configuration]) -> str:
        """Return why this node must stop, or an empty string if it may continue.

        The node must stop if a group of peers agree on a different state, form a phase-2 quorum of
        every live configuration, and outnumber the voters that have this node's state. The last
        condition is needed because, with small quorums, the faulty nodes could also form a quorum.

        If a peer's data directory was rolled back, slots may have been decided twice. This node
        then stops as soon as any other node differs, because each side may hold values that were
        really decided.
        """
        if self._gone_back and (text := self._text_of_past()):
            return text
        configurations = list(live)
        for slot in sorted({found.slot for found in self._differing.values()}):
            against = majority_against(self._results_at(slot), self._alike_at(slot), configurations)
            if against and self._doubt(against) == (slot, slot):
                return self._text(against, slot)
        for slot, mine in sorted(self._mine.items()):
            theirs = {v: known[slot] for v, known in self._theirs.items() if slot in known}
            alike = self._alike | {voter for voter, digest in theirs.items() if digest == mine}
            others = {voter: digest for voter, digest in theirs.items() if digest != mine}
            against = majority_against(others, alike, configurations)
            if against and (self._compared > HALVINGS_MAX or not self._is_halving(against)):
                return self._text(against, slot)
        return ""

    def _results_at(self, slot: Slot) -> dict[Voter, bytes]:
        return {v: found.digest for v, found in self._differing.items() if found.slot == slot}

    def _alike_at(self, slot: Slot) -> set[Voter]:
        return self._alike | {voter for voter, agreed in self._agreed.items() if agreed >= slot}

    def _doubt(self, voters: Iterable[Voter]) -> tuple[Slot, Slot] | None:
        """Return the range that contains the first slot whose results differ from ``voters``."""
        against = list(voters)
        found = [self._differing[voter].slot for voter in against if voter in self._differing]
        agreed = max(self._agreed.get(voter, 0) for voter in against)
        return (agreed + 1, min(found)) if found else None

    def _is_halving(self, against: Iterable[Voter]) -> bool:
        doubt = self._doubt(against)
        return doubt is not None and doubt[0] < doubt[1]

    def _text_of_past(self) -> str:
        gone = ", ".join(str(voter.node) for voter in self._gone_back)
        others = sorted(self._unlike.union(self._differing).difference(self._gone_back))
        unlike = ", ".join(str(voter.node) for voter in others)
        if not unlike:
            return ""
        return (
            f"node {gone} went back to an older copy of its data directory, or its disk lost"
            f" fsynced writes; with its votes, node {unlike} decided values that conflict with this"
            " node's"
        )

    def _text(self, against: Iterable[Voter], slot: Slot) -> str:
        nodes = ", ".join(str(voter.node) for voter in against)
        text = (
            f"the state of this node at slot {slot} differs from that of nodes {nodes}, which agree"
        )
        doubt = self._doubt(against)
        if doubt is None:
            return f"{text}, although all retained command results match"
        if doubt[0] < doubt[1]:
            return f"{text}; one of the slots {doubt[0]} to {doubt[1]} is the first to differ"
        return f"{text}; slot {doubt[0]} is the first to differ"


def majority_against(
    differing: Mapping[Voter, bytes], alike: Set[Voter], live: Iterable[Configuration]
) -> tuple[Voter, ...]:
    """Return a group of agreeing voters that outvotes this node's state, or an empty tuple.

    Args:
        differing: The digest of each voter whose state differs.
        alike: The voters that have this node's state, including this node.
        live: The group must form a phase-2 quorum, and outnumber ``alike``, in each of these.
    """
    configurations = list(live)
    for digest in sorted(set(differing.values())):
        group = {voter for voter, theirs in differing.items() if theirs == digest}
        if all(
            each.quorums.is_phase2(group)
            and len(each.quorums.voters & group) > len(each.quorums.voters & alike)
            for each in configurations
        ):
            return tuple(sorted(group))
    return ()


def _remember(known: dict[Slot, bytes], slot: Slot, digest: bytes) -> None:
    known[slot] = digest
    while len(known) > SNAPSHOTS_COMPARED:
        del known[min(known)]
