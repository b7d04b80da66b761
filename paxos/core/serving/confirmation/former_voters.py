"""The voters that a membership change has superseded, while their last slots are unconfirmed.

Only a majority of a slot's own voters can confirm it. They may already have returned its results,
so the new voters cannot take their place. Instead, a change does not let go of them too early:

1. Former voters keep their connections, heartbeats and reports until those slots are confirmed.
2. The change is settled, and a removed node may be wiped, only after that.
3. Once most of them are no members, each node takes a snapshot, which counts as confirmed. So it
   does not need them after a restart either, even without a record of the votes. A cluster has no
   such record before its first user's machine, for example.

If most of them fail before the second step, users' machines are held until they return, or until an
operator keeps one node's results.
"""

from __future__ import annotations

from collections.abc import Set

from paxos.core.config import Configurations, Member
from paxos.core.ids import NodeId, Slot, Voter
from paxos.core.serving.confirmation.votes import allows_fallback, is_majority
from paxos.core.serving.snapshots.coordinator import SnapshotCoordinator

ABSENT_HEARTBEATS = 10
"""Users' machines are held once the former voters have lacked a majority for this long."""


class FormerVoters:
    """What one node still needs from superseded configurations.

    Attributes:
        removed: The voters of unconfirmed slots that are no members anymore, sorted.
        is_stalled: Whether too few voters of the first such slot can vote, while the log goes on.
        absent: If so, those that are unreachable.
    """

    def __init__(self, timeline: Configurations, snapshots: SnapshotCoordinator) -> None:
        self._timeline = timeline
        self._snapshots = snapshots
        self.removed: tuple[Member, ...] = ()
        self.is_stalled = False
        self.absent: tuple[NodeId, ...] = ()
        self._stalled_since: int | None = None  # a number of heartbeats
        self._snapshot_version = 0  # the latest configuration when a snapshot was last requested

    def update(
        self, through: Slot, present: Set[Voter], suspended: Set[Voter], heartbeats: int
    ) -> None:
        """Derive the attributes from the last confirmed slot, and from who can vote."""
        superseded, latest = self._timeline.superseded(through), self._timeline.latest
        voters = {m.node: m for each in superseded for m in each.members if m.part}
        self.removed = tuple(voters[node] for node in sorted(voters.keys() - latest.nodes))
        oldest = self._timeline.at(through + 1)
        if (
            not superseded
            or allows_fallback(oldest)
            or is_majority(oldest, present - suspended)
            or not latest.quorums.is_phase2(present)
        ):
            self._stalled_since, self.is_stalled, self.absent = None, False, ()
        elif self._stalled_since is None:
            self._stalled_since = heartbeats
        elif heartbeats >= self._stalled_since + ABSENT_HEARTBEATS:
            self.is_stalled = True
            self.absent = tuple(voter.node for voter in oldest.voters if voter not in present)

    def request_snapshot(self, through: Slot) -> None:
        """Ask for one snapshot if the slots since the last one would need voters that have left.

        Args:
            through: The last slot that this node may put into a snapshot.
        """
        timeline, (saved, saving, captured) = self._timeline, self._snapshots.slots
        if through < timeline.latest_first - 1 or saving or captured:
            return
        if self._snapshot_version < timeline.latest.version:  # a failed one is not repeated
            self._snapshot_version = timeline.latest.version
            members = set(timeline.latest.everyone)
            if not all(is_majority(each, members) for each in timeline.superseded(saved)):
                self._snapshots.request_snapshot()
