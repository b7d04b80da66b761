"""The upgrade of a cluster that an earlier release has run below ``FEATURE_MIN``.

The run begins on that release, so the nodes' logs are those that real faults leave behind: their
undecided tails differ, and some have snapshots. Midway, the nodes are either restarted one by one,
or all lose power during a write. In that case, one of them stays down for long. Until the raise
is complete, its leader is also crashed now and then.
"""

from __future__ import annotations

from jepsen_like.sim.cluster import Cluster
from jepsen_like.sim.nodes.node import SimNode
from jepsen_like.sim.rng import stream
from paxos.core.config import FEATURE_MIN

POLL_INTERVAL_S = 0.01
"""Short enough to fall between the steps of a raise."""

CRASHES_MAX = 4


class ReleaseUpgrade:
    """Starts every node on the earlier release, and later moves it to this one."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._world = cluster, cluster.world
        self._rng = rng = stream(cluster.world.seed, "release upgrade")
        self._timeout_s = cluster.world.plan.timing.election_timeout_s
        self._due_deliveries = rng.uniform(0.1, 0.5) * cluster.world.plan.deliveries
        self._crashes_left = rng.randint(0, CRASHES_MAX)
        self._is_active = True
        for node in cluster.nodes:
            node.runs_earlier_release = True

    def start(self) -> None:
        """Begin the upgrade once the earlier release has done some work."""
        if not self._is_active:
            return
        if self._world.deliveries < self._due_deliveries:
            self._world.after(POLL_INTERVAL_S, self.start)
        elif self._rng.random() < 0.5:
            self._roll()
        else:
            self._stop_during_a_write()

    def finish(self) -> None:
        """Upgrade the remaining nodes. Call it before healing, which starts those that are down."""
        self._is_active = False
        for node in self._cluster.nodes:
            if node.runs_earlier_release and node.up:
                node.crash(power_cut=False)
            node.runs_earlier_release = False

    def _roll(self) -> None:
        delay_s = 0.0
        for node in self._rng.sample(self._cluster.nodes, len(self._cluster.nodes)):
            self._world.after(delay_s, self._restart, node, False, 0.2)
            delay_s += 2 * self._rng.random() * self._timeout_s
        self._crash_leader()

    def _stop_during_a_write(self) -> None:
        if not self._is_active:
            return
        nodes = self._cluster.nodes
        if not any(node.leading and node.replica.proposer.in_flight for node in nodes):
            self._world.after(POLL_INTERVAL_S / 10, self._stop_during_a_write)
            return
        absent = self._rng.choice(nodes)
        for node in nodes:
            self._restart(node, True, 10 * self._timeout_s if node is absent else 0.2)
        self._cluster.invariants.coverage.hit("earlier release left undecided slots")
        self._crash_leader()

    def _crash_leader(self) -> None:
        invariants = self._cluster.invariants
        is_raised = invariants.timeline.at(invariants.ledger.chosen_through).feature >= FEATURE_MIN
        if is_raised or not (self._is_active and self._crashes_left):
            return
        for node in self._cluster.nodes:
            if node.leading and not node.runs_earlier_release and self._rng.random() < 0.2:
                self._crashes_left -= 1
                self._restart(node, self._rng.random() < 0.5, self._timeout_s)
                invariants.coverage.hit("leader crashed during the raise")
                break
        self._world.after(POLL_INTERVAL_S, self._crash_leader)

    def _restart(self, node: SimNode, power_cut: bool, delay_max_s: float) -> None:
        """A node that a fault keeps down gets the new release when that fault ends."""
        if not self._is_active:
            return
        if node.up:
            node.crash(power_cut)
            self._world.after(self._rng.random() * delay_max_s, self._start, node, node.start_count)
        node.runs_earlier_release = False

    def _start(self, node: SimNode, start_count: int) -> None:
        if self._is_active and not node.up and node.start_count == start_count:
            node.start()
