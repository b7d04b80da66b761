"""Invariant 18: bounded staleness. A response is no older than its reported age.

The age is an upper bound on how stale the response's data is. A response that reports an age is
checked twice: when the replica sends it, and when the client receives it and adds the transit time
to the age. A response with age A must reflect every slot that any node had applied A or more
seconds earlier. This is stricter than checking acknowledged writes, so a stale response is detected
in every run. Ages are measured in simulation time.
"""

from __future__ import annotations

from bisect import bisect_right

from jepsen_like.sim.invariants.clocks import Clocks
from jepsen_like.sim.invariants.facts import NodeFacts
from jepsen_like.sim.invariants.violation import require
from paxos.core.ids import ClientId, NodeId, Slot
from paxos.core.messages import FreshAnswer, FreshRead

ROUNDING_S = 1e-5
"""Tolerance for rounding in clock conversions."""


class Ages:
    """Tracks when each slot was first applied, and checks the ages of responses.

    Args:
        clocks: The nodes' clocks.
    """

    def __init__(self, clocks: Clocks) -> None:
        self._clocks = clocks
        self._times = [0.0]  # when any node first applied each slot
        self._slots = [0]
        self._came: dict[tuple[NodeId, ClientId, int], float] = {}

    def applied(self, facts: NodeFacts, slot: Slot) -> None:
        """Record that a node has applied the log through ``slot``."""
        if slot > self._slots[-1]:
            self._times.append(self._clocks.of(facts.voter.node).shown_at)
            self._slots.append(slot)

    def done_by(self, time: float) -> Slot:
        """Return the highest slot that any node had applied by ``time``."""
        return self._slots[max(0, bisect_right(self._times, time - ROUNDING_S) - 1)]

    def read_comes(self, facts: NodeFacts, client: ClientId, read: FreshRead) -> None:
        """Record the arrival of a read that the replica may serve locally."""
        node = facts.voter.node
        self._came[node, client, read.number] = self._clocks.of(node).shown_at

    def answer_leaves(
        self, facts: NodeFacts, client: ClientId, read: FreshRead, answer: FreshAnswer
    ) -> None:
        """Check that a response's data was at most ``answer.age`` old when the read arrived."""
        node = facts.voter.node
        came = self._came.pop((node, client, read.number))
        text = "{} serves {} from state that is {} us old, which exceeds the maximum age"
        require(answer.age <= read.max_age, 18, text, facts.voter, read, answer.age)
        least = self.done_by(came - self._clocks.of(node).seconds(answer.age))
        text = "{} serves {} at slot {} with age {} us, but slot {} was applied longer ago"
        fresh = answer.slot >= least
        require(fresh, 18, text, facts.voter, read, answer.slot, answer.age, least)

    def told(self, slot: Slot, age_s: float, now: float, drift: float) -> None:
        """Check the age reported to a client, allowing for a relative clock ``drift``."""
        least = self.done_by(now - age_s / (1.0 - drift))
        text = "a client receives slot {} with age {} s, but slot {} was applied longer ago"
        require(slot >= least, 18, text, slot, age_s, least)
