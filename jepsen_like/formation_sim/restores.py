"""An operator who loses disks and restores the archive, and makes mistakes while doing so."""

from __future__ import annotations

from collections.abc import Callable

from jepsen_like.formation_sim.disk import Disk, Log
from jepsen_like.formation_sim.host import Host
from jepsen_like.formation_sim.world import World
from paxos.archive.catalog import choose_cluster
from paxos.archive.errors import HistoryUnavailable
from paxos.archive.points import LATEST, RestoreRequest, parse_point
from paxos.cluster import FILE_NAME, NodeEntry, dump
from paxos.formation.placement import Placement
from paxos.input.quantities import timestamp_text

DISASTERS = (
    *("total loss", "total loss", "offline restore", "offline restore", "old disks return"),
    *("staging restore", "lone founder", "outage", "long uptime"),
)


class RestoreOperator:
    """The person who restores. ``run`` lets the deployment run for some rounds."""

    def __init__(self, world: World, run: Callable[[int], None]) -> None:
        self._world, self._rng, self._run = world, world.rng, run
        self._old_disks: dict[Host, Disk] = {}
        self._peers = world.deployment[0].placement.peers

    def cause(self, kind: str) -> None:
        """Cause one of ``DISASTERS``."""
        world, rng = self._world, self._rng
        hosts = rng.sample(world.deployment, len(world.deployment))
        world.record(kind)
        match kind:
            case "total loss":
                self._lose_everything(hosts)
                if rng.random() < 0.5:
                    self._run(12)
                    self._lose_everything(hosts)
            case "offline restore":
                self._restore_offline(hosts)
            case "old disks return":
                for host in hosts[rng.randrange(2) :]:
                    host.restart(disk=self._old_disks.pop(host, None))
            case "staging restore":
                self._start_staging()
            case "lone founder":
                self._empty(hosts[0], Placement(str(hosts[0]), (str(hosts[0]),)))
                hosts[0].has_archive, hosts[0].restore = False, ""
                self._run_while_down(hosts[1:])
            case "outage":
                world.bucket.is_down = True
                self._run(rng.choice((1, 3, 6)))
            case "long uptime":
                for _ in range(4):
                    world.tick(rng.choice((40.0, 70.0, 310.0)))
                    self._run(2)

    def _empty(self, host: Host, placement: Placement | None = None) -> None:
        if host.disk.logs:
            self._old_disks[host] = host.disk
        host.restart(placement or Placement(str(host), self._peers), Disk())

    def _run_while_down(self, hosts: list[Host]) -> None:
        for host in hosts:
            host.restart()
            self._world.hosts.remove(host)
        self._run(4)
        self._world.hosts += hosts

    def _pick_point(self) -> str:
        """Return a time or a slot that some cluster has had."""
        states = [s for each in self._world.clusters.values() for s in each.states if s.slot]
        if not states:
            return LATEST
        state = self._rng.choice(states)
        return self._rng.choice((str(state.slot), timestamp_text(state.time)))

    def _lose_everything(self, hosts: list[Host]) -> None:
        rng = self._rng
        setting = rng.choice((LATEST, self._pick_point(), ""))
        if hosts[0].restore and rng.random() < 0.7:
            setting = hosts[0].restore  # nobody has removed it
        for host in hosts:
            self._empty(host)
            host.has_archive, host.restore = True, setting
        if rng.random() < (0.1 if setting else 0.6):  # the settings of an older deployment
            outdated = rng.choice((hosts[0], min(hosts, key=str)))
            outdated.has_archive, outdated.restore = rng.random() < 0.3, ""
        self._world.bucket.is_down |= rng.random() < 0.2

    def _restore_offline(self, hosts: list[Host]) -> None:
        """Restore one host, or by mistake two, and maybe overlook that the others have data."""
        rng = self._rng
        count = rng.choice((1, 1, 2))
        are_others_emptied, is_impatient = rng.random() < 0.4, rng.random() < 0.7
        for host in hosts[count:] if are_others_emptied else ():
            self._empty(host)
        for host in hosts[:count]:
            # The printed override: leave the silent peers out.
            self._empty(host, Placement(str(host), (str(host),)) if is_impatient else None)
            self._run_restore_command(host)
        if not are_others_emptied and rng.random() < 0.7:
            self._run_while_down(hosts[count:])
            for host in hosts[:count] if rng.random() < 0.5 else ():
                host.restart(Placement(str(host), self._peers))

    def _start_staging(self) -> None:
        """Restore at a new URL with production's archive, and later maybe with its peer list."""
        world = self._world
        urls = tuple(f"tcp://staging-{world.now}-{number}:7001" for number in (1, 2))
        host, partner = (
            Host(Placement(url, urls), Disk(), has_archive=True, is_staging=True) for url in urls
        )
        if not self._run_restore_command(host):
            return
        world.hosts += (host, partner)
        if self._rng.random() < 0.8:
            self._run(6)
        if self._rng.random() < 0.6 and all(each.disk.logs for each in world.deployment):
            listed = self._peers[: self._rng.choice((1, len(self._peers)))]
            host.restart(Placement(urls[0], tuple(sorted([*urls, *listed]))))
            self._run(3)
            if not host.process or not host.process.log:
                world.hosts.remove(host)  # it would take over the URLs after a total loss

    def _run_restore_command(self, host: Host) -> bool:
        """Do what ``paxos restore`` does. Return whether it has succeeded."""
        world, point = self._world, self._rng.choice((LATEST, self._pick_point()))
        request = RestoreRequest("", None if point == LATEST else point)
        until = None if request.until is None else parse_point(request.until)
        entry = NodeEntry(1, str(host), "node-1", self._rng.getrandbits(62) + 1)
        host.restore = ""
        try:
            if not (catalog := world.bucket.catalog()):
                return False
            chosen = choose_cluster(catalog, [str(host)], until)
            file = world.restore(host, chosen, catalog, request, entry=entry, urls=[str(host)])
        except HistoryUnavailable:
            world.record("a restore is refused", host)
            return False
        host.disk.texts[FILE_NAME] = dump(file)
        host.disk.logs[entry.data] = Log(file.identity(1))
        world.invariants.on_offline_restore(file.cluster, host.disk)
        return True

    def restore_for_good(self) -> bool:
        """Empty every host, and set ``latest``. Return whether there is anything to restore."""
        world = self._world
        world.hosts[:] = world.deployment
        for host in world.hosts:
            self._empty(host)
            host.has_archive, host.restore = True, LATEST
        return bool(self._restorable_clusters())

    def follow_advice(self) -> None:
        """Name a cluster, if the nodes ask for that."""
        world = self._world
        if any("name one" in each.message or "restored" in each.message for each in world.hosts):
            world.record("advice: name a cluster")
            for host in world.hosts:
                host.restore = f"{self._restorable_clusters()[-1]}/{LATEST}"
                host.restart()

    def _restorable_clusters(self) -> list[str]:
        bucket, staging = self._world.bucket, self._world.lineage.staging
        return [
            name
            for name in self._world.clusters
            if name not in staging and (files := bucket.files_of(name))
            if max(files).last in bucket.restorable_slots(name)
        ]
