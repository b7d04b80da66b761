"""Network faults: partitions, delay, packet loss and bandwidth limits.

A cut counts as an effect if it broke a connection or blocked data. The other faults count if they
delayed or dropped data. A fault on an idle link has no effect.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import ClassVar, Literal

import trio

from jepsen_like.live.fault import ActiveFault, FaultContext, format_nodes
from jepsen_like.live.network import (
    NORMAL_CONDITIONS,
    CutMode,
    Endpoint,
    Link,
    LinkConditions,
    node_endpoint,
)
from jepsen_like.live.partitions import links_between, random_partition
from paxos.core.ids import NodeId


@dataclass(frozen=True, slots=True)
class Partition:
    """Partitions the nodes in a given shape, and optionally cuts some client links too."""

    shape: str = "halves"
    mode: CutMode = "hold"
    clients: bool = False
    kind: ClassVar[str] = "partition"

    async def begin(self, context: FaultContext) -> ActiveFault | None:
        """Inject the fault."""
        cluster = context.cluster
        nodes = [node_endpoint(node) for node in cluster.nodes]
        leader_id = await cluster.leader()
        leader = None if leader_id is None else node_endpoint(leader_id)
        links = random_partition(self.shape, nodes, leader, context.rng)
        if not links:
            return None
        target = f"{self.shape}, {self.mode}: {_format_links(links)}"
        return await _inject_partition(
            context, self.kind, links + self._client_links(context), self.mode, target, leader
        )

    def _client_links(self, context: FaultContext) -> list[Link]:
        """Return client links to cut, so that each site reaches only some of the nodes."""
        if not self.clients:
            return []
        nodes = [node_endpoint(node) for node in context.cluster.nodes]
        unreachable_nodes = {
            site: context.rng.sample(nodes, len(nodes) // 2) for site in context.cluster.sites
        }
        return [
            link
            for site, nodes in unreachable_nodes.items()
            for link in links_between([site], nodes)
        ]


@dataclass(frozen=True, slots=True)
class ClientPartition:
    """Cuts the links between one client site and some of the nodes."""

    mode: CutMode = "hold"
    kind: ClassVar[str] = "client-cut"

    async def begin(self, context: FaultContext) -> ActiveFault | None:
        """Inject the fault."""
        cluster = context.cluster
        leader_id = await cluster.leader()
        nodes = [node_endpoint(node) for node in cluster.nodes]
        site = context.rng.choice(cluster.sites)
        unreachable_nodes = context.rng.sample(nodes, context.rng.randint(1, len(nodes)))
        if leader_id is not None and node_endpoint(leader_id) not in unreachable_nodes:
            # Most clients use only the leader, so cutting other links rarely has an effect.
            unreachable_nodes[0] = node_endpoint(leader_id)
        links = links_between([site], unreachable_nodes)
        leader = None if leader_id is None else node_endpoint(leader_id)
        target = f"{self.mode}: {site} from {', '.join(unreachable_nodes)}"
        return await _inject_partition(context, self.kind, links, self.mode, target, leader)


@dataclass(frozen=True, slots=True)
class EdgeReboot:
    """Isolates a site, then kills its edge, which must restart while offline."""

    mode: CutMode = "hold"
    kind: ClassVar[str] = "edge-reboot"

    async def begin(self, context: FaultContext) -> ActiveFault | None:
        """Inject the fault."""
        cluster = context.cluster
        edge = context.rng.randrange(len(cluster.sites))
        if cluster.edges is None or cluster.edges.processes.exit_status(edge) is not None:
            return None
        processes, site = cluster.edges.processes, cluster.sites[edge]
        links = links_between([site], [node_endpoint(node) for node in cluster.nodes])
        active = await _inject_partition(
            context, self.kind, links, self.mode, f"{self.mode}: {site}", None
        )
        await trio.sleep(context.rng.uniform(0.2, 1.0))  # let pending writes accumulate
        await processes.kill(edge)
        await processes.start(edge)
        return active


async def _inject_partition(
    context: FaultContext,
    kind: str,
    links: Sequence[Link],
    mode: CutMode,
    target: str,
    leader: Endpoint | None,
) -> ActiveFault:
    network = context.cluster.network
    active = ActiveFault(kind, target, (), any(leader in link for link in links))
    await context.inject_under_load(active)
    before = network.counters(links)
    network.cut(links, mode)

    async def end() -> None:
        now = network.counters(links)
        active.effects = int(
            now.blocked_traffic > before.blocked_traffic
            or now.broken_connections > before.broken_connections
        )
        network.repair(links, mode)
        await trio.lowlevel.checkpoint()

    active.end = end
    return active


def _format_links(links: Sequence[Link]) -> str:
    """Format links compactly. A pair that is cut in both directions is shown as ``a|b``."""
    cut = dict.fromkeys(links)
    texts = []
    for link in cut:
        reverse = Link(link.to, link.sender)
        if reverse not in cut:
            texts.append(str(link))
        elif link < reverse:
            texts.append(f"{link.sender}|{link.to}")
    return " ".join(texts)


@dataclass(frozen=True, slots=True)
class DegradeLinks:
    """Adds delay, loss or a bandwidth limit to one node's peer links, or to all of them."""

    kind: str
    conditions: LinkConditions
    target: Literal["leader", "any", "all"] = "all"

    async def begin(self, context: FaultContext) -> ActiveFault | None:
        """Inject the fault."""
        network, cluster = context.cluster.network, context.cluster
        nodes = [node_endpoint(node) for node in cluster.nodes]
        chosen: list[NodeId] = list(cluster.nodes)
        leader = None
        if self.target != "all":
            chosen, leader = await context.choose_target(self.target)
        links = [
            Link(a, b)
            for a in nodes
            for b in nodes
            if a != b and {a, b} & {node_endpoint(node) for node in chosen}
        ]
        if not links:
            return None
        targets_leader = self.target == "all" or leader in chosen
        active = ActiveFault(
            self.kind, f"links of {format_nodes(chosen)}", tuple(chosen), targets_leader
        )
        before = network.counters(links)
        await context.inject_under_load(active)
        network.set_conditions(links, self.conditions)

        async def end() -> None:
            active.effects = int(network.counters(links).degraded_traffic > before.degraded_traffic)
            network.set_conditions(links, NORMAL_CONDITIONS)
            await trio.lowlevel.checkpoint()

        active.end = end
        return active
