"""The loss of a disk under load, which a node with a peer list must repair by itself."""

from __future__ import annotations

import shutil
from dataclasses import dataclass
from typing import ClassVar

import trio

from jepsen_like.live.cluster import POLL_INTERVAL_S, ClusterFailed, find_leader
from jepsen_like.live.fault import ActiveFault, FaultContext, Target
from jepsen_like.live.member_faults import CHANGE_TIMEOUT_S
from paxos.core.ids import NodeId
from paxos.testing.processes import ReplicaProcessFailed


@dataclass(frozen=True, slots=True)
class Wipe:
    """Kills a node, deletes its directory, and starts it again with the same command.

    The fault ends when the cluster has healed, so no two disks are missing at once.
    """

    target: Target = "any"
    kind: ClassVar[str] = "wipe"

    async def begin(self, context: FaultContext) -> ActiveFault | None:
        """Inject the fault."""
        active = await context.reserve(self.kind, self.target)
        if active is None:
            return None
        cluster, (node,) = context.cluster, active.nodes
        await context.inject_under_load(active)
        if node in cluster.processes.running:
            await cluster.processes.kill(node)
        shutil.rmtree(cluster.cluster_file_path(node).parent)

        async def heal() -> None:
            with trio.move_on_after(CHANGE_TIMEOUT_S):
                await _restart(context, node)
                active.effects = active.counts[active.target] = 1
                return
            log = cluster.processes.log_tail(node)
            raise ClusterFailed(f"{active.target} did not replace itself after a wipe\n{log}")

        active.must_heal_last = True
        active.follow_up = active.end = heal
        return active


async def _restart(context: FaultContext, node: NodeId) -> None:
    """Start a node unless it runs, and wait until it votes and its former self is gone."""
    cluster = context.cluster
    while True:
        if node not in cluster.processes.running and not context.is_reserved_by_kill_all(node):
            try:
                await cluster.processes.start(node)
            except ReplicaProcessFailed:
                if not context.is_reserved_by_kill_all(node):
                    raise
        statuses = await cluster.statuses()
        status, leader_status = statuses[node], statuses.get(find_leader(statuses) or 0)
        if status and leader_status and leader_status["settled"]:
            members = leader_status["configuration"]["members"]
            voters = [each["node"] for each in members if each["part"] == "voter" and each["url"]]
            if status["node"] in voters and len(voters) == len(members):
                return
        await trio.sleep(POLL_INTERVAL_S)
