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

SNAPSHOT_DIGESTS_MAX = 4
"""The number of recent snapshot digests to keep for each node, including this one."""

DIGEST_NOT_COMPUTED = b"\0"
"""Stands for the digest of a snapshot that a node stores but has neither written nor restored."""

BISECTION_STEPS_MAX = 256
"""The number of comparisons after which an outvoted node stops, even in mid-bisection.

A node is outvoted if a quorum of peers agrees on a different state. The limit is enough to bisect
all slots whose result digests are kept. It assumes six peers, that only every second comparison
halves the range, and that some heartbeats are lost.
"""

DigestLookup = Callable[[Slot], bytes | None]
"""Returns the digest of all results up to a slot, or None if it is no longer kept."""


class DivergenceDetector:
    """Compares the peers' state digests with this node's.

    Args:
        me: This node, or None if it keeps no state to compare.
        latest: This node's latest durable snapshot at startup, if any.
    """

    def __init__(self, me: Voter | None, latest: SnapshotName | None) -> None:
        self._local_voters = set[Voter]() if me is None else {me}
        self._local_digests: dict[Slot, bytes] = {}
        self._peer_digests: dict[Voter, dict[Slot, bytes]] = {}
        # Peers with a different snapshot at the same slot.
        self._snapshot_mismatches: set[Voter] = set()
        # ``_last_matching_slots`` holds each peer's last slot known to match. ``_first_mismatches``
        # holds its first slot known to differ, and its digest at that slot. ``_comparison_count``
        # counts the comparisons made while results differ.
        self._last_matching_slots: dict[Voter, Slot] = {}
        self._first_mismatches: dict[Voter, StateDigest] = {}
        self._comparison_count = 0
        # Alternates per recipient; None means all.
        self._is_midpoint_turn: dict[Voter | None, bool] = {}
        self._last_sent_digest = NO_DIGEST  # the last digest sent while no results differed
        # Peers whose data directory was rolled back.
        self._rolled_back_peers: dict[Voter, None] = {}
        if latest is not None:
            self.on_snapshot_saved(latest)

    @property
    def diverged_peers(self) -> dict[Voter, Slot]:
        """The peers whose results differ, each with the first slot known to differ."""
        return {voter: mismatch.slot for voter, mismatch in self._first_mismatches.items()}

    @property
    def peers_to_inform(self) -> list[Voter]:
        """The peers that should learn the differing command. A rollback leaves no time for that."""
        return [] if self._rolled_back_peers else list(self._first_mismatches)

    @property
    def agreed_through(self) -> Slot:
        """The last slot through which a connected peer is known to have this node's results."""
        return max(self._last_matching_slots.values(), default=0)

    def first_diverged_slot(self, voter: Voter) -> Slot:
        """Return the first slot whose results differ from ``voter``'s, or 0 if not yet found."""
        slot = self._first_mismatches[voter].slot if voter in self._first_mismatches else 0
        return slot if slot == self._last_matching_slots.get(voter, 0) + 1 else 0

    def on_snapshot_saved(self, name: SnapshotName) -> None:
        """Record this node's new durable snapshot, and compare it with the peers' snapshots."""
        if name.digest == DIGEST_NOT_COMPUTED:
            return
        _store_digest(self._local_digests, name.through, name.digest)
        for voter, peer_digests in self._peer_digests.items():
            self._compare_snapshots(voter, peer_digests)

    def on_digests(
        self, voter: Voter, snapshot: StateDigest, results: StateDigest, get_digest: DigestLookup
    ) -> bool:
        """Compare the digests in a heartbeat with this node's.

        Returns:
            Whether the sender's state is known to differ.
        """
        if snapshot.slot and snapshot.digest != DIGEST_NOT_COMPUTED:
            peer_digests = self._peer_digests.setdefault(voter, {})
            if peer_digests.get(snapshot.slot) != snapshot.digest:
                _store_digest(peer_digests, snapshot.slot, snapshot.digest)
                self._compare_snapshots(voter, peer_digests)
        local_digest = get_digest(results.slot) if results.slot else None
        if local_digest is not None:
            mismatch = self._first_mismatches.get(voter)
            matching_slot = self._last_matching_slots.get(voter, 0)
            if local_digest != results.digest:
                if mismatch is None or results.slot < mismatch.slot:
                    self._first_mismatches[voter] = results
            elif results.slot > matching_slot and (
                mismatch is None or results.slot < mismatch.slot
            ):
                self._last_matching_slots[voter] = results.slot
        if self._first_mismatches:
            self._comparison_count += 1
        return voter in self._first_mismatches or voter in self._snapshot_mismatches

    def _compare_snapshots(self, voter: Voter, peer_digests: Mapping[Slot, bytes]) -> None:
        """Compare a peer's snapshot digests with this node's, after either has changed."""
        if any(
            digest != self._local_digests.get(slot, digest) for slot, digest in peer_digests.items()
        ):
            self._snapshot_mismatches.add(voter)
        else:
            self._snapshot_mismatches.discard(voter)

    def on_rollback(self, voter: Voter) -> None:
        """Record that a peer lost votes in a rollback, so slots may have been decided twice."""
        self._rolled_back_peers[voter] = None

    def forget(self, voter: Voter) -> None:
        """Forget a disconnected peer. It resends its digests when it reconnects."""
        self._peer_digests.pop(voter, None)
        self._snapshot_mismatches.discard(voter)
        self._last_matching_slots.pop(voter, None)
        self._first_mismatches.pop(voter, None)
        self._is_midpoint_turn.pop(voter, None)
        self._last_sent_digest = NO_DIGEST  # a snapshot may have replaced this node's results

    def digest_to_send(
        self, voter: Voter | None, applied_through: Slot, get_digest: DigestLookup
    ) -> StateDigest:
        """Return the results digest for a heartbeat, or for a response to ``voter``.

        Normally the digest covers all applied slots. During a bisection, it alternates between two
        slots, so that the peer can compare both: the midpoint of the remaining range, and the first
        slot known to differ. When the bisection is complete, the midpoint is the last matching
        slot.
        """
        if not self._first_mismatches:
            if applied_through != self._last_sent_digest.slot:
                digest = get_digest(applied_through)
                self._last_sent_digest = (
                    NO_DIGEST if digest is None else StateDigest(applied_through, digest)
                )
            return self._last_sent_digest
        is_midpoint_turn = self._is_midpoint_turn[voter] = not self._is_midpoint_turn.get(
            voter, False
        )
        peer = voter if voter in self._first_mismatches else next(iter(self._first_mismatches))
        matching_slot = self._last_matching_slots.get(peer, 0)
        diverged_slot = self._first_mismatches[peer].slot
        slot = (matching_slot + diverged_slot) // 2 if is_midpoint_turn else diverged_slot
        while slot < diverged_slot and get_digest(slot) is None:
            slot = (slot + diverged_slot + 1) // 2  # that slot's digest is no longer kept
        digest = get_digest(slot)
        return NO_DIGEST if digest is None else StateDigest(slot, digest)

    def stop_reason(self, live: Iterable[Configuration], are_results_voted: bool = False) -> str:
        """Return why this node must stop, or an empty string if it may continue.

        The node must stop if a group of peers agree on a different state, form a phase-2 quorum of
        every live configuration, and outnumber the voters that have this node's state. The last
        condition is needed because, with small quorums, the faulty nodes could also form a quorum.
        If results are voted on, a node with other results is suspended instead.

        If a peer's data directory was rolled back, slots may have been decided twice. This node
        then stops as soon as any other node differs, because each side may hold values that were
        really decided.
        """
        if self._rolled_back_peers and (text := self._describe_rollback()):
            return text
        if are_results_voted and self._first_mismatches:
            return ""
        configurations = list(live)
        for slot in sorted({mismatch.slot for mismatch in self._first_mismatches.values()}):
            majority = find_opposing_majority(
                self._mismatched_digests(slot), self._matching_voters(slot), configurations
            )
            if majority and self._divergence_slot_range(majority) == (slot, slot):
                return self._describe_divergence(majority, slot)
        for slot, local_digest in sorted(self._local_digests.items()):
            peer_digests = {
                v: digests[slot] for v, digests in self._peer_digests.items() if slot in digests
            }
            matching_voters = self._local_voters | {
                voter for voter, digest in peer_digests.items() if digest == local_digest
            }
            others = {
                voter: digest for voter, digest in peer_digests.items() if digest != local_digest
            }
            majority = find_opposing_majority(others, matching_voters, configurations)
            if majority and (
                self._comparison_count > BISECTION_STEPS_MAX or not self._is_bisecting(majority)
            ):
                return self._describe_divergence(majority, slot)
        return ""

    def _mismatched_digests(self, slot: Slot) -> dict[Voter, bytes]:
        return {
            v: mismatch.digest
            for v, mismatch in self._first_mismatches.items()
            if mismatch.slot == slot
        }

    def _matching_voters(self, slot: Slot) -> set[Voter]:
        return self._local_voters | {
            voter
            for voter, matching_slot in self._last_matching_slots.items()
            if matching_slot >= slot
        }

    def _divergence_slot_range(self, voters: Iterable[Voter]) -> tuple[Slot, Slot] | None:
        """Return the range that contains the first slot whose results differ from ``voters``."""
        majority = list(voters)
        slots = [
            self._first_mismatches[voter].slot
            for voter in majority
            if voter in self._first_mismatches
        ]
        matching_slot = max(self._last_matching_slots.get(voter, 0) for voter in majority)
        return (matching_slot + 1, min(slots)) if slots else None

    def _is_bisecting(self, majority: Iterable[Voter]) -> bool:
        bounds = self._divergence_slot_range(majority)
        return bounds is not None and bounds[0] < bounds[1]

    def _describe_rollback(self) -> str:
        rolled_back_ids = ", ".join(str(voter.node) for voter in self._rolled_back_peers)
        others = sorted(
            self._snapshot_mismatches.union(self._first_mismatches).difference(
                self._rolled_back_peers
            )
        )
        diverged_ids = ", ".join(str(voter.node) for voter in others)
        if not diverged_ids:
            return ""
        return (
            f"node {rolled_back_ids} went back to an older copy of its data directory, or its"
            " disk lost"
            f" fsynced writes; with its votes, node {diverged_ids} decided values that conflict"
            " with this"
            " node's"
        )

    def _describe_divergence(self, majority: Iterable[Voter], slot: Slot) -> str:
        nodes = ", ".join(str(voter.node) for voter in majority)
        text = (
            f"the state of this node at slot {slot} differs from that of nodes {nodes}, which agree"
        )
        bounds = self._divergence_slot_range(majority)
        if bounds is None:
            return f"{text}, although all retained command results match"
        if bounds[0] < bounds[1]:
            return f"{text}; one of the slots {bounds[0]} to {bounds[1]} is the first to differ"
        return f"{text}; slot {bounds[0]} is the first to differ"


def find_opposing_majority(
    diverged_digests: Mapping[Voter, bytes],
    matching_voters: Set[Voter],
    live: Iterable[Configuration],
) -> tuple[Voter, ...]:
    """Return a group of agreeing voters that outvotes this node's state, or an empty tuple.

    Args:
        diverged_digests: The digest of each voter whose state differs.
        matching_voters: The voters that have this node's state, including this node.
        live: The group must form a phase-2 quorum, and outnumber ``matching_voters``, in each of
            these.
    """
    configurations = list(live)
    for digest in sorted(set(diverged_digests.values())):
        group = {voter for voter, other in diverged_digests.items() if other == digest}
        if all(
            each.quorums.is_phase2(group)
            and len(each.quorums.voters & group) > len(each.quorums.voters & matching_voters)
            for each in configurations
        ):
            return tuple(sorted(group))
    return ()


def _store_digest(digests: dict[Slot, bytes], slot: Slot, digest: bytes) -> None:
    digests[slot] = digest
    while len(digests) > SNAPSHOT_DIGESTS_MAX:
        del digests[min(digests)]
