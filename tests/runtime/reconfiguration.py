"""An in-memory cluster whose membership a test can change."""

from __future__ import annotations

from contextlib import AsyncExitStack
from dataclasses import replace
from typing import Any

import paxos
from paxos.cluster import NodeEntry
from paxos.core.config import Configuration, Member, Part
from paxos.core.consensus.quorum import Quorums


def next_configuration(before: Configuration, *members: Member) -> Configuration:
    """Return the next configuration, with majorities of those that vote."""
    ordered = tuple(sorted(members))
    quorums = Quorums.majority([member.voter for member in ordered if member.part])
    next_node = max(before.next_node, ordered[-1].node + 1)
    version = before.version + 1
    return Configuration(version, quorums, ordered, before.feature, next_node)


class ReconfigurableCluster:
    """A cluster in memory whose members are changed through one client."""

    def __init__(self, cluster: Any, client: paxos.Client) -> None:
        self.cluster = cluster
        self.client = client
        self.file = cluster.file

    async def configuration(self) -> Configuration:
        return (await self.client.latest_configuration()).configuration

    async def change(self, *members: Member) -> None:
        await self.client.reconfigure(next_configuration(await self.configuration(), *members))

    async def join(self, part: Part = Part.LEARNER) -> Member:
        """Add a node as a learner, run it, and give it its role once it has caught up."""
        before = await self.configuration()
        node = before.next_node
        name = self.file.nodes[0].url.removeprefix("memory://").rpartition("-")[0]
        entry = NodeEntry(node, f"memory://{name}-{node}", f"{name}-{node}", 1000 + node)
        self.cluster.file = replace(self.cluster.file, joined=(*self.cluster.file.joined, entry))
        joined = Member(node, entry.incarnation, Part.LEARNER, entry.url)
        await self.change(*before.members, joined)
        await self.cluster.start(node)
        await self.cluster.caught_up()
        if part is not Part.LEARNER:
            joined = joined._replace(part=part)
            await self.change(*before.members, joined)
        return joined

    async def remove(self, node: int) -> None:
        """Demote a node, then take it out."""
        members = (await self.configuration()).members
        others = [member for member in members if member.node != node]
        leaving = next(member for member in members if member.node == node)
        await self.change(*others, leaving._replace(part=Part.LEARNER))
        await self.change(*others)


class ClusterContext:
    """Opens a cluster and a client around a test."""

    def __init__(self, memory_cluster: Any, **changes: Any) -> None:
        self._stack = AsyncExitStack()
        self._make = memory_cluster(**changes)

    async def __aenter__(self) -> ReconfigurableCluster:
        cluster = await self._stack.enter_async_context(self._make)
        await cluster.start()
        client = await self._stack.enter_async_context(cluster.client(timeout=30))
        return ReconfigurableCluster(cluster, client)

    async def __aexit__(self, *error: Any) -> None:
        await self._stack.__aexit__(*error)
