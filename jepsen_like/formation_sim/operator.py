"""An operator who makes mistakes, corrects them, and then follows the advice that nodes print."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial

from jepsen_like.formation_sim.disk import Disk
from jepsen_like.formation_sim.host import Host
from jepsen_like.formation_sim.world import World
from paxos.formation.directory import MOVED_TO_FILE
from paxos.formation.placement import Placement
from paxos.operations import membership_plans as plans

MISTAKES = (
    *("late mount", "late copy", "missing log", "swap", "copy over a peer", "staging copy"),
    *(
        "new URLs",
        "new disks",
        "old backup",
        "short peer list",
        "stray",
        "neighbor",
        "TLS options dropped",
    ),
)

_STRAY_LIFETIMES_S = {True: 6.0, False: 60.0}
"""How long a stray runs at most, by whether it adds itself to the peer list."""


class Operator:
    """The person who runs the deployment, and knows which directories are copies."""

    def __init__(self, world: World) -> None:
        self._world, self._rng = world, world.rng
        self._corrections: list[Callable[[], None]] = []
        self._stray_deadlines: dict[Host, float] = {}
        self._url_count = 0

    # --- mistakes ---------------------------------------------------------------------------------

    def make_mistake(self, kind: str) -> None:
        """Make one of ``MISTAKES``, on some of the hosts."""
        world, rng = self._world, self._rng
        everyone = world.deployment
        hosts = rng.sample(everyone, rng.choice((1, len(everyone) // 2 + 1, len(everyone))))
        world.record(kind, ", ".join(map(str, hosts)))
        if kind not in ("stray", "neighbor"):  # these touch no disk of the deployment
            world.invariants.new_node_ids_max += 2 * len(everyone)
        other = rng.choice(everyone)
        match kind:
            case "late mount" | "late copy":
                for host in hosts:
                    self._hide_disk(host, is_mount=kind == "late mount")
            case "missing log":
                for host in hosts:
                    self._hide_logs(host)
            case "swap":
                self._swap(hosts[0], other)
                if rng.random() < 0.5:
                    self._corrections.append(partial(self._swap, hosts[0], other))
            case "copy over a peer" if other is not hosts[0]:
                self._copy_over(other, hosts[0])
            case "staging copy":
                self._start_staging()
            case "new disks":
                for host in hosts:
                    host.restart()
                    for log in host.disk.logs.values():
                        log.has_new_files = True
            case "old backup" if len(everyone) > 2:
                self._corrections.append(partial(hosts[0].restart, disk=hosts[0].disk.copy()))
            case "new URLs":
                self._move(hosts)
            case "short peer list":
                url = hosts[0].placement.url
                hosts[0].restart(Placement(url, (url,)), rng.choice((None, Disk())))
                self._corrections.append(partial(self._list_all_peers, hosts[0]))
            case "stray" | "neighbor":
                self._start_strays(len(everyone) // 2 if kind == "neighbor" else len(everyone))
            case "TLS options dropped":
                for host in hosts:
                    host.has_tls_options = True
                    host.restart()
                    world.run(host)
                    host.has_tls_options = False
                    host.restart()

    def _hide_disk(self, host: Host, *, is_mount: bool) -> None:
        disk = host.disk
        host.restart(disk=Disk())

        def put_back() -> None:  # while the process runs
            is_unused = not host.disk.logs and not host.disk.cluster_ids
            if is_mount or not is_unused:
                host.disk = disk
            else:
                host.disk.texts |= disk.texts
                host.disk.logs |= disk.logs
                host.disk.has_used_tls = False  # the node has yet to see these files

        self._corrections.append(put_back)

    def _hide_logs(self, host: Host) -> None:
        disk, logs = host.disk, host.disk.logs
        disk.logs = {}
        host.restart()
        self._corrections.append(lambda: disk.logs.update(logs | disk.logs))
        if self._rng.random() < 0.5:
            self._corrections.append(host.restart)

    def _swap(self, one: Host, other: Host) -> None:
        one.disk, other.disk = other.disk, one.disk
        one.restart()
        other.restart()

    def _copy_over(self, source: Host, target: Host) -> None:
        target.restart(disk=source.disk.copy())
        homes = [log.home.url for log in source.disk.logs.values()]
        if any(home and target.placement.is_at(home) for home in homes):
            # This brings a misplaced log home. It was closed, so the two directories are equal,
            # and the one that must never join is the one that stays behind.
            self._swap(source, target)

    def _new_url(self) -> str:
        self._url_count += 1
        return f"tcp://{self._rng.choice('0x')}{self._url_count}:7001"

    def _start_staging(self) -> None:
        world = self._world
        # Only their URLs tell volume snapshots from the originals.
        copies = {self._new_url(): each.disk.copy(is_snapshot=True) for each in world.deployment}
        for url, disk in copies.items() if len(copies) > 1 else ():
            if self._rng.random() < 0.3:
                disk.logs = {}
            copy = Host(Placement(url, tuple(sorted(copies))), disk, is_stray=True)
            copy.is_partitioned = self._rng.random() < 0.5  # then its original cannot expose it
            world.hosts.append(copy)

    def _move(self, hosts: list[Host]) -> None:
        for host in hosts:
            host.restart(host.placement._replace(url=self._new_url()))
        for host in self._world.deployment:
            if host in hosts or self._rng.random() < 0.5:
                self._list_all_peers(host)

    def _start_strays(self, listed_count: int) -> None:
        world = self._world
        listed = [each.placement.url for each in world.deployment][:listed_count]
        for url in [self._new_url() for _ in range(self._rng.choice((1, 2, 3)))] if listed else ():
            is_listed = self._rng.random() < 0.5
            placement = Placement(url, tuple(sorted([*listed, url])), is_listed=is_listed)
            world.hosts.append(stray := Host(placement, Disk(), is_stray=True))
            world.invariants.new_node_ids_max += 1
            self._stray_deadlines[stray] = world.time_s + _STRAY_LIFETIMES_S[is_listed]

    def end_strays(self, *, of_any_age: bool = False) -> None:
        """Stop the stray processes whose time is up."""
        world = self._world
        for host in [each for each in world.hosts if each.is_stray]:
            if of_any_age or world.time_s > self._stray_deadlines.get(host, float("inf")):
                world.hosts.remove(host)

    def correct_mistakes(self) -> None:
        """Undo the mistakes that can be undone, the latest first."""
        self.end_strays(of_any_age=True)
        while self._corrections:
            self._corrections.pop()()

    def _list_all_peers(self, host: Host) -> None:
        peers = tuple(sorted(each.placement.url for each in self._world.deployment))
        if (placement := Placement(host.placement.url, peers)) != host.placement:
            host.restart(placement)

    # --- advice -----------------------------------------------------------------------------------

    def follow_advice(self, host: Host, kept: str) -> None:
        """Do what a host's message says. ``kept`` is the cluster whose data the operator wants."""
        world, text, disk = self._world, host.message, host.disk
        is_foreign = kept not in disk.cluster_ids
        has_copy = any(each.is_copy for each in disk.logs.values())
        if re.search(r"peer lists?|as peers|to the peers|the peers name|listed peer", text):
            for each in world.deployment:
                self._list_all_peers(each)
        if "belongs at" in text and (has_copy or is_foreign):  # "If it is a mistake, correct it"
            self._empty(host)
        elif "file copy" in text and has_copy:  # "Never confirm a backup"
            if is_foreign:
                self._empty(host)
        elif command := re.search(r"`paxos member update (\d+) --url (\S+)", text):
            moved = disk.logs[f"node-{command[1]}"]
            moved.has_new_files = False
            if moved.home.url != command[2]:
                moved.texts[MOVED_TO_FILE] = command[2]
            world.record("advice: member update", host)
        elif (
            re.search(r"empty (the|its data) directory|move the directory aside", text)
            and "its log is gone" not in text
        ):
            if world.invariants.removed is None or world.invariants.removed[1] is not disk:
                self._empty(host)
        elif is_foreign and re.search(r"on empty directories|is the one to keep|log is gone", text):
            self._empty(host)
        elif files := re.search(r"delete (that file|node-\S+\.old(?: and node-\S+\.old)*)", text):
            for name in files[1].replace("that file", "candidate").split(" and "):
                disk.logs.pop(name, None)
                disk.texts.pop(name, None)
            world.record("advice: delete", host)
        elif log := re.search(r"move data/(node-\d+) away", text):
            disk.logs[f"{log[1]}.away"] = disk.logs.pop(log[1])
            host.restart()
            world.record("advice: move a log away", host)
        elif "certificate again" in text:
            host.has_tls_options = True
        elif self._has_exited_at_a_new_url(host, kept):
            self._empty(host)  # it has printed that it was removed, and its data can be deleted

    def _has_exited_at_a_new_url(self, host: Host, name: str) -> bool:
        """Only at a URL that a member has had can a node tell its replacement from a removal."""
        urls = {m.url for each in self._world.clusters[name].history for m in each.members}
        return bool(host.process and host.process.has_exited) and host.placement.url not in urls

    def _empty(self, host: Host) -> None:
        self._world.record("advice: empty the directory", host)
        self._world.invariants.new_node_ids_max += 1
        host.restart(disk=Disk())

    def remove_lost_members(self, name: str) -> None:
        """Remove the members that no host will ever run, as ``paxos status`` advises."""
        world, cluster = self._world, self._world.clusters[name]
        incarnations = [each.process.voter.incarnation for each in world.deployment if each.process]
        lost = [
            each.node
            for each in cluster.latest.members
            if each.url and world.host_at(each.url) is None and each.incarnation not in incarnations
        ]
        if lost and cluster.has_quorum(running := world.running(name)):
            cluster.reconfigure(plans.without_members(cluster.latest, lost), running, self._rng)
