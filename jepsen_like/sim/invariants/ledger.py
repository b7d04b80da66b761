"""Invariants 1, 3 and 4: the global record of proposed and chosen values.

The ledger counts durable votes itself instead of relying on a learner.
"""

from __future__ import annotations

from jepsen_like.sim.coverage import CoverageCounters
from jepsen_like.sim.invariants.clocks import ClockChecker
from jepsen_like.sim.invariants.timeline import ConfigurationTimeline
from jepsen_like.sim.invariants.violation import require
from paxos.core.config import Configuration
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.records import AcceptedRecord
from paxos.core.consensus.value import Value
from paxos.core.ids import NodeId, Slot, Voter
from paxos.core.messages import Accept


class ConsensusLedger:
    """All proposals, durable votes and chosen values.

    Args:
        timeline: The membership configurations. It receives each chosen value in slot order.
        coverage: The coverage counters.
    """

    def __init__(self, timeline: ConfigurationTimeline, coverage: CoverageCounters) -> None:
        self.chosen: dict[Slot, Value] = {}
        self.chosen_through: Slot = 0
        self.clock_checker = ClockChecker()
        self._timeline = timeline
        self._coverage = coverage
        # The ballot at which each slot was first chosen.
        self._chosen_ballots: dict[Slot, Ballot] = {}
        self._learned_slots: set[Slot] = set()  # chosen slots that some node has learned
        self._proposals: dict[Slot, dict[Ballot, Value]] = {}
        self._votes: dict[tuple[Ballot, Slot], set[Voter]] = {}
        # The last ballot that filled a hole with a no-op.
        self._last_noop_fill_ballot: Ballot | None = None
        self._max_timestamp = 0  # the highest timestamp chosen through ``chosen_through``

    # --- proposals ---

    def on_proposal(self, node: NodeId, accept: Accept) -> None:
        """Record and check a sent Accept."""
        ballot, slot, value = accept.ballot, accept.slot, accept.value
        proposals = self._proposals.setdefault(slot, {})
        known = proposals.get(ballot)
        if known is value:
            return
        require(ballot.node == node, 3, "n{} proposes at another node's ballot {}", node, ballot)
        if known is not None:
            text = "two values at ballot {} in slot {}: {} and {}"
            require(known == value, 3, text, ballot, slot, known, value)
            return
        if ballot not in self._proposals.get(slot - 1, (ballot,)):
            # The leader skipped a slot that was already decided.
            self.clock_checker.on_recovered(ballot)
        self.clock_checker.on_proposal(
            ballot,
            value,
            self._timeline.at(slot),
            value not in proposals.values(),
            is_slot_taken=slot in self._chosen_ballots,
        )
        if proposals or value.is_noop:
            self._record_proposal_coverage(accept, proposals)
        proposals[ballot] = value
        if slot in self.chosen and self._chosen_ballots[slot] < ballot:
            self._check_matches_chosen(slot, ballot, value)

    def _record_proposal_coverage(self, accept: Accept, previous: dict[Ballot, Value]) -> None:
        ballot, slot, value = accept.ballot, accept.slot, accept.value
        has_noop = any(v.is_noop for v in previous.values())
        if value.is_noop and not has_noop and ballot != self._last_noop_fill_ballot:
            self._last_noop_fill_ballot = ballot
            self._coverage.hit("took over with a hole")
        if any(b.node != ballot.node and v == value for b, v in previous.items() if b < ballot):
            self._coverage.hit("another's value proposed again")
        if slot in self.chosen and slot not in self._learned_slots:
            self._coverage.hit("chosen value proposed again")
        if value.change is not None and any(b.node != ballot.node for b in previous):
            self._coverage.hit("change was proposed again by another leader")

    def was_proposed(self, slot: Slot, value: Value) -> bool:
        """Return whether ``value`` was ever proposed in ``slot``."""
        return value in self._proposals.get(slot, {}).values()

    def has_slots_in_flight(self, ballot: Ballot) -> bool:
        """Return whether ``ballot`` has a proposal in a slot that is not yet chosen."""
        return any(
            ballot in proposals
            for slot, proposals in self._proposals.items()
            if slot > self.chosen_through and slot not in self.chosen
        )

    def pending_configurations(self) -> list[Configuration]:
        """Return every configuration that was proposed and may yet be chosen."""
        return [
            value.change.configuration
            for slot, proposals in self._proposals.items()
            if slot > self.chosen_through
            for value in proposals.values()
            if value.change is not None
        ]

    # --- votes ---

    def on_accepted(self, voter: Voter, record: AcceptedRecord) -> None:
        """Record a durable acceptance, and detect whether it completes a quorum."""
        ballot, slot, value = record.ballot, record.slot, record.value
        proposals = self._proposals.get(slot)
        proposal = None if proposals is None else proposals.get(ballot)
        if proposal is not value:
            text = "{} accepted a value at ballot {} in slot {} that was not proposed: {}"
            require(proposal == value, 3, text, voter, ballot, slot, value)
        key = (ballot, slot)
        votes = self._votes.get(key)
        if votes is None:
            votes = self._votes[key] = set()
        votes.add(voter)
        if not self._timeline.at(slot).quorums.is_phase2(votes):
            return
        chosen = self.chosen.get(slot)
        if chosen is None:
            self._record_quorum_coverage(slot, votes)
            self._mark_chosen(slot, ballot, value)
        elif chosen is not value:
            self._check_matches_chosen(slot, ballot, value, 1)

    def _record_quorum_coverage(self, slot: Slot, votes: set[Voter]) -> None:
        configuration = self._timeline.at(slot)
        full = configuration.full_voters
        if len(full) < len(configuration.members) and not configuration.quorums.is_phase2(
            votes & full
        ):
            self._coverage.hit("witness made the quorum")
        if slot < self._timeline.latest_start_slot:
            self._coverage.hit("configuration changed under load")

    def _mark_chosen(self, slot: Slot, ballot: Ballot, value: Value) -> None:
        self.chosen[slot] = value
        self._chosen_ballots[slot] = ballot
        if value.is_noop:
            self._coverage.hit("no-op was chosen")
        for other_ballot, proposal in self._proposals[slot].items():
            if other_ballot > ballot:
                self._check_matches_chosen(slot, other_ballot, proposal)
        while self.chosen_through + 1 in self.chosen:
            self.chosen_through += 1
            next_value = self.chosen[self.chosen_through]
            self._timeline.on_chosen(self.chosen_through, next_value)
            stamp = next_value.stamp
            if stamp is not None:
                self.clock_checker.on_chosen(
                    self.chosen_through, next_value, self._timeline.at(self.chosen_through)
                )
                if stamp < self._max_timestamp:
                    self._coverage.hit("stamp went back")
                self._max_timestamp = max(self._max_timestamp, stamp)

    def _check_matches_chosen(
        self, slot: Slot, ballot: Ballot, value: Value, number: int = 4
    ) -> None:
        text = "slot {} was chosen at ballot {} with value {}, but {} at ballot {} has value {}"
        verb = "a quorum" if number == 1 else "a proposal"
        chosen = self.chosen[slot]
        require(
            chosen == value,
            number,
            text,
            slot,
            self._chosen_ballots[slot],
            chosen,
            verb,
            ballot,
            value,
        )

    # --- decisions ---

    def check_decided(self, node: NodeId, slot: Slot, value: Value) -> None:
        """Check that a value that a node considers decided was chosen."""
        chosen = self.chosen.get(slot)
        if chosen is not value:
            text = "n{} marks slot {} as decided, but no phase-2 quorum has accepted a value there"
            require(chosen is not None, 8, text, node, slot)
            text = "n{} marks slot {} as decided with value {}, but {} was chosen"
            require(chosen == value, 1, text, node, slot, value, chosen)
        self._learned_slots.add(slot)
