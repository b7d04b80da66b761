"""Invariant 18: an answer reflects all that was done so long before as it says, or less long.

It looks at every answer that tells an age: as it leaves its replica, and as it reaches the client,
who adds the time that it was on its way. What was done is whatever any node had run by then, which
is more than clients were told, so that a stale answer shows in every run. It compares the clocks of
nodes with the simulation's own time, which no node sees.
"""

from __future__ import annotations

from bisect import bisect_right

from jepsen_like.sim.invariants.clocks import Clocks
from jepsen_like.sim.invariants.facts import NodeFacts
from jepsen_like.sim.invariants.violation import require
from paxos.core.ids import ClientId, NodeId, Slot
from paxos.core.messages import FreshAnswer, FreshRead

ROUNDING_S = 1e-5
"""What conversions between clocks may lose."""


class Ages:
    """When which slot was run first, and how old answers really are.

    Args:
        clocks: Those of the nodes.
    """

    def __init__(self, clocks: Clocks) -> None:
        self._clocks = clocks
        self._times = [0.0]  # when a slot was first run, anywhere
        self._slots = [0]
        self._came: dict[tuple[NodeId, ClientId, int], float] = {}

    def applied(self, facts: NodeFacts, slot: Slot) -> None:
        """A node has run the log through ``slot``."""
        if slot > self._slots[-1]:
            self._times.append(self._clocks.of(facts.voter.node).shown_at)
            self._slots.append(slot)

    def done_by(self, time: float) -> Slot:
        """Return the highest slot that any node had run by then."""
        return self._slots[max(0, bisect_right(self._times, time - ROUNDING_S) - 1)]

    def read_comes(self, facts: NodeFacts, client: ClientId, read: FreshRead) -> None:
        """A read that this replica may answer from its own state arrives."""
        node = facts.voter.node
        self._came[node, client, read.number] = self._clocks.of(node).shown_at

    def answer_leaves(
        self, facts: NodeFacts, client: ClientId, read: FreshRead, answer: FreshAnswer
    ) -> None:
        """It is answered: by the state as of that moment, or of ``age`` before it."""
        node = facts.voter.node
        came = self._came.pop((node, client, read.number))
        text = "{} answers {} by a state that is {} us old"
        require(answer.age <= read.max_age, 18, text, facts.voter, read, answer.age)
        least = self.done_by(came - self._clocks.of(node).seconds(answer.age))
        text = "{} answers {} as of slot {}, {} us old when it came; slot {} had been run by then"
        fresh = answer.slot >= least
        require(fresh, 18, text, facts.voter, read, answer.slot, answer.age, least)

    def told(self, slot: Slot, age_s: float, now: float, drift: float) -> None:
        """A client is told an age. A node's clock may be slow by ``drift``, relative to time."""
        least = self.done_by(now - age_s / (1.0 - drift))
        text = "a client is told slot {}, {} s old; slot {} had been run by then"
        require(slot >= least, 18, text, slot, age_s, least)
