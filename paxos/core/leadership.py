"""The changes of a replica's role: campaigning, starting to lead and stepping down.

The elector recommends a change, and ``agreement`` keeps every one safe. This module carries it out
in all the components that it concerns, for example by redirecting the clients that wait.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Sized

from paxos.core.consensus.agreement import Agreement
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.elector import ElectionAction, Elector
from paxos.core.consensus.proposer import Phase
from paxos.core.consensus.send_filter import SendFilter
from paxos.core.effects import Effect
from paxos.core.events import DiskFull
from paxos.core.ids import ClientId, Instant, Voter
from paxos.core.messages import TakeOver
from paxos.core.serving.administration import AdminHandler
from paxos.core.serving.client_connections import ClientRouting
from paxos.core.serving.confirmation.coordinator import Confirmation
from paxos.core.serving.confirmation.gate import ResponseGate
from paxos.core.serving.executor import Executor
from paxos.core.serving.level_raise import LevelRaise
from paxos.core.serving.reads.handler import ReadHandler
from paxos.core.serving.version_activation import VersionActivator


class Leadership:
    """Moves one replica between the roles of follower, candidate and leader.

    The arguments are the replica's components; see ``paxos.core.replica``.

    Attributes:
        role_changes: The latest campaigns (True) and step-downs (False), each with its ballot and
            reason.
    """

    def __init__(
        self,
        agreement: Agreement,
        elector: Elector,
        executor: Executor,
        *,
        administration: AdminHandler,
        activation: VersionActivator,
        level_raise: LevelRaise,
        confirmation: Confirmation,
        gate: ResponseGate,
        reads: ReadHandler,
        clients: ClientRouting,
        send_filter: SendFilter,
        unapplied_slots: Sized,
        send_heartbeats: Callable[[Instant, list[Effect]], None],
        redirect: Callable[[list[ClientId], Instant, list[Effect]], None],
        drop_counts: Counter[str],
    ) -> None:
        self._acceptor = agreement.acceptor
        self._learner = agreement.learner
        self._proposer = agreement.proposer
        self._agreement = agreement
        self._elector = elector
        self._executor = executor
        self._administration = administration
        self._activation = activation
        self._level_raise = level_raise
        self._confirmation = confirmation
        self._gate = gate
        self._reads = reads
        self._clients = clients
        self._send_filter = send_filter
        self._unapplied_slots = unapplied_slots
        self._send_heartbeats = send_heartbeats
        self._redirect = redirect
        self._drop_counts = drop_counts
        self.role_changes: deque[tuple[bool, Ballot, str]] = deque(maxlen=16)

    def maybe_campaign(self, now: Instant, out: list[Effect]) -> None:
        """Campaign if the elector says so, or end a campaign that has timed out."""
        if self._proposer.can_confirm_reads or self._is_lagging:
            return
        through = self._learner.decided_through
        verdict = self._elector.next_follower_action(through, now)
        if verdict is not ElectionAction.CAMPAIGN or not self._agreement.may_campaign:
            has_timed_out = self._elector.is_campaign_due or not self._elector.is_eligible(through)
            if has_timed_out and self._proposer.phase is Phase.PREPARING:
                # The campaign timed out. Continuing it could depose a newly elected leader when a
                # partition heals.
                self.stop_proposing("no quorum has promised in time", now, out)
            return
        self.campaign(self._elector.reason, now, out)

    @property
    def _is_lagging(self) -> bool:
        """Whether this is a follower with a backlog, which it would have to apply all at once."""
        return bool(self._unapplied_slots) and self._proposer.phase is Phase.IDLE

    def campaign(self, reason: str, now: Instant, out: list[Effect]) -> None:
        """Start phase 1 with a new ballot."""
        self._elector.on_campaign(now)
        out.extend(self._agreement.campaign(self._elector.highest_promised, now))
        self.role_changes.append((True, self._proposer.ballot, reason))

    def on_take_over(self, sender: Voter, m: TakeOver, now: Instant, out: list[Effect]) -> None:
        """Campaign because the leader has asked this node to, unless it cannot lead."""
        stale = m.ballot < max(self._acceptor.promised, self._elector.leader(now))
        cannot_campaign = self._proposer.phase is not Phase.IDLE or not self._agreement.may_campaign
        is_eligible = self._elector.is_eligible(self._learner.decided_through)
        if m.ballot.node != sender.node or stale or cannot_campaign or not is_eligible:
            self._drop_counts["not to take over now"] += 1
        else:
            self.campaign(f"leader n{sender.node} has asked this node to take over", now, out)

    def try_to_lead(self, now: Instant, out: list[Effect]) -> None:
        """Start leading if phase 1 is complete."""
        if self._agreement.start_leading(self._executor.moment, now):
            self._elector.on_elected(now)
            self._send_filter.on_elected()
            self.plan_activation(now)
            self._level_raise.advance()
            self._send_heartbeats(now, out)

    def plan_activation(self, now: Instant) -> None:
        """On the leader, plan the next versions and schemas of the state machines."""
        if self._activation.is_needed and self._proposer.leading:
            # Only the previous code may end a hold, and it cannot start after a newer version has.
            is_held = self._gate.refusal or self._confirmation.votes.is_suspended
            self._activation.plan(self._administration.is_idle and not is_held, now)

    def check_preempted(
        self, ballot: Ballot, leader: Ballot, now: Instant, out: list[Effect]
    ) -> None:
        """Abandon the current ballot if ``ballot`` is higher."""
        # rule: preemption
        if not self._proposer.is_preempted_by(ballot):
            return
        was_leader, old_ballot = self._proposer.leading, self._proposer.ballot
        is_transfer, responses = self._administration.on_preempted(ballot)
        out.extend(responses)
        action = "has taken over as asked" if is_transfer else "has a higher ballot"
        cause = self._administration.takeover_cause
        self.stop_proposing(f"n{ballot.node} {action}, {ballot}{cause}", now, out)
        if was_leader and is_transfer:
            self._elector.on_step_down(now)
        elif was_leader:
            self._elector.on_preempted(old_ballot, leader, now)

    def maybe_step_down(self, now: Instant, out: list[Effect]) -> None:
        """Stop leading, or stop proposing, if the elector says so."""
        verdict = self._elector.next_leader_action(
            self._proposer.ballot,
            self._acceptor.promised,
            self._learner.decided_through,
            self._proposer.has_work and not self._activation.rehearsals.awaits_peers(now),
            len(self._reads.barrier) > 0,
            now,
            disk_full=self._agreement.disk_full,
            in_flight_sizes=[each.value.size for each in self._proposer.in_flight.values()],
        )
        is_disk_recovered = verdict is ElectionAction.WAIT and not self._proposer.leading
        if verdict is ElectionAction.STEP_DOWN or is_disk_recovered:
            reason = "the disks have space again" if is_disk_recovered else self._elector.reason
            self.stop_proposing(reason, now, out)
            self._elector.on_step_down(now)
        elif verdict is ElectionAction.READ_ONLY and self._proposer.leading:
            self.role_changes.append((False, self._proposer.ballot, self._elector.reason))
            self._proposer.enter_read_only()
            self._reads.on_read_only()
            self._redirect(
                [*self._clients.routed_clients(), *self._administration.stop()], now, out
            )
            self._send_heartbeats(now, out)  # prompt a node that can lead to campaign

    def on_disk_full(self, event: DiskFull, now: Instant, out: list[Effect]) -> None:
        """Stop or resume voting. A full disk also ends a campaign."""
        self._agreement.disk_full = event.full
        if self._proposer.can_confirm_reads:
            self.maybe_step_down(now, out)
        elif event.full and self._proposer.phase is not Phase.IDLE:
            self.stop_proposing("this node's disk is full", now, out)
            self._elector.on_step_down(now)

    def stop_proposing(self, reason: str, now: Instant, out: list[Effect]) -> None:
        """Abandon the current ballot, and redirect the waiting clients."""
        self.role_changes.append((False, self._proposer.ballot, reason))
        self._agreement.stop()
        waiting = [
            *self._clients.routed_clients(),
            *self._administration.stop(),
            *self._reads.abandon(),
        ]
        self._redirect(waiting, now, out)
