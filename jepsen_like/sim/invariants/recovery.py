"""Invariant 10 for disks: every chosen value is recoverable from any remaining quorum.

The check assumes that all nodes lose their memory and keep only their disks. A slot of an earlier
configuration is also recoverable if the voters of a later configuration have recorded the slot as
decided.
"""

from __future__ import annotations

from collections.abc import Mapping

from jepsen_like.sim.invariants.facts import ObservedNodeState
from jepsen_like.sim.invariants.ledger import ConsensusLedger
from jepsen_like.sim.invariants.timeline import ConfigurationTimeline
from jepsen_like.sim.invariants.violation import require
from paxos.core.config import Configuration
from paxos.core.consensus.value import Value
from paxos.core.ids import Slot, Voter


class RecoveryChecker:
    """Checks which values the nodes' disks can recover.

    Args:
        timeline: The membership configurations.
        ledger: The chosen values.
        facts: The observed state of each node.
    """

    def __init__(
        self,
        timeline: ConfigurationTimeline,
        ledger: ConsensusLedger,
        facts: Mapping[int, ObservedNodeState],
    ) -> None:
        self._timeline = timeline
        self._consensus_ledger = ledger
        self._node_states = facts

    def needed_configurations(self) -> list[Configuration]:
        """Return every configuration whose voters may still be needed to recover a slot."""
        history = self._timeline.history
        needed_configs = [
            each.configuration
            for index, each in enumerate(history[:-1])
            if not any(
                self._is_decided_by_quorum(later_entry.configuration, history[index + 1].first - 1)
                for later_entry in history[index + 1 :]
            )
        ]
        return [
            *needed_configs,
            history[-1].configuration,
            *self._consensus_ledger.pending_configurations(),
        ]

    def check_recoverable(self) -> None:
        """Check invariant 10: the disks of any phase 1 quorum can recover every chosen value.

        Only quorums that can still form are considered. A node that may have lost a promise never
        promises again, and a node's promise does not count for a slot that is corrupt on its disk.
        A slot of an earlier configuration also passes if, in some later configuration, every phase
        1 quorum has a voter that recorded the slot as decided. Removed nodes are then no longer
        needed.
        """
        for slot, value in self._consensus_ledger.chosen.items():
            configurations = self._timeline.configurations_since(slot)
            if self._can_recover(configurations[0], slot, value):
                continue
            is_decided = any(
                self._is_decided_by_live_quorum(each, slot) for each in configurations[1:]
            )
            missing = [
                str(voter)
                for voter in sorted(self._voters_without_value(configurations[0], slot, value))
            ]
            text = "slot {} was chosen, but the phase-1 quorum {} cannot recover its value"
            require(is_decided, 10, text, slot, missing)

    def _can_recover(self, configuration: Configuration, slot: Slot, value: Value) -> bool:
        return not configuration.quorums.is_phase1(
            self._voters_without_value(configuration, slot, value)
        )

    def _voters_without_value(
        self, configuration: Configuration, slot: Slot, value: Value
    ) -> set[Voter]:
        """Return the voters that can still promise but would not report the chosen value."""
        missing = set()
        for voter in configuration.quorums.voters:
            if self._is_disk_lost(voter):
                continue
            facts = self._node_states[voter.node]
            if facts.must_not_vote or slot in facts.corrupt_slots:
                continue
            if not facts.can_recover(slot, value):
                missing.add(voter)
        return missing

    def _is_decided_by_quorum(self, configuration: Configuration, slot: Slot) -> bool:
        """Return whether every phase 1 quorum has a voter with ``slot`` durably decided."""
        undecided_voters = {
            voter
            for voter in configuration.quorums.voters
            if self._is_disk_lost(voter)
            or not self._node_states[voter.node].is_durably_decided(slot)
        }
        return not configuration.quorums.is_phase1(undecided_voters)

    def _is_decided_by_live_quorum(self, configuration: Configuration, slot: Slot) -> bool:
        """Like ``_is_decided_by_quorum``, but only for quorums that can still form."""
        undecided_voters = {
            voter
            for voter in configuration.quorums.voters
            if not self._is_disk_lost(voter)
            and not self._node_states[voter.node].is_durably_decided(slot)
        }
        return not configuration.quorums.is_phase1(undecided_voters)

    def _is_disk_lost(self, voter: Voter) -> bool:
        """Return whether a voter's disk is gone. A new incarnation may be using its node ID."""
        facts = self._node_states.get(voter.node)
        return facts is None or facts.voter != voter
