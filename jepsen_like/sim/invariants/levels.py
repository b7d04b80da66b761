"""Invariant 31: a node of this release serves nothing below ``FEATURE_MIN``.

It may propose an earlier leader's batch again in such a slot, but creates none. It neither answers
a query from such a state nor saves one.
"""

from __future__ import annotations

from collections.abc import Sequence

from jepsen_like.sim.invariants.facts import ObservedNodeState
from jepsen_like.sim.invariants.timeline import ConfigurationTimeline
from jepsen_like.sim.invariants.violation import require
from paxos.core.config import FEATURE_MIN
from paxos.core.effects import Effect, Reply, SaveSnapshot
from paxos.core.ids import Slot
from paxos.core.messages import Accept, ReadAnswer, Redirect, Status


class LevelChecker:
    """Checks the feature level of the slots that a node serves."""

    def __init__(self, timeline: ConfigurationTimeline) -> None:
        self._timeline = timeline

    def on_new_proposal(self, facts: ObservedNodeState, accept: Accept) -> None:
        """Check a value that was never proposed in its slot before."""
        if accept.value.stamp is not None:
            self._require_level(facts, accept.slot, "proposes a new batch")

    def on_effects(self, facts: ObservedNodeState, effects: Sequence[Effect]) -> None:
        """Check the responses and snapshots of one step."""
        for each in effects:
            if isinstance(each, SaveSnapshot) and facts.runs_state_machines:
                self._require_level(facts, each.snapshot.head.through, "saves a snapshot")
            elif isinstance(each, Reply):
                self._on_reply(facts, each)

    def _on_reply(self, facts: ObservedNodeState, reply: Reply) -> None:
        response = reply.message
        if isinstance(response, ReadAnswer) and response.status != Status.REFUSED:
            self._require_level(facts, response.slot, "answers a query")
        elif isinstance(response, Redirect) and not self._serves(facts, facts.applied_through):
            facts.reads.pop(reply.client, None)  # otherwise only linearizable ones are redirected
            facts.watches.pop(reply.client, None)

    def _serves(self, facts: ObservedNodeState, slot: Slot) -> bool:
        return facts.runs_earlier_release or self._timeline.at(max(slot, 1)).feature >= FEATURE_MIN

    def _require_level(self, facts: ObservedNodeState, slot: Slot, action: str) -> None:
        text = f"{{}} {action} at slot {{}}, which is below feature level {FEATURE_MIN}"
        require(self._serves(facts, slot), 31, text, facts.voter, slot)
