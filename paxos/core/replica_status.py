"""The status of a replica: an immutable copy of what its components know, for operators."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from paxos.core.config import Configuration, Governing
from paxos.core.consensus.agreement import Agreement
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.elector import Elector
from paxos.core.consensus.proposer import Phase
from paxos.core.ids import Instant, NodeId, Slot, Voter
from paxos.core.serving.administration import AdminHandler
from paxos.core.serving.confirmation.coordinator import Confirmation, ConfirmationStatus
from paxos.core.serving.divergence.result_diff import Difference
from paxos.core.serving.executor import Executor
from paxos.core.serving.level_raise import LevelRaise, LevelRaiseStatus
from paxos.core.serving.snapshots.coordinator import SnapshotCoordinator
from paxos.core.serving.version_activation import MachineStatus, VersionActivator


@dataclass(frozen=True, slots=True)
class ReplicaStatus:
    """An immutable copy of a replica's status.

    Attributes:
        role: "leader", "campaigner" or "follower".
        leader: The presumed leader, or 0 if none is known.
        dropped: The number of ignored messages, by reason.
        configuration: The latest decided configuration.
        governing: All live configurations.
        change: What the leader is waiting for before it proposes the requested change.
        settled: Whether the latest change is complete. Only a leader can know that it is.
        removed: Whether this node was removed and is in no live configuration.
        lags: The replication lag of each reachable member, in slots.
        differs: The nodes whose results diverge from this node's, each with the first slot known to
            differ.
        differences: The first command with a different result on each such node, if known. Empty in
            a cluster with ACLs.
        machines: The versions of each typed or versioned state machine.
        confirmation: The confirmation of results, if this node takes part in it.
        level_raise: What this node does not serve until older rules have ended, if anything.
    """

    node: NodeId
    role: str
    ballot: Ballot
    leader: NodeId
    promised: Ballot
    decided_through: Slot
    applied_through: Slot
    disk_full: bool
    sessions: int
    pending_bytes: int
    dropped: Mapping[str, int]
    configuration: Configuration | None = None
    governing: tuple[Governing, ...] = ()
    change: str = ""
    settled: bool = True
    removed: bool = False
    lags: Mapping[NodeId, Slot] = field(default_factory=dict)
    compacted_through: Slot = 0
    snapshot_through: Slot = 0
    differs: Mapping[NodeId, Slot] = field(default_factory=dict)
    differences: Mapping[NodeId, Difference] = field(default_factory=dict)
    waiting: Waiting | None = None
    machines: Mapping[str, MachineStatus] = field(default_factory=dict)
    confirmation: ConfirmationStatus | None = None
    level_raise: LevelRaiseStatus | None = None


@dataclass(frozen=True, slots=True)
class Waiting:
    """The votes that a leader is waiting for in an undecided slot.

    Attributes:
        slot: The slot; by default the lowest undecided one.
        for_s: How long the leader has waited, in seconds.
        voted: The nodes that have voted.
        silent: For each other voter, the seconds since its last response, or None if it never
            responded.
    """

    slot: Slot
    for_s: float
    voted: tuple[NodeId, ...]
    silent: Mapping[NodeId, float | None]


class StatusReporter:
    """The builder of a replica's status. It reads the replica's components, and changes none."""

    def __init__(
        self,
        me: Voter,
        agreement: Agreement,
        elector: Elector,
        executor: Executor,
        *,
        snapshots: SnapshotCoordinator,
        administration: AdminHandler,
        activation: VersionActivator,
        confirmation: Confirmation,
        level_raise: LevelRaise,
        drop_counts: Mapping[str, int],
    ) -> None:
        self._level_raise = level_raise
        self._confirmation = confirmation
        self._me = me
        self._agreement = agreement
        self._configurations = agreement.configurations
        self._acceptor = agreement.acceptor
        self._learner = agreement.learner
        self._proposer = agreement.proposer
        self._elector = elector
        self._executor = executor
        self._snapshots = snapshots
        self._administration = administration
        self._activation = activation
        self._drop_counts = drop_counts

    def status(self, leader: NodeId, now: Instant) -> ReplicaStatus:
        """Return the current status, in which ``leader`` is the presumed leader."""
        roles = {Phase.LEADING: "leader", Phase.PREPARING: "campaigner", Phase.IDLE: "follower"}
        roles[Phase.READING] = "follower"  # another node is expected to take over
        leading = self._proposer.leading
        return ReplicaStatus(
            node=self._me.node,
            role=roles[self._proposer.phase],
            ballot=self._proposer.ballot if leading else self._elector.leader(now),
            leader=leader,
            promised=self._acceptor.promised,
            decided_through=self._learner.decided_through,
            applied_through=self._executor.applied_through,
            disk_full=self._agreement.disk_full,
            sessions=self._executor.sessions,
            pending_bytes=self._proposer.pending_bytes,
            dropped=dict(self._drop_counts),
            waiting=self.waiting(now),
            machines=self._activation.status(),
            confirmation=self._confirmation.status(),
            level_raise=self._level_raise.status(now),
            **self._membership_status(now),
        )

    def waiting(self, now: Instant, slot: Slot | None = None) -> Waiting | None:
        """Return a leader's missing votes for ``slot``, by default the lowest undecided slot."""
        if slot is None:
            slot = next(iter(self._proposer.in_flight), 0)
        if slot not in self._proposer.in_flight or not self._proposer.leading:
            return None
        proposal = self._proposer.in_flight[slot]
        voted = self._learner.votes.get(slot, frozenset())
        others = self._configurations.at(slot).quorums.voters - voted
        return Waiting(
            slot,
            now.monotonic
            - (proposal.sent_at if proposal.batch is None else proposal.batch.built_at),
            tuple(sorted(voter.node for voter in voted)),
            {
                voter.node: self._elector.seconds_since_response(voter, now)
                for voter in sorted(others)
            },
        )

    def _membership_status(self, now: Instant) -> dict[str, Any]:
        """Return the status fields that concern membership."""
        through = self._learner.decided_through
        reachable = self._elector.reachable(now).items()
        return {
            "configuration": self._configurations.latest,
            "governing": self._configurations.governing(through),
            "change": self._administration.describe_change(now),
            "settled": self._administration.settled,
            "removed": self._administration.is_removed(),
            "lags": {v.node: max(0, through - a.decided_through) for v, a in reachable},
            "compacted_through": self._acceptor.compacted_through,
            "snapshot_through": self._snapshots.digest.slot,
            "differs": {voter.node: slot for voter, slot in self._snapshots.diverged_peers.items()},
            "differences": {
                voter.node: difference
                for voter, difference in self._snapshots.differences.items()
                if not self._executor.acl.grants
            },
        }
