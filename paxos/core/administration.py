"""The leader's handling of membership changes and leadership transfers.

``Administration`` combines the promises from ``agreement``, reachability from the elector, and the
change in progress from ``membership``. It proposes a change only when the new voters are ready. A
change is *settled* once a quorum of the new full voters has durably stored all earlier slots as
decided. A leader that a change removes keeps leading until that change is settled and another node
takes over.

Safety does not depend on this module: ``agreement`` ensures that each slot is decided by its own
voters, whatever is requested here.
"""

from __future__ import annotations

from dataclasses import dataclass

from paxos.core.acl import ADMINISTER, AccessControlList, Grant, refusal
from paxos.core.agreement import Agreement
from paxos.core.ballot import Ballot
from paxos.core.config import FEATURE, FEATURE_MEMBERSHIP, Change, Configuration
from paxos.core.effects import Effect, Reply, Send
from paxos.core.elector import Elector
from paxos.core.ids import ClientId, Instant, NodeId, Slot, Voter
from paxos.core.membership import ASKERS_MAX, Answer, Asker, Membership, Standing, obstacles
from paxos.core.messages import (
    AdminAnswer,
    Reconfigure,
    Settle,
    Settled,
    Status,
    TakeOver,
    TransferLeader,
)

PATIENCE_TIMEOUTS = 10
"""A blocked change or leadership transfer is refused after this many election timeouts."""


@dataclass(slots=True)
class Handover:
    """A requested leadership transfer: its target, its deadline and the waiting clients."""

    to: Voter
    until: float
    askers: list[Asker]


class Administration:
    """Handles administrative requests while this node leads.

    Args:
        me: This node.
        accepts: Whether this node is an acceptor. An acceptor may lead only as a full voter.
        agreement: Proposes changes, and tracks promises and voters.
        elector: Tracks which nodes are reachable and could lead.
        election_timeout_s: See ``Timing``.
    """

    def __init__(
        self,
        me: Voter,
        accepts: bool,
        agreement: Agreement,
        elector: Elector,
        election_timeout_s: float,
    ) -> None:
        self._me = me
        self._accepts = accepts
        self._agreement = agreement
        self._configurations = agreement.configurations
        self._proposer = agreement.proposer
        self._elector = elector
        self._request_timeout_s = PATIENCE_TIMEOUTS * election_timeout_s
        self._membership = Membership(self._request_timeout_s)
        self._timeout_s = election_timeout_s
        self._by = ""  # the requester of the current change, in a cluster with ACLs
        self._handover: Handover | None = None
        self._told: tuple[Voter, float] | None = None  # the TakeOver target and first send time
        self._features: dict[Voter, int] = {me: FEATURE}  # each node's highest feature level
        self.known = agreement.configurations.latest
        """The latest configuration that ``reconfigured`` has seen."""

    # --- state ---

    @property
    def _decided_through(self) -> Slot:
        return self._agreement.learner.decided_through

    @property
    def settled(self) -> bool:
        """Whether this node knows that the latest configuration is settled."""
        return self._membership.is_settled(self._configurations.latest.version)

    @property
    def is_idle(self) -> bool:
        """Whether no change is requested or unsettled, which is the usual case."""
        return self._membership.is_idle(self._configurations.latest.version)

    @property
    def invited(self) -> tuple[NodeId, ...]:
        """The members of the requested configuration."""
        wanted = self._membership.wanted
        return () if wanted is None else tuple(member.node for member in wanted.members)

    def change(self, now: Instant) -> str:
        """Describe what the requested change is waiting for. Empty if there is no change."""
        wanted = self._membership.wanted
        if wanted is None:
            return ""
        reasons = "; ".join(self._obstacles(wanted, now)) or "on its way"
        return f"to configuration {wanted.version}: {reasons}"

    def is_removed(self) -> bool:
        """Whether this node is a former member that is in no live configuration."""
        latest = self._configurations.latest
        return (
            self._accepts
            and self._me.node < latest.next_node
            and self._me.node not in self._configurations.member_nodes(self._decided_through)
        )

    # --- events ---

    def connected(self, peer: Voter, feature: int) -> None:
        """Record the feature level of a newly connected peer."""
        self._features[peer] = feature

    def disconnected(self, peer: Voter) -> None:
        """Forget a disconnected peer's feature level, unless the peer is a member."""
        if peer not in self._configurations.latest.everyone:
            self._features.pop(peer, None)

    def client_gone(self, client: ClientId) -> None:
        """Forget a disconnected client. Its requested operation continues."""
        self._membership.forget(client)
        if self._handover is not None:
            waiting = [asker for asker in self._handover.askers if asker[0] != client]
            self._handover.askers = waiting

    def stop(self) -> list[ClientId]:
        """Reset after losing leadership, and return the waiting clients to redirect."""
        waiting = self._membership.stop()
        if self._handover is not None:
            waiting.extend(client for client, _ in self._handover.askers)
            self._handover = None
        self._told = None
        return waiting

    def reconfigured(self, now: Instant) -> list[Effect]:
        """Request promises from a newly decided configuration's voters before it takes effect."""
        latest, known = self._configurations.latest, self.known
        self.known = latest
        if latest.version == known.version:
            return []
        # Process every change in order. Otherwise a client whose change lost to a competing one
        # could be told "done" when the last change settles, and wipe a machine that is still a
        # member.
        effects = [
            effect
            for first, configuration in self._configurations.after(known.version)
            for effect in replies(
                self._membership.decided(configuration, first - self._configurations.alpha)
            )
        ]
        self._proposer.seek(None, self._decided_through)
        self._elector.handle_connected(now)
        return [*effects, *self._proposer.reach_out(self._decided_through, now)]

    # --- membership changes ---

    def on_reconfigure(
        self, client: ClientId, request: Reconfigure, now: Instant, by: str = ""
    ) -> list[Effect]:
        """Handle a change request. ``by`` is the requester's name in a cluster with ACLs."""
        latest, wanted = self._configurations.latest, request.configuration
        asker = (client, request.number)
        if self._membership.wanted is None:
            self._by = by
        answer = self._membership.ask(asker, wanted, latest, self._features, now)
        if answer is not None:
            return [Reply(client, answer)]
        if self._membership.wanted != wanted:
            return []
        self._proposer.seek(wanted, self._decided_through)
        self._elector.handle_connected(now)
        return self._proposer.reach_out(self._decided_through, now)

    def authorize_change(self, rights: AccessControlList) -> list[Effect]:
        """Refuse the requested change if the current ACL does not permit its requester."""
        wanted = self._membership.wanted
        if wanted is None or self._proposer.is_changing or rights.administers(self._by):
            return []
        text = str(refusal(self._by, Grant(self._by, ADMINISTER)))
        refused = self._membership.refuse(text, self._decided_through)
        self._proposer.submit_change(None)
        self._proposer.seek(None, self._decided_through)
        return replies(refused)

    def advance(self, now: Instant) -> list[Effect]:
        """Propose the requested change once its voters are ready."""
        wanted = self._membership.wanted
        if wanted is None:
            return []
        if self._proposer.is_changing:
            self._proposer.submit_change(None)
            return []  # this change is in flight, or another one that must finish first
        reasons = self._obstacles(wanted, now)
        self._proposer.submit_change(None if reasons else Change(wanted), self._by)
        refused = self._membership.give_up(reasons, self._decided_through, now)
        if self._membership.wanted is None:
            self._proposer.seek(None, self._decided_through)
        return replies(refused)

    def _obstacles(self, wanted: Configuration, now: Instant) -> list[str]:
        """Return the reasons why this leader cannot propose ``wanted`` yet."""
        latest = self._configurations.latest
        if not self.settled and self._is_settling(latest, now):
            missing = ", ".join(f"n{v.node}" for v in self._membership.unsettled(latest))
            return [f"configuration {latest.version} is not settled: {missing} must confirm it"]
        standings = {voter: self._standing(voter, now) for voter in wanted.voters}
        return obstacles(wanted, latest, standings, self._configurations.alpha)

    def _is_settling(self, latest: Configuration, now: Instant) -> bool:
        """Whether enough full voters are available to settle ``latest``.

        If not, the next change must not wait for ``latest`` to settle, because that change may
        replace the unavailable voters. Settling it also settles all earlier changes.
        """
        able = {voter for voter, answer in self._elector.reached(now).items() if answer.sound}
        return latest.quorums.is_phase2(latest.full_voters & (able | {self._me}))

    def _standing(self, voter: Voter, now: Instant) -> Standing:
        promised = voter in self._proposer.promised
        if voter == self._me:
            return Standing(True, not self._agreement.disk_full, False, 0, promised)
        answer = self._elector.reached(now).get(voter)
        if answer is None:
            return Standing(promised=promised)
        outbid = answer.promised > self._proposer.ballot
        return Standing(True, answer.sound, outbid, self._elector.behind(voter), promised)

    # --- settling ---

    def must_settle(self, again: bool) -> bool:
        """Whether to send Settle for the latest configuration now."""
        latest, below = self._configurations.latest, self._configurations.latest_first - 1
        if self.settled or self._decided_through < below:
            return False
        return again or not self._membership.is_asking(latest)

    def ask_settling(self) -> tuple[Settle, list[Voter]]:
        """Return the Settle message and the voters yet to confirm, possibly including this node."""
        latest, below = self._configurations.latest, self._configurations.latest_first - 1
        self._membership.asked_settling(latest)
        return Settle(below), self._membership.unsettled(latest)

    def on_settled(self, sender: Voter, m: Settled, now: Instant) -> list[Effect]:
        """Handle a node's confirmation that its decisions are durable."""
        latest, below = self._configurations.latest, self._configurations.latest_first - 1
        if m.through < below or self.settled:
            return []
        answers = self._membership.handle_settled(sender, latest, below)
        handover = self.hand_over(now) if self._is_leaving() else []
        return [*replies(answers), *handover]

    # --- leadership transfer ---

    def on_transfer(self, client: ClientId, request: TransferLeader, now: Instant) -> list[Effect]:
        """Handle a request to transfer leadership."""
        number = request.number
        if request.to == self._me.node:
            text = f"n{self._me.node} leads already"
            return [Reply(client, AdminAnswer(number, Status.DONE, self._decided_through, text))]
        able = self._elector.successors(self._proposer.ballot, self._decided_through, now)
        to = next((voter for voter in able if request.to in (0, voter.node)), None)
        text = self._refusal_of_transfer(request.to, to, able)
        if to is None or text:
            return [Reply(client, AdminAnswer(number, Status.REFUSED, self._decided_through, text))]
        if self._handover is None:
            self._handover = Handover(to, now.monotonic + self._request_timeout_s, [])
        self._handover.askers.append((client, number))
        return self.hand_over(now)

    def _refusal_of_transfer(self, wanted: NodeId, to: Voter | None, able: list[Voter]) -> str:
        if self._configurations.latest.feature < FEATURE_MEMBERSHIP:
            return f"a lead is handed over from feature version {FEATURE_MEMBERSHIP} on: upgrade"
        if to is None:
            names = ", ".join(f"n{voter.node}" for voter in able) or "nobody"
            whom = f"n{wanted} cannot lead now" if wanted else "nobody could lead instead"
            return (
                f"{whom}: it takes a full voter that answers, votes, and has caught up"
                f" (at present: {names})"
            )
        if self._handover is not None and self._handover.to != to:
            return f"the lead is being handed over to n{self._handover.to.node} already"
        if self._handover is not None and len(self._handover.askers) >= ASKERS_MAX:
            return "too many wait for the hand-over that is under way"
        return ""

    def hand_over(self, now: Instant) -> list[Effect]:
        """Send TakeOver to the node that should lead instead of this one, if any.

        This node leads until it is preempted, so there is no outage if the target cannot take over.
        """
        ballot, handover = self._proposer.ballot, self._handover
        to: Voter | None = None
        if handover is not None and now.monotonic >= handover.until:
            self._handover = None
            text = f"n{handover.to.node} did not take over in time: look at its disk and its links"
            return handover_answers(handover, Status.REFUSED, self._decided_through, text)
        if handover is not None:
            to = handover.to
        elif self._is_leaving():
            to = self._successor(now)
        elif self._may_prefer():
            to = self._elector.preferred(ballot, self._decided_through, now)
        if to is None:
            return []
        if self._told is None or self._told[0] != to:
            self._told = (to, now.monotonic)
        return [Send(to.node, TakeOver(ballot))]

    def _may_prefer(self) -> bool:
        """Whether leadership may be transferred to a voter of higher priority.

        No membership change may be in progress, and the feature level must support TakeOver.
        """
        calm = self.settled and self._membership.wanted is None
        return calm and self._configurations.latest.feature >= FEATURE_MEMBERSHIP

    def _successor(self, now: Instant) -> Voter | None:
        """Choose the node that should lead next.

        The choice is kept for one election timeout, so that two successors do not compete.
        """
        able = self._elector.successors(self._proposer.ballot, self._decided_through, now)
        if self._told is not None and now.monotonic - self._told[1] < self._timeout_s:
            able = [voter for voter in able if voter == self._told[0]] or able
        else:
            self._told = None
        return able[0] if able else None

    def outbid(self, ballot: Ballot) -> tuple[bool, list[Effect]]:
        """Handle preemption by a higher ballot.

        Returns:
            Whether the preemption was an intended leadership transfer, and the responses for the
                clients that requested the transfer.
        """
        handover = self._handover
        if handover is None or handover.to.node != ballot.node:
            told = self._told is not None and self._told[0].node == ballot.node
            return told or self._is_leaving(), []
        self._handover = None
        text = f"n{ballot.node} takes over with ballot {ballot}"
        return True, handover_answers(handover, Status.DONE, self._decided_through, text)

    def _is_leaving(self) -> bool:
        """Whether a settled change has removed this node from the full voters."""
        full = self._configurations.latest.full_voters
        return self._accepts and self.settled and self._me not in full


def replies(answers: list[Answer]) -> list[Effect]:
    """Wrap responses in ``Reply`` effects."""
    return [Reply(client, answer) for client, answer in answers]


def handover_answers(handover: Handover, status: Status, slot: Slot, text: str) -> list[Effect]:
    """Return a response for every client that waits for the leadership transfer."""
    answers = [
        (client, AdminAnswer(number, status, slot, text)) for client, number in handover.askers
    ]
    return replies(answers)
