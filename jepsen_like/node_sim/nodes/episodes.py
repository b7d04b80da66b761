"""Scripted faults, which need several steps in order. They run after the random ones have ended."""

from __future__ import annotations

from functools import partial

import trio

from jepsen_like.node_sim.hosts import Host
from jepsen_like.node_sim.nodes.audit import DiskAudit
from jepsen_like.node_sim.nodes.context import PlannedRun
from jepsen_like.node_sim.nodes.hosts import Hosts
from jepsen_like.node_sim.nodes.workload import Acknowledgment, Workload
from jepsen_like.sim.nodes.log_damage import DAMAGE_KINDS
from jepsen_like.sim.rng import stream
from jepsen_like.world.network import Outage
from paxos.core.config import Configuration
from paxos.core.ids import Slot

ELECTION_S_MAX = 2.0
"""How long an election with a damaged voter is awaited. It need not succeed."""

FREQUENT_SNAPSHOT_ENTRIES = 12
"""With a longer interval, a run does not wait for the next snapshot."""


class Episodes:
    """The scripted faults. Each begins with all members running."""

    def __init__(
        self, context: PlannedRun, hosts: Hosts, workload: Workload, audit: DiskAudit
    ) -> None:
        self._context, self._hosts, self._workload, self._audit = context, hosts, workload, audit
        self._rng = stream(context.seed, "episodes")

    async def make_damaged_disk_decisive(self, configuration: Configuration) -> None:
        """Leave the only reachable copy of an acknowledged write on a damaged disk.

        A bare quorum acknowledges the write, and stops. One of its nodes is damaged, and starts
        twice. Only then can it elect a leader, together with the voters that lack the write.
        """
        context, rng = self._context, self._rng
        voters = rng.sample(self._hosts.active, len(self._hosts.active))
        voters.sort(key=lambda host: not host.is_leader)
        size = len(voters) // 2 + 1
        quorum, lagging = voters[:size], voters[size:]
        if len(configuration.voters) not in (3, 5):
            return  # no two quorums have just one node in common
        names = {host.name for host in lagging}
        outage = Outage(lambda *link: not names.isdisjoint(link), resets=True)
        context.network.begin(outage)
        kind = rng.choice([kind for kind in DAMAGE_KINDS if kind != "lost snapshot"])
        write = await self._wait_for_write()
        if kind in ("lost segment", "bit rot"):
            await self._wait_for_write()  # a start moves the last batch to a new segment
        victim = quorum.pop(rng.randrange(size))
        for host in quorum:
            host.hold_down()
        if kind == "lost segment":
            await self._restart(victim)
        victim.damage_log(kind, 0.02, write.prefix)
        await self._wait_for_start(victim)
        for _ in range(rng.choice((1, 1, 2))):
            await self._restart(victim)
        context.network.end(outage)
        if victim.node is not None:
            await self._watch_election([victim, *lagging], write.slot)
        self._audit.check_recovery()
        for host in quorum:
            host.release()

    async def _watch_election(self, hosts: list[Host], slot: Slot) -> None:
        with trio.move_on_after(ELECTION_S_MAX):
            await self._context.wait(lambda: "" if any(h.is_leader for h in hosts) else "no leader")
            node = hosts[0].node
            if node and any(low <= slot <= high for low, high in node.replica.acceptor.unknown):
                self._context.record("episode", "damaged disk was decisive", f"slot {slot}")
        await trio.sleep(0.3)  # a leader that takes the slot for empty fills it now

    async def fill_disk_until_voting_stops(self, configuration: Configuration) -> None:
        """Use up a node's reserved space. It must say so, keep running, and resume by itself.

        A crash that waits for a disk operation may still hit the node. It cannot start without
        space for a segment, and must then name the full disk in its error.
        """
        context, rng, workload = self._context, self._rng, self._workload
        leaders = [host for host in self._hosts.active if host.is_leader]
        host = rng.choice(leaders if leaders and rng.random() < 0.5 else self._hosts.active)
        host.fill_disk(0)
        workload.large_share = 1
        await context.wait(lambda: f"{host.name} has room" if host.has_room else "")
        workload.large_share = context.plan.large_share
        await context.wait(
            lambda: "" if host.reports_full_disk else f"{host.name} does not report its full disk"
        )
        context.record("episode", "full disk stopped a voter", host.name)
        others = {voter for voter in configuration.voters if voter.node != host.id}
        if configuration.quorums.is_phase1(others):
            await context.wait(
                lambda: f"{host.name} leads with a full disk" if host.is_leader else ""
            )
            await self._wait_for_write()
            context.record("episode", "write beside a full disk")
        if rng.random() < 0.3:
            host.crash(rng.choice(("kill", "power cut")), 0.05)
        await trio.sleep(rng.random())
        host.free_disk()
        slot = (await self._wait_for_write()).slot
        await context.wait(host.find_leftover)
        if context.plan.cluster.limits.snapshot_entries <= FREQUENT_SNAPSHOT_ENTRIES:
            await context.wait(partial(self._find_old_snapshot, host, slot))

    def _find_old_snapshot(self, host: Host, slot: Slot) -> str:
        is_old = host.checker.snapshot_through < slot and not host.is_witness
        return f"{host.name} has saved no snapshot since its disk was full" if is_old else ""

    async def _wait_for_write(self) -> Acknowledgment:
        """Return a write that begins after this call, once it is acknowledged."""
        since_s, writes = self._context.now, self._workload.acknowledgments
        await self._context.wait(
            lambda: "" if writes[-1].began_at_s > since_s else "no write is acknowledged", 0.005
        )
        return writes[-1]

    async def _restart(self, host: Host) -> None:
        host.crash("kill", 0.02)
        await self._wait_for_start(host)

    async def _wait_for_start(self, host: Host) -> None:
        await self._context.wait(
            lambda: "" if host.node or host.is_lost else f"{host.name} is down"
        )
