"""The injection of faults. Several may overlap, and each ends by itself."""

from __future__ import annotations

from collections.abc import Callable

import trio

from jepsen_like.node_sim.hosts import Crash, Host
from jepsen_like.node_sim.nodes.context import PlannedRun
from jepsen_like.node_sim.nodes.hosts import Hosts
from jepsen_like.node_sim.votes import SEGMENT_BYTES
from jepsen_like.sim.nodes.log_damage import DAMAGE_KINDS
from jepsen_like.sim.rng import stream
from jepsen_like.world.network import Outage
from paxos.testing.disk import SECTOR_BYTES

FAULTS = (
    *("crash", "crash", "crash at a disk step", "crash at a disk step", "crash at a disk step"),
    *("stop", "stall", "reset", "partition", "partition", "full disk", "failed fsync"),
    "short writes",
)

FAULT_S_MAX = 1.5
"""Longer than an election, and long enough for a node to fall behind its peers' compaction."""

_HALF_OPEN_SHARE = 0.15
"""Few seeds have half-open connections, because each run must then wait for an idle timeout."""


class Nemesis:
    """Injects random faults, with a preference for the leader."""

    def __init__(self, context: PlannedRun, hosts: Hosts) -> None:
        self._context, self._hosts = context, hosts
        self._rng = stream(context.seed, "nemesis")

    async def run(self) -> None:
        """Inject faults for the planned time, and return when those of the network have ended.

        A crash or a failed fsync that waits for a disk operation may still follow.
        """
        rng = self._rng
        pause_s_max = rng.choice((0.5, 1.0, 1.5))
        has_half_open = rng.random() < _HALF_OPEN_SHARE
        faults: tuple[str, ...] = (*FAULTS, "half-open", "half-open") if has_half_open else FAULTS
        if self._context.plan.disk_fault == "random damage":
            faults += ("damage",) * 6
        async with trio.open_nursery() as nursery:
            with trio.move_on_after(self._context.plan.faults_s):
                while True:
                    await trio.sleep(rng.random() * pause_s_max)
                    nursery.start_soon(self._inject, rng.choice(faults), self._pick_host())
        if has_half_open and (running := [each for each in self._hosts.active if each.node]):
            # Crashes and resets have ended most of the earlier ones. The first node dials nobody,
            # so only the idle timeout of its peers can end these.
            await self._inject("half-open", running[0])
        self._context.has_faults = False

    def _pick_host(self) -> Host:
        hosts = self._hosts.active
        leaders = [host for host in hosts if host.is_leader]
        return self._rng.choice(leaders if leaders and self._rng.random() < 0.3 else hosts)

    async def _inject(self, fault: str, host: Host) -> None:
        rng = self._rng
        seconds = rng.uniform(0.02, rng.choice((0.2, FAULT_S_MAX, FAULT_S_MAX)))
        self._context.record("nemesis", fault, f"{host.name} {seconds:.3f} s")
        if fault == "crash":
            self._plan_crash(host, seconds)()
        elif fault == "crash at a disk step":
            host.at_disk_step(rng.randrange(rng.choice((4, 30))), self._plan_crash(host, seconds))
        elif fault == "stop":
            host.stop(seconds)
        elif fault == "failed fsync":
            host.fail_fsync(rng.randint(1, 8))
        elif fault == "short writes":
            # Whole sectors, which a disk writes atomically. Recovery cannot tell a crash after a
            # part of a batch's last sector from corruption, and refuses to start the node.
            host.shorten_writes([SECTOR_BYTES * rng.choice((1, 1, 2, 8)) for _ in range(4)])
        elif fault == "half-open":  # as when a firewall forgets them: the other ends get no reset
            for channel in list(self._context.process(host.name).endpoint.channels):
                channel.reset()
        elif fault == "damage":
            await self._damage(host, seconds)
        elif fault == "full disk":
            host.fill_disk(rng.choice((0, rng.randrange(SEGMENT_BYTES))))
            await trio.sleep(seconds)
            host.free_disk()
        else:
            outage = Outage(self._pick_links(fault, host.name), resets=fault == "reset")
            self._context.network.begin(outage)
            await trio.sleep(seconds)
            self._context.network.end(outage)

    async def _damage(self, host: Host, down_s: float) -> None:
        """Damage the run's one victim, and often kill it again before it has been repaired."""
        name = self._context.damaged_host or host.name
        for victim in (each for each in self._hosts.active if each.name == name):
            victim.damage_log(self._rng.choice(DAMAGE_KINDS), down_s)
            if self._rng.random() < 0.6:
                await trio.sleep(down_s + self._rng.uniform(0.01, 0.05))
                victim.crash("kill", 0.02)

    def _plan_crash(self, host: Host, down_s: float) -> Callable[[], None]:
        """Return a function that crashes ``host``, alone or with one or all of the others."""
        rng = self._rng
        kind: Crash = rng.choice(("kill", "power cut", "power cut"))
        others = [each for each in self._hosts.active if each is not host]
        count = min(len(others), rng.choice((0, 0, 0, 0, 1, len(others))))
        victims = [host, *rng.sample(others, count)]

        def crash() -> None:
            for victim in victims:
                victim.crash(kind, down_s * rng.uniform(0.5, 1))

        return crash

    def _pick_links(self, fault: str, name: str) -> Callable[[str, str], bool]:
        if fault == "partition":  # clients still reach both sides
            peers = [each.name for each in self._hosts.active if each.name != name]
            if self._rng.random() < 0.3:
                peers = peers[:1]
            return lambda *link: name in link and any(each in peers for each in link)
        ends = self._rng.choice(((0,), (1,), (0, 1))) if fault == "stall" else (0, 1)
        return lambda *link: any(link[end] == name for end in ends)
