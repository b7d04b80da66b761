"""The loss of a disk under load, which a node with a peer list must repair by itself."""

from __future__ import annotations

import shutil
from dataclasses import dataclass
from typing import ClassVar

import trio

from jepsen_like.live.cluster import POLL_S, ClusterFailed, leader_of
from jepsen_like.live.fault import Spell, Stage, Target
from jepsen_like.live.member_faults import FINISH_TIMEOUT_S
from paxos.core.ids import NodeId
from paxos.testing.processes import ReplicaProcessFailed


@dataclass(frozen=True, slots=True)
class Wipe:
    """Kills a node, deletes its directory, and starts it again with the same command.

    The fault ends when the cluster has healed, so no two disks are missing at once.
    """

    target: Target = "any"
    kind: ClassVar[str] = "wipe"

    async def begin(self, stage: Stage) -> Spell | None:
        """Inject the fault."""
        spell = await stage.hold(self.kind, self.target)
        if spell is None:
            return None
        cluster, (node,) = stage.cluster, spell.parties
        await stage.strike_under_load(spell)
        if node in cluster.processes.running:
            await cluster.processes.kill(node)
        shutil.rmtree(cluster.file_of(node).parent)

        async def heal() -> None:
            with trio.move_on_after(FINISH_TIMEOUT_S):
                await _restart(stage, node)
                spell.effects = spell.counts[spell.target] = 1
                return
            log = cluster.processes.log_tail(node)
            raise ClusterFailed(f"{spell.target} did not replace itself after a wipe\n{log}")

        spell.needs_health = True
        spell.during = spell.end = heal
        return spell


async def _restart(stage: Stage, node: NodeId) -> None:
    """Start a node unless it runs, and wait until it votes and its former self is gone."""
    cluster = stage.cluster
    while True:
        if node not in cluster.processes.running and not stage.is_killed(node):
            try:
                await cluster.processes.start(node)
            except ReplicaProcessFailed:
                if not stage.is_killed(node):
                    raise
        statuses = await cluster.statuses()
        own, leading = statuses[node], statuses.get(leader_of(statuses) or 0)
        if own and leading and leading["settled"]:
            members = leading["configuration"]["members"]
            voters = [each["node"] for each in members if each["part"] == "voter" and each["url"]]
            if own["node"] in voters and len(voters) == len(members):
                return
        await trio.sleep(POLL_S)
