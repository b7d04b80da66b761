"""Log events for the changes in a replica, which cannot log because the core has no I/O."""

from __future__ import annotations

from paxos.core.ids import Instant, NodeId
from paxos.core.replica import Replica
from paxos.core.serving.level_raise import LevelRaiseStatus
from paxos.core.serving.roster import ROSTER_NAME
from paxos.core.serving.versions import SKIPPED_MIGRATION_HINT, describe_skipped_migration
from paxos.logging.format_bytes import difference_text
from paxos.logging.setup import NodeLog
from paxos.runtime.network.request_stats import RequestTotals
from paxos.runtime.user_code.command_errors import CommandErrorLogger, difference_log_fields
from paxos.runtime.user_code.proposal_tracker import ProposalTracker


class ReplicaLogger:
    """Logs changes of leader, role and version, and the errors and divergence of commands.

    Args:
        replica: The node's replica.
        log: The node's logger.
        totals: The counters, in which it counts the changes of leader.
    """

    def __init__(self, replica: Replica, log: NodeLog, totals: RequestTotals) -> None:
        self._replica = replica
        self.timer_errors: dict[str, str] = {}
        self._log = log
        self._totals = totals
        self._leader: NodeId = 0  # as last logged
        self._last_leader: NodeId = 0  # the last one that was known
        self._logged_versions: dict[str, int] = {}  # as last logged
        self._logged_migrations: set[tuple[str, int]] = set()
        self._hold = (False, False)  # whether it was held, and outvoted, as last logged
        self._level_raise: LevelRaiseStatus | None = None  # as last logged
        self._proposals = ProposalTracker(replica)
        self._command_errors = CommandErrorLogger(log)
        replica.executor.on_error = self._command_errors.log_exception

    def log_leader_change(self, now: Instant) -> None:
        """Log the presumed leader if it has changed."""
        leader = self._replica.leader(now)
        if leader != self._leader:
            self._leader = leader
            if leader and leader != self._last_leader:
                self._totals.leader_changes += bool(self._last_leader)
                self._last_leader = leader
            ballot = self._replica.status(now).ballot
            self._log.info(
                "leader changed", code="leader_changed", leader=leader, ballot=str(ballot)
            )

    def log_level_raise(self, now: Instant) -> None:
        """Log what this node does not serve under older rules, and when that ends."""
        level_raise = self._replica.level_raise
        status = level_raise.status(now) if level_raise.is_active else None
        if status == self._level_raise:
            return
        self._level_raise = status
        if status is None:
            feature = self._replica.agreement.configurations.latest.feature
            self._log.info("feature level raised", code="level_raised", feature=feature)
        else:
            causes = (f"state machine {name}: {cause}" for name, cause in status.machines.items())
            why = status.reason or "; ".join(causes)
            self._log.info("waiting for the feature level", code="level_raise_pending", why=why)

    def log_role_changes(self) -> None:
        """Remove and log the replica's campaigns and step-downs."""
        while self._replica.role_changes:
            is_campaign, ballot, reason = self._replica.role_changes.popleft()
            if is_campaign:
                self._proposals.on_campaign()
                self._log.info(
                    "campaign started", code="campaign_started", ballot=str(ballot), why=reason
                )
            else:
                self._log.info("stepped down", code="stepped_down", ballot=str(ballot), why=reason)

    def log_machine_changes(self) -> None:
        """Log the state machines' new versions, and the errors of their timers."""
        for name, (entry, slot) in self._replica.executor.versions.active.items():
            if name != ROSTER_NAME and self._logged_versions.get(name) != entry.version:
                self._logged_versions[name] = entry.version
                self._log.info(
                    "machine version",
                    code="machine_version",
                    machine=name,
                    version=entry.version,
                    slot=slot,
                )
            if self._leader:  # until then, a later version may be in force unknown to this node
                self._log_skipped_migrations(name)
        self.check_timers()

    def _log_skipped_migrations(self, machine: str) -> None:
        for version in self._replica.executor.versions.skipped_migrations(machine):
            if (machine, version) not in self._logged_migrations:
                self._logged_migrations.add((machine, version))
                self._log.error(
                    "a migration was skipped",
                    code="migration_skipped",
                    problem=describe_skipped_migration(machine, version),
                    remedy=SKIPPED_MIGRATION_HINT,
                )

    def check_timers(self) -> None:
        """Update and log ``timer_errors``. This runs user code, so call it only in an iteration."""
        self.timer_errors = self._replica.executor.timer_errors()
        self._command_errors.log_timer_errors(self.timer_errors)

    def log_divergence(self) -> None:
        """Log the peers whose results differ from this node's."""
        snapshots = self._replica.snapshots
        self._command_errors.log_divergence(snapshots.diverged_peers, snapshots.differences)
        self._log_confirmation()

    def _log_confirmation(self) -> None:
        confirmation, refusal = self._replica.confirmation, self._replica.gate.refusal
        votes = confirmation.votes
        if (hold := (bool(refusal), bool(votes.outvoted_at))) == self._hold:
            return
        self._hold = hold
        if votes.outvoted_at:
            hint = "this node still votes on the log; `paxos status` shows how it can rejoin"
            self._log.error(
                "results outvoted", code="results_outvoted", after_slot=votes.through, hint=hint
            )
        elif refusal:
            self._log.error("state machines held", code="state_machines_held", why=refusal)
        else:
            self._log.info(
                "state machines resumed",
                code="state_machines_resumed",
                confirmed_through=votes.through,
            )

    def describe_first_divergence(self, node: NodeId) -> str:
        """Describe the first command whose result on ``node`` differed from a peer's, if known."""
        for voter, difference in self._replica.snapshots.differences.items():
            text = difference_text(difference_log_fields(difference), node, voter.node)
            return f". The first to differ: {text}. `paxos status` shows the values"
        return ""
