"""The fault of the profile "gray": a degraded node or link that lasts for the whole fault phase."""

from __future__ import annotations

from collections.abc import Callable

from jepsen_like.sim.cluster import Cluster
from jepsen_like.sim.net.network import Link
from jepsen_like.sim.net.partitions import links_between
from jepsen_like.sim.net.shaper import Shaper
from jepsen_like.sim.nodes.node import SimNode
from jepsen_like.sim.rng import stream
from jepsen_like.sim.runs.plan import LastingFault
from jepsen_like.sim.world import World


class LastingFaultInjector:
    """Chooses the targets of a lasting fault, and injects it."""

    def __init__(self, world: World, cluster: Cluster, fault: LastingFault) -> None:
        self._world = world
        self._cluster = cluster
        self.fault = fault
        self._rng = stream(world.seed, "lasting fault")
        self._to_stop: Callable[[], list[SimNode]] = list

    def start(self) -> None:
        """Degrade the node or the links."""
        nodes, kind = self._cluster.nodes, self.fault.kind
        shuffled = self._rng.sample(nodes, len(nodes))
        leader, *followers = sorted(shuffled, key=lambda node: not node.leading)
        ids = [node.voter.node for node in (leader, *followers)]
        spare_count = len(nodes) - self._world.plan.phase2
        self._world.trace(f"nemesis: {kind} begins while {leader.voter} leads")
        if kind == "hung leader":
            leader.hang(self._world.plan.faults_s[1] - self._world.now)
        elif kind == "slow uplink":  # of a leader whose votes its successor will need
            self._shape([(ids[0], other) for other in ids[1:]])
            self._to_stop = lambda: [node for node in followers if not node.leading][:spare_count]
        elif kind == "slow leader":
            self._shape(links_between(ids[:1], ids[1:]))
        elif kind == "slow link":
            self._shape(links_between(ids[:1], ids[1:2]))
        elif kind == "slow follower":  # which the quorum will need
            self._shape(links_between(ids[-1:], ids[:-1]))
            self._to_stop = lambda: followers[:spare_count]
        elif kind == "slow candidate":  # which the quorum will not need
            self._shape(links_between(ids[-1:], ids[:-1]))
            self._to_stop = lambda: [leader] if spare_count > 1 else []
        else:
            self._shape([(one, other) for one in ids for other in ids if one != other])

    def on_bulk_written(self) -> None:
        """Stop the healthy nodes that the fault calls for, now that the slow one is far behind."""
        if self._world.now < self._world.plan.faults_s[1]:
            for node in self._to_stop():
                node.crash(power_cut=self._rng.random() < 0.5)

    def _shape(self, links: list[Link]) -> None:
        fault, groups = self.fault, dict[int | Link, list[Link]]()
        for link in links:
            groups.setdefault(link[0] if fault.shared_uplinks else link, []).append(link)
        for group in groups.values():
            shaper = Shaper(self._world, fault.bytes_per_s * len(group), fault.whole_frames)
            self._cluster.network.shape(group, shaper)
