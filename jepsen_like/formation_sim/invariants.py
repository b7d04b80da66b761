"""The safety properties. ``disk`` and ``host`` check two more: no deleted log, and no plaintext."""

from __future__ import annotations

from collections.abc import Iterable

from jepsen_like.formation_sim.consensus import Cluster
from jepsen_like.formation_sim.disk import Disk, Log
from jepsen_like.formation_sim.host import Host
from jepsen_like.outcome import Violation
from paxos.core.ids import Voter
from paxos.formation.messages import BootstrapRecord
from paxos.formation.retirement import RETIRED_FILE
from paxos.formation.steps import Propose

BRIEF_S = 8.0
"""A process that has run for less than this has appeared briefly. So has a call as recent."""


class Invariants:
    """Checks the events of one run.

    Attributes:
        new_node_ids_max: How many node IDs the faults and new hosts so far justify.
        removed: The URL and disk of the node that an operator has removed, if any.
    """

    def __init__(self, hosts: list[Host], clusters: dict[str, Cluster]) -> None:
        self._hosts = hosts
        self._clusters = clusters
        self.new_node_ids_max = 0
        self.removed: tuple[str, Disk] | None = None
        self._has_rejoined = False  # whether another disk has joined at the removed URL
        self._founding_disks: dict[str, list[Disk]] = {}  # by cluster, when its record was written
        self._proposers: dict[int, Disk] = {}  # by the incarnation that has proposed from it
        self._open_logs: dict[tuple[str, Voter], Log] = {}
        self._connected_at: dict[Voter, int] = {}

    def on_start(self, host: Host) -> None:
        """Check the log that a process has opened, if any."""
        process = host.process
        if process is None or process.log is None:
            return
        name = process.cluster
        if RETIRED_FILE in process.log.texts:
            raise Violation("one writer", f"{host} opens a retired log")
        if process.log.is_copy:
            raise Violation("no copy joins", f"{host} runs on a copy as {process.voter}")
        if self._open_logs.setdefault((name, process.voter), process.log) is not process.log:
            # The loss itself is found at an election, but only if the wrong quorum elects.
            raise Violation("no lost write", f"{process.voter} runs without its earlier votes")

    def on_running(self, voters: Iterable[Voter], step: int) -> None:
        """Record which nodes are connected."""
        self._connected_at |= dict.fromkeys(voters, step)

    def on_offline_restore(self, cluster: str, disk: Disk) -> None:
        """Record a cluster that a command has founded."""
        self._founding_disks[cluster] = [disk]

    def on_bind(self, host: Host, record: BootstrapRecord, step: int, time_s: float) -> None:
        """Check that a node may choose this cluster."""
        assert host.process is not None
        placement = host.placement
        if record.cluster not in self._founding_disks:
            founders = [each for each in self._hosts if each.placement.url in placement.peers]
            self._founding_disks[record.cluster] = [each.disk for each in founders]
            if time_s - host.process.called_at < BRIEF_S:
                raise Violation("one cluster", f"{host} forms a cluster while its old one calls")
        cluster = self._clusters.get(record.cluster)
        for members in [
            record.founders,
            *(c.members for c in (cluster.history if cluster else ())),
        ]:
            named = [each.url in placement.peers for each in members if each.part and each.url]
            if sum(named) > len(named) / 2 or any(each.url == placement.url for each in members):
                return
        raise Violation("only a named cluster", f"{host} joins although it lists {placement.peers}")

    def on_proposal(self, host: Host, step: Propose, time_s: float) -> None:
        """Check a change that a node asks for, against what it could have known."""
        process = host.process
        assert process is not None
        self._proposers[process.voter.incarnation] = host.disk
        history = self._clusters[process.cluster].history
        before = next(each for each in history if each.version == step.configuration.version - 1)
        old, new = before.voters, step.configuration.voters
        if len(new) == len(old):
            return
        if (len(new) - 1) // 2 <= (len(old) - 1) // 2:
            raise Violation("fault tolerance", f"{len(old)} voters become {len(new)}")
        # A restored cluster holds commands until its listed peers vote, so they have no probation.
        record = process.directory.me.record
        is_awaited = len(old) == 1 and record is not None and record.origin and not host.is_stray
        if time_s - process.started_at < BRIEF_S and not is_awaited:
            raise Violation("fault tolerance", f"{host} has only just appeared")
        for voter in old:
            if self._connected_at.get(voter, 0) < process.answered_at[step.url]:
                raise Violation("fault tolerance", f"the cluster grows while {voter} is down")

    def on_change(self, name: str) -> None:
        """Check a change that was decided."""
        cluster = self._clusters[name]
        used = cluster.latest.next_node - cluster.history[0].next_node
        if used > self.new_node_ids_max:
            raise Violation("one ID per lost disk", f"{used} IDs for {self.new_node_ids_max} disks")
        strays = [each.placement.url for each in self._hosts if each.is_stray]
        for member in cluster.latest.members:
            disk = self._proposers.get(member.incarnation)
            if member.part and member.url in strays:
                raise Violation("fault tolerance", f"the stray {member.url} votes")
            if disk is not None and disk.is_copy and member.url in strays:
                raise Violation("no copy joins", f"the copy at {member.url} is a member")
            if self.removed and self.removed[0] == member.url and not self._has_rejoined:
                if disk is self.removed[1]:
                    raise Violation("a removal lasts", f"{member.url} came back with the same disk")
                # An empty disk joins as a new node, which the old disk may then replace.
                self._has_rejoined = True

    def on_write(self, name: str) -> bool:
        """Check for a split brain, and return whether another cluster has served before."""
        others = {other for other, each in self._clusters.items() if other != name and each.writes}
        order = list(self._founding_disks)
        for other in (each for each in sorted(others) if order.index(each) < order.index(name)):
            for disk in self._founding_disks[name]:
                if other in disk.cluster_ids or disk in self._founding_disks[other]:
                    raise Violation("one cluster", f"{other} and {name} have served on one disk")
        return bool(others)
