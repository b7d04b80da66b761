"""A replica's handling of administrative requests, and of the messages that settle a change.

``serving.administration`` tracks a membership change or a leadership transfer on the leader. This
module checks who may request one, and lets every voter confirm that a change is complete.
"""

from __future__ import annotations

from collections.abc import Callable

from paxos.core.acl import ACCESS, ADMINISTER, Grant, NotAllowed, missing_role, refusal
from paxos.core.consensus.agreement import Agreement
from paxos.core.effects import Effect, Reply, Send
from paxos.core.events import AdminRequested
from paxos.core.ids import ClientId, Instant, Voter
from paxos.core.leadership import Leadership
from paxos.core.messages import AdminAnswer, Reconfigure, Settle, Settled, Status, TakeSnapshot
from paxos.core.serving.administration import AdminHandler
from paxos.core.serving.client_connections import ClientRouting
from paxos.core.serving.confirmation.coordinator import Confirmation
from paxos.core.serving.executor import Executor
from paxos.core.serving.level_raise import LevelRaise
from paxos.core.serving.snapshots.coordinator import SnapshotCoordinator
from paxos.core.serving.submissions import SubmissionHandler


class AdminRequests:
    """Authorizes and routes administrative requests, and settles membership changes.

    The arguments are the replica's components; see ``paxos.core.replica``.
    """

    def __init__(
        self,
        me: Voter,
        agreement: Agreement,
        executor: Executor,
        *,
        administration: AdminHandler,
        leadership: Leadership,
        level_raise: LevelRaise,
        confirmation: Confirmation,
        snapshots: SnapshotCoordinator,
        submissions: SubmissionHandler,
        clients: ClientRouting,
        send_heartbeats: Callable[[Instant, list[Effect]], None],
        redirect: Callable[[list[ClientId], Instant, list[Effect]], None],
    ) -> None:
        self._configurations = agreement.configurations
        self._proposer = agreement.proposer
        self._me = me
        self._agreement = agreement
        self._executor = executor
        self._administration = administration
        self._leadership = leadership
        self._level_raise = level_raise
        self._confirmation = confirmation
        self._snapshots = snapshots
        self._submissions = submissions
        self._clients = clients
        self._send_heartbeats = send_heartbeats
        self._redirect = redirect

    def on_admin_request(self, event: AdminRequested, now: Instant, out: list[Effect]) -> None:
        """Check a request's permission, and pass it on or redirect its client."""
        client, request = event.client, event.request
        is_handled_locally = self._proposer.leading or isinstance(request, TakeSnapshot)
        if is_handled_locally and not self.may_administer(client):
            name, slot = self._clients.name(client), self._executor.applied_through
            error = (
                refusal(name, Grant(name, ADMINISTER))
                if self._executor.acl.grants
                else NotAllowed(missing_role(name))
            )
            self._executor.on_error(ACCESS, slot, error)
            out.append(Reply(client, AdminAnswer(request.number, Status.REFUSED, slot, str(error))))
        elif isinstance(request, TakeSnapshot):
            self._snapshots.on_take_snapshot(client, request, out)
        elif not self._proposer.leading:
            self._redirect([client], now, out)
        elif isinstance(request, Reconfigure):
            requester = self._clients.acl_name(client) if self._executor.acl.grants else ""
            out.extend(self._administration.on_reconfigure(client, request, now, requester))
        else:
            out.extend(self._administration.on_transfer(client, request, now))

    def may_administer(self, client: ClientId) -> bool:
        """Whether a client may perform administrative operations."""
        acl = self._executor.acl
        if not acl.grants:
            return self._clients.has_admin_role(client)
        return acl.administers(self._clients.acl_name(client))

    def propose_during_reconfig(self, now: Instant, out: list[Effect]) -> None:
        """Propose while a membership change is requested or not yet settled."""
        if self._executor.acl.grants:
            out.extend(self._administration.authorize_change(self._executor.acl))
        out.extend(self._administration.advance(now))
        self._level_raise.advance()
        self._agreement.propose(self._executor.time, now, out)
        self.request_settle(False, now, out)

    def request_settle(self, is_retry: bool, now: Instant, out: list[Effect]) -> None:
        """Send Settle once all slots before the latest configuration takes effect are decided."""
        if self._administration.should_send_settle(is_retry):
            if not is_retry:
                self._send_heartbeats(now, out)  # tell the voters the watermark first
            settle, voters = self._administration.request_settle()
            for voter in voters:
                if voter == self._me:
                    self.on_settle(voter, settle, now, out)
                else:
                    out.append(Send(voter.node, settle))

    def on_settle(self, sender: Voter, m: Settle, now: Instant, out: list[Effect]) -> None:
        """Confirm a change once this node could do without the former voters."""
        if sender != self._me:
            # Another node leads, and has every slot that the earlier voters have decided.
            self._submissions.sole_copy_reason = ""
        if self._snapshots.covers_compacted_slots and self._confirmation.may_settle(m.through):
            self._agreement.settle(sender, m, out)  # otherwise the leader retries

    def on_settled(self, sender: Voter, m: Settled, now: Instant, out: list[Effect]) -> None:
        """Count a voter's confirmation of the latest change."""
        if self._proposer.leading:
            out.extend(self._administration.on_settled(sender, m, now))
            # A decided change is not enough: the old voter alone decides alpha more slots, and the
            # new voters may still be downloading the state.
            if self._administration.settled and len(self._configurations.latest.voters) > 1:
                self._submissions.sole_copy_reason = ""
            # A command that follows the response must not overtake the schemas of a new level.
            self._leadership.plan_activation(now)
