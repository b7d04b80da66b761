"""Invariant 10 for disks: every chosen value is recoverable from any remaining quorum.

The check assumes that all nodes lose their memory and keep only their disks. A slot of an earlier
configuration is also recoverable if the voters of a later configuration have recorded the slot as
decided.
"""

from __future__ import annotations

from collections.abc import Mapping

from jepsen_like.sim.invariants.facts import NodeFacts
from jepsen_like.sim.invariants.ledger import Ledger
from jepsen_like.sim.invariants.timeline import Timeline
from jepsen_like.sim.invariants.violation import require
from paxos.core.config import Configuration
from paxos.core.ids import Slot, Voter
from paxos.core.value import Value


class Recovery:
    """Checks which values the nodes' disks can recover.

    Args:
        timeline: The membership configurations.
        ledger: The chosen values.
        facts: The observed state of each node.
    """

    def __init__(self, timeline: Timeline, ledger: Ledger, facts: Mapping[int, NodeFacts]) -> None:
        self._timeline = timeline
        self._ledger = ledger
        self._facts = facts

    def at_stake(self) -> list[Configuration]:
        """Return every configuration whose voters may still be needed to recover a slot."""
        governing = self._timeline.every
        needed = [
            each.configuration
            for place, each in enumerate(governing[:-1])
            if not any(
                self._knows(later.configuration, governing[place + 1].first - 1)
                for later in governing[place + 1 :]
            )
        ]
        return [*needed, governing[-1].configuration, *self._ledger.pending()]

    def recoverable(self) -> None:
        """Check invariant 10: the disks of any phase 1 quorum can recover every chosen value.

        Only quorums that can still form are considered. A node that may have lost a promise never
        promises again, and a node's promise does not count for a slot that is corrupt on its disk.
        A slot of an earlier configuration also passes if, in some later configuration, every phase
        1 quorum has a voter that recorded the slot as decided. Removed nodes are then no longer
        needed.
        """
        for slot, value in self._ledger.chosen.items():
            since = self._timeline.since(slot)
            if self._gives_back(since[0], slot, value):
                continue
            settled = any(self._still_knows(each, slot) for each in since[1:])
            blind = [str(voter) for voter in sorted(self._blind(since[0], slot, value))]
            text = "slot {} was chosen, but the phase-1 quorum {} cannot recover its value"
            require(settled, 10, text, slot, blind)

    def _gives_back(self, configuration: Configuration, slot: Slot, value: Value) -> bool:
        return not configuration.quorums.is_phase1(self._blind(configuration, slot, value))

    def _blind(self, configuration: Configuration, slot: Slot, value: Value) -> set[Voter]:
        """Return the voters that can still promise but would not report the chosen value."""
        blind = set()
        for voter in configuration.quorums.voters:
            if self._is_gone(voter):
                continue
            facts = self._facts[voter.node]
            if facts.condemned or slot in facts.doubt:
                continue
            if not facts.gives_back(slot, value):
                blind.add(voter)
        return blind

    def _knows(self, configuration: Configuration, slot: Slot) -> bool:
        """Return whether every phase 1 quorum has a voter with ``slot`` durably decided."""
        ignorant = {
            voter
            for voter in configuration.quorums.voters
            if self._is_gone(voter) or not self._facts[voter.node].decided_durably(slot)
        }
        return not configuration.quorums.is_phase1(ignorant)

    def _still_knows(self, configuration: Configuration, slot: Slot) -> bool:
        """Like ``_knows``, but only for quorums that can still form."""
        ignorant = {
            voter
            for voter in configuration.quorums.voters
            if not self._is_gone(voter) and not self._facts[voter.node].decided_durably(slot)
        }
        return not configuration.quorums.is_phase1(ignorant)

    def _is_gone(self, voter: Voter) -> bool:
        """Return whether a voter's disk is gone. A new incarnation may be using its node ID."""
        facts = self._facts.get(voter.node)
        return facts is None or facts.voter != voter
