"""Invariant 10 for membership changes: a removed node can be wiped as soon as the change is done.

When a change is acknowledged, every slot of the old configuration must be durably recorded as
decided by enough full voters. They must form a phase 2 quorum of the new configuration or of a
later one. A voter counts even if its disk was lost after it confirmed durability, since that loss
is a separate fault.
"""

from __future__ import annotations

from collections.abc import Mapping

from jepsen_like.sim.coverage import CoverageCounters
from jepsen_like.sim.invariants.facts import ObservedNodeState
from jepsen_like.sim.invariants.ledger import ConsensusLedger
from jepsen_like.sim.invariants.timeline import ConfigurationTimeline
from jepsen_like.sim.invariants.violation import require
from paxos.core.config import Configuration
from paxos.core.consensus.ballot import Ballot
from paxos.core.events import AdminRequested
from paxos.core.ids import ClientId, NodeId, Slot, Voter
from paxos.core.messages import AdminAnswer, Reconfigure, Settled, Status, TakeOver
from paxos.core.replica import Replica


class MembershipChecker:
    """Tracks membership change requests and checks their acknowledgments.

    Args:
        timeline: The membership configurations.
        ledger: The chosen values.
        facts: The observed state of each node.
        coverage: The coverage counters.
    """

    def __init__(
        self,
        timeline: ConfigurationTimeline,
        ledger: ConsensusLedger,
        facts: Mapping[int, ObservedNodeState],
        coverage: CoverageCounters,
    ) -> None:
        self._timeline = timeline
        self._consensus_ledger = ledger
        self._node_states = facts
        self._coverage = coverage
        self._requests: dict[tuple[Voter, int, ClientId, int], Configuration] = {}
        # Highest slot each voter confirmed as durable.
        self._durable_slot_by_voter: dict[Voter, Slot] = {}

    def on_request(self, facts: ObservedNodeState, event: AdminRequested, _: Replica) -> None:
        """Record an administrative request that a node received."""
        request = event.request
        if isinstance(request, Reconfigure):
            key = (facts.voter, facts.start_count, event.client, request.number)
            self._requests[key] = request.configuration

    def on_settled_sent(self, facts: ObservedNodeState, message: Settled, _: Replica) -> None:
        """Check a voter's claim that all slots up to ``message.through`` are durably decided."""
        text = "{} is sent by n{} before all of those slots are durably decided on it"
        is_durable = facts.is_durably_decided(message.through)
        require(is_durable, 7, text, message, facts.voter.node)
        before = self._durable_slot_by_voter.get(facts.voter, 0)
        self._durable_slot_by_voter[facts.voter] = max(before, message.through)

    def on_reply(self, facts: ObservedNodeState, client: ClientId, response: AdminAnswer) -> None:
        """Check the response to an administrative request."""
        key = (facts.voter, facts.start_count, client, response.number)
        configuration = self._requests.pop(key, None)
        if configuration is None:
            return
        if response.status != Status.DONE:
            self._coverage.hit("change was refused")
            return
        self._check_change_durable(facts, configuration)
        if facts.voter not in configuration.full_voters:
            self._coverage.hit("removed leader finished its own removal")

    def _check_change_durable(self, facts: ObservedNodeState, configuration: Configuration) -> None:
        first = self._timeline.first_slot_of(configuration)
        text = "{} acknowledges configuration version {}, which was never chosen"
        require(first is not None, 10, text, facts.voter, configuration.version)
        before = (first or 1) - 1
        text = "{} acknowledges configuration version {}, but slots are chosen only through {}"
        through = self._consensus_ledger.chosen_through
        require(through >= before, 10, text, facts.voter, configuration.version, through)
        # A quorum of a later configuration also suffices, because its voters must hold the slots of
        # all earlier configurations.
        configurations = self._timeline.configurations_since(first or 1)
        durable_voters = [
            sorted(voter for voter in each.full_voters if self._was_durable(voter, before))
            for each in configurations
        ]
        text = (
            "{} acknowledges configuration version {}, but slots through {} are durably"
            " decided only on {}"
        )
        has_quorum = any(
            each.quorums.is_phase2(frozenset(voters))
            for each, voters in zip(configurations, durable_voters, strict=True)
        )
        names = [str(voter) for voter in durable_voters[0]]
        require(has_quorum, 10, text, facts.voter, configuration.version, before, names)

    def _was_durable(self, voter: Voter, through: Slot) -> bool:
        """Return whether a voter has, or had, all slots up to ``through`` durably decided."""
        if self._durable_slot_by_voter.get(voter, 0) >= through:
            return True
        known = self._node_states.get(voter.node)
        return known is not None and known.voter == voter and known.is_durably_decided(through)

    # --- leaders ---

    def on_leadership_transfer(
        self, facts: ObservedNodeState, sender: Voter, message: TakeOver, replica: Replica
    ) -> None:
        """Count a leadership transfer."""
        configuration = self._timeline.at(replica.learner.decided_through + 1)
        latest = self._timeline.latest
        if sender not in latest.full_voters or sender not in configuration.full_voters:
            self._coverage.hit("removed leader handed over")
        else:
            self._coverage.hit("leader handed over")

    def on_new_leader(self, ballot: Ballot, initial_members: frozenset[NodeId]) -> None:
        """Count a new leader that was not a bootstrap member."""
        if ballot.node not in initial_members:
            self._coverage.hit("joined node became the leader")
