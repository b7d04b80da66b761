"""Invariant 18: bounded staleness. A response is no older than its reported age.

The age is an upper bound on how stale the response's data is. A response that reports an age is
checked twice: when the replica sends it, and when the client receives it and adds the transit time
to the age. A response with age A must reflect every slot that any node had applied A or more
seconds earlier. This is stricter than checking acknowledged writes, so a stale response is detected
in every run. Ages are measured in simulation time.
"""

from __future__ import annotations

from bisect import bisect_right

from jepsen_like.sim.invariants.clocks import ClockChecker
from jepsen_like.sim.invariants.facts import ObservedNodeState
from jepsen_like.sim.invariants.violation import require
from paxos.core.ids import ClientId, NodeId, Slot
from paxos.core.messages import FreshAnswer, FreshRead

CLOCK_TOLERANCE_S = 1e-5
"""Tolerance for rounding in clock conversions."""


class StalenessChecker:
    """Tracks when each slot was first applied, and checks the ages of responses.

    Args:
        clock_checker: The nodes' clocks.
    """

    def __init__(self, clock_checker: ClockChecker) -> None:
        self._clock_checker = clock_checker
        self._first_apply_times = [0.0]  # when any node first applied each slot
        self._applied_slots = [0]
        self._read_arrival_times: dict[tuple[NodeId, ClientId, int], float] = {}

    def on_applied(self, facts: ObservedNodeState, slot: Slot) -> None:
        """Record that a node has applied the log through ``slot``."""
        if slot > self._applied_slots[-1]:
            self._first_apply_times.append(
                self._clock_checker.get_clock(facts.voter.node).last_read_at
            )
            self._applied_slots.append(slot)

    def applied_slot_at(self, time: float) -> Slot:
        """Return the highest slot that any node had applied by ``time``."""
        return self._applied_slots[
            max(0, bisect_right(self._first_apply_times, time - CLOCK_TOLERANCE_S) - 1)
        ]

    def on_read(self, facts: ObservedNodeState, client: ClientId, read: FreshRead) -> None:
        """Record the arrival of a read that the replica may serve locally."""
        node = facts.voter.node
        self._read_arrival_times[node, client, read.number] = self._clock_checker.get_clock(
            node
        ).last_read_at

    def on_read_reply(
        self, facts: ObservedNodeState, client: ClientId, read: FreshRead, response: FreshAnswer
    ) -> None:
        """Check that a response's data was at most ``response.age`` old when the read arrived."""
        node = facts.voter.node
        arrived_at = self._read_arrival_times.pop((node, client, read.number))
        text = "{} serves {} from state that is {} us old, which exceeds the maximum age"
        require(response.age <= read.max_age, 18, text, facts.voter, read, response.age)
        min_slot = self.applied_slot_at(
            arrived_at - self._clock_checker.get_clock(node).seconds(response.age)
        )
        text = "{} serves {} at slot {} with age {} us, but slot {} was applied longer ago"
        is_fresh = response.slot >= min_slot
        require(is_fresh, 18, text, facts.voter, read, response.slot, response.age, min_slot)

    def check_reported_age(self, slot: Slot, age_s: float, now: float, drift: float) -> None:
        """Check the age reported to a client, allowing for a relative clock ``drift``."""
        min_slot = self.applied_slot_at(now - age_s / (1.0 - drift))
        text = "a client receives slot {} with age {} s, but slot {} was applied longer ago"
        require(slot >= min_slot, 18, text, slot, age_s, min_slot)
