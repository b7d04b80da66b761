"""The hosts, the messages in flight between them, and the safety properties."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from random import Random

from jepsen_like.formation_sim.consensus import Cluster, LogsByVoter, Violation
from jepsen_like.formation_sim.disk import Crash, Disk, Log
from jepsen_like.formation_sim.host import Host, Process
from paxos.core.ids import Voter
from paxos.formation.messages import ClusterView, ProbeResponse, decode_response, encode_response
from paxos.formation.rules import Bind, Formation, Placement, Propose, Wait
from paxos.storage.base import StorageError


@dataclass(slots=True)
class Probe:
    """A probe in flight. Once it has arrived, its answer is in flight."""

    sender: Host
    formation: Formation
    url: str
    epoch: int
    may_bootstrap: bool
    response: bytes | str | None = None


class World:
    """The state of one run.

    Attributes:
        crash_rate: The probability of a crash at each crash point of a durable write.
        new_node_ids_max: How many node IDs the faults and new hosts so far justify.
        removed: The URL and disk of the node that an operator has removed, if any.
        after_write: Called after a host has made a durable step.
    """

    def __init__(self, rng: Random, trace: Callable[[str], None] | None) -> None:
        self.rng = rng
        self._trace = trace
        self.now = 0
        self.hits: Counter[str] = Counter()
        self.hosts: dict[str, Host] = {}
        self.clusters: dict[str, Cluster] = {}
        self.probes: list[Probe] = []
        self.proposals: list[tuple[str, Propose]] = []
        self.crash_rate = 0.0
        self.new_node_ids_max = 0
        self.removed: tuple[str, Disk] | None = None
        self.after_write: Callable[[Host], None] = lambda _: None
        self._cluster_created_at: dict[str, int] = {}  # when each cluster's record was written
        # By the incarnation that has proposed from it.
        self._disk_by_incarnation: dict[int, Disk] = {}
        self._has_rejoined = False  # whether another disk has joined at the removed URL
        self._open_logs: dict[tuple[str, Voter], Log] = {}

    def record(self, event: str, actor: object = "") -> None:
        """Count an event, and add it to the trace."""
        self.hits[event] += 1
        if self._trace is not None:
            self._trace(f"{self.now:5} {actor} {event}")

    def add_hosts(self, count: int) -> None:
        """Grow the deployment. The hosts that are already there keep their peer list."""
        peers = tuple(f"tcp://{name}:7001" for name in "abcdefg"[:count])
        for url in peers[len(self.hosts) :]:
            self.hosts[url] = Host(Placement(url, peers), self.new_disk())

    def new_disk(self) -> Disk:
        """Return an empty disk."""
        return Disk(self.now, self._maybe_crash)

    def _maybe_crash(self, crash_point: str) -> None:
        is_rare_crash_point = crash_point.endswith("renaming a log")
        if self.rng.random() < self.crash_rate * (4 if is_rare_crash_point else 1):
            raise Crash(crash_point)

    # --- processes --------------------------------------------------------------------------------

    def run(self, host: Host) -> None:
        """Start a host's process, or let it decide once and send its probes."""
        try:
            if host.process is None:
                host.process = Process(host.disk, host.placement, self.rng)
                self._check_open_log(host.process)
            elif not host.process.has_exited:
                self._run_formation_step(host, host.process)
        except Crash as crash:
            self.record(f"crash {crash}", host)
            host.process = None
        except StorageError as error:
            self.record("the node refuses to start", f"{host} ({error})")
            host.process = None

    def _run_formation_step(self, host: Host, process: Process) -> None:
        formation, view = process.formation, self._cluster_view(process)
        if view is not None and not process.directory.is_joining:
            me = view.configuration.member(view.node)
            if view.leader and me and me.url:
                return
        step = formation.decide(view)
        if isinstance(step, Propose | Wait):
            if isinstance(step, Propose) and not host.is_partitioned:
                self._disk_by_incarnation[process.voter.incarnation] = host.disk
                self.proposals.append((process.cluster, step))
                formation.forget_leader()
            probed_urls = [each.url for each in self.probes if each.formation is formation]
            for url in formation.urls_to_probe(view):
                if url not in probed_urls:
                    probe = Probe(host, formation, url, formation.epoch, formation.may_bootstrap)
                    self.probes.append(probe)
            return
        self.record(type(step).__name__.lower(), host)
        if isinstance(step, Bind):
            self._cluster_created_at.setdefault(step.record.cluster, self.now)
        process.execute(step)
        self._check_open_log(process)
        self.after_write(host)

    def running(self, cluster: str) -> LogsByVoter:
        """Return the open logs of a cluster's nodes that are not cut off."""
        processes = (host.process for host in self.hosts.values() if not host.is_partitioned)
        return {
            each.voter: each.log
            for each in processes
            if each and each.log and each.cluster == cluster and not each.has_exited
        }

    def _cluster_view(self, process: Process) -> ClusterView | None:
        if process.log is None:
            return None
        running = self.running(process.cluster)
        return self.clusters[process.cluster].view(process.voter, process.log, running)

    # --- the network ------------------------------------------------------------------------------

    def deliver(self, probe: Probe) -> None:
        """Let a probe arrive, or its answer."""
        if probe.response is None:
            probe.response = self._respond_to_probe(probe)
            return
        self.probes = [each for each in self.probes if each is not probe]
        body = probe.response
        if probe.epoch != probe.formation.epoch:
            self.hits["outdated answer"] += 1
        response = body if isinstance(body, str) else decode_response(body)
        probe.formation.record_response(probe.url, probe.epoch, response)

    def _respond_to_probe(self, probe: Probe) -> bytes | str:
        host = self.hosts[probe.url]
        process = host.process
        if process is None or process.has_exited:
            return "connection refused"
        if host is not probe.sender and (host.is_partitioned or probe.sender.is_partitioned):
            return "timed out"
        if process.log is None:
            return encode_response(process.formation.answer(may_bootstrap=probe.may_bootstrap))
        incarnation, record, _ = process.directory.me
        return encode_response(
            ProbeResponse(probe.url, incarnation, (), record, self._cluster_view(process))
        )

    def propose(self, name: str, step: Propose) -> None:
        """Let a request for a membership change reach the leader."""
        cluster = self.clusters[name]
        if not cluster.reconfigure(step.configuration, self.running(name), self.rng):
            return
        self.record(" ".join(step.text.split()[:3]), f"{name} ({step.text})")
        used = cluster.latest.next_node - cluster.history[0].next_node
        if used > self.new_node_ids_max:
            raise Violation("one ID per lost disk", f"{used} IDs for {self.new_node_ids_max} disks")
        if self.removed is not None and not self._has_rejoined:
            url, disk = self.removed
            for member in (each for each in step.configuration.members if each.url == url):
                if self._disk_by_incarnation.get(member.incarnation) is disk:
                    raise Violation("a removal lasts", f"{url} came back with the same disk")
                # An empty disk joins as a new node, which the old disk may then replace.
                self._has_rejoined = True

    def write(self, name: str) -> None:
        """Let a client write to a cluster."""
        if self.clusters[name].write(self.running(name), self.rng):
            self.record("write acknowledged", name)
            self._check_no_split_brain(name)

    # --- safety -----------------------------------------------------------------------------------

    def _check_open_log(self, process: Process) -> None:
        name, log = process.cluster, process.log
        if log is None:
            return
        if name not in self.clusters:
            self.clusters[name] = Cluster(process.directory.file.configurations().latest)
        if self._open_logs.setdefault((name, process.voter), log) is not log:
            # The loss itself is found at an election, but only if the wrong quorum elects.
            raise Violation("no lost write", f"{process.voter} runs without its earlier votes")

    def _check_no_split_brain(self, name: str) -> None:
        for other, old in self.clusters.items():
            if other == name or not old.writes:
                continue
            old_urls = [each.url for each in old.history[0].members]
            for member in self.clusters[name].history[0].members:
                disk = self.hosts[member.url].disk
                was_in_old_cluster = other in disk.cluster_ids or (
                    member.url in old_urls and not disk.mounted_at
                )
                if was_in_old_cluster and disk.mounted_at < self._cluster_created_at[name]:
                    raise Violation(
                        "one cluster",
                        f"{other} and {name} have both served, although {member.url} has its disk",
                    )
            self.hits["a new cluster after every disk was lost"] += 1
