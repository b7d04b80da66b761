"""The voters that a membership change has superseded, while their last slots are unconfirmed.

Only a majority of a slot's own voters can confirm it. They may already have returned its results,
so the new voters cannot take their place. Instead, a change does not let go of them too early:

1. Former voters keep their connections, heartbeats and reports until those slots are confirmed.
2. Once one of them is no member, each node takes a snapshot, which counts as confirmed. So it
   does not need them after a restart either, even without a record of the votes. A power failure
   can lose that record, and a cluster has none before its first user's machine. A remaining
   majority is not enough: after n4 has replaced n2, n3 and n4 must be able to do without n1.
3. The change is settled, and a removed node may be wiped, only after both.

If most of them fail before their slots are confirmed, users' machines are held until they
return, or until an operator keeps one node's results.
"""

from __future__ import annotations

from collections.abc import Set

from paxos.core.config import Configurations, Member
from paxos.core.ids import NodeId, Slot, Voter
from paxos.core.serving.confirmation.votes import allows_fallback, is_majority
from paxos.core.serving.executor import Executor
from paxos.core.serving.snapshots.coordinator import SnapshotCoordinator

ABSENT_HEARTBEATS = 10
"""Users' machines are held once the former voters have lacked a majority for this long."""

SNAPSHOT_RETRY_HEARTBEATS = 30
"""A snapshot that has failed, for example on a full disk, is repeated after this long."""


class FormerVoters:
    """What one node still needs from superseded configurations.

    Attributes:
        removed: The voters of unconfirmed slots that are no members anymore, sorted.
        is_stalled: Whether too few voters of the first such slot can vote, while the log goes on.
        absent: If so, those that are unreachable.
    """

    def __init__(
        self, timeline: Configurations, executor: Executor, snapshots: SnapshotCoordinator
    ) -> None:
        self._timeline = timeline
        self._executor = executor
        self._snapshots = snapshots
        self.removed: tuple[Member, ...] = ()
        self.is_stalled = False
        self.absent: tuple[NodeId, ...] = ()
        self._stalled_since: int | None = None  # a number of heartbeats
        self._retry_heartbeats = 0  # until a snapshot may be requested again

    def update(
        self, through: Slot, present: Set[Voter], suspended: Set[Voter], heartbeats: int
    ) -> None:
        """Derive the attributes from the last confirmed slot, and from who can vote."""
        superseded, latest = self._timeline.superseded(through), self._timeline.latest
        if not superseded:
            self.removed, self._stalled_since, self.is_stalled, self.absent = (), None, False, ()
            return
        voters = {m.node: m for each in superseded for m in each.members if m.part}
        self.removed = tuple(voters[node] for node in sorted(voters.keys() - latest.nodes))
        oldest = self._timeline.at(through + 1)
        if (
            allows_fallback(oldest, self._executor)
            or is_majority(oldest, present - suspended)
            or not latest.quorums.is_phase2(present)
        ):
            self._stalled_since, self.is_stalled, self.absent = None, False, ()
        elif self._stalled_since is None:
            self._stalled_since = heartbeats
        elif heartbeats >= self._stalled_since + ABSENT_HEARTBEATS:
            self.is_stalled = True
            self.absent = tuple(voter.node for voter in oldest.voters if voter not in present)

    @property
    def needs_snapshot(self) -> bool:
        """Whether the slots since the last durable snapshot have a voter that has left."""
        members = set(self._timeline.latest.everyone)
        superseded = self._timeline.superseded(self._snapshots.slots[0])
        return not all(each.quorums.voters <= members for each in superseded)

    def request_snapshot(self, through: Slot) -> None:
        """Ask for a snapshot if one is needed. Called at each heartbeat.

        Args:
            through: The last slot that this node may put into a snapshot.
        """
        _, saving, captured = self._snapshots.slots
        if through < self._timeline.latest_first - 1 or not self.needs_snapshot:
            self._retry_heartbeats = 0
        elif self._retry_heartbeats or saving or captured:
            self._retry_heartbeats = max(0, self._retry_heartbeats - 1)
        else:
            self._retry_heartbeats = SNAPSHOT_RETRY_HEARTBEATS
            self._snapshots.request_snapshot()
