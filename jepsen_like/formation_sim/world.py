"""The hosts, and the messages in flight between them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Any

from jepsen_like.formation_sim.archive import LOCATION, Archiver, Bucket, replay
from jepsen_like.formation_sim.consensus import Cluster, LogsByVoter, State
from jepsen_like.formation_sim.disk import Crash, Disk
from jepsen_like.formation_sim.host import Host, Process
from jepsen_like.formation_sim.invariants import Invariants
from jepsen_like.formation_sim.lineage_invariants import LineageInvariants
from jepsen_like.outcome import Violation
from paxos.archive.catalog import ArchivedCluster
from paxos.archive.errors import HistoryUnavailable
from paxos.archive.points import RestoreRequest, parse_restore_setting
from paxos.cluster import ClusterFile, NodeEntry
from paxos.core.errors import ConfigurationInvalid
from paxos.core.messages import Archived
from paxos.formation import messages
from paxos.formation.member_rules import MemberRules
from paxos.formation.messages import ClusterView
from paxos.formation.placement import Placement
from paxos.formation.records import record_from_file
from paxos.formation.restoration import check_archive, choose_for_node
from paxos.formation.steps import Bind, Propose, Restore, Retire, Step, Wait
from paxos.formation.survey import Survey
from paxos.storage.base import StorageError

START_US = 2 * 10**15
RETENTION_US = 100 * 10**6


@dataclass(slots=True)
class Probe:
    """A probe in flight. Once it has arrived, its answer is in flight."""

    sender: Host
    process: Process
    rules: Survey[Any]
    url: str
    epoch: int
    body: bytes
    response: bytes | str | None = None
    answered_at: int = 0


class World:
    """The state of one run.

    Attributes:
        now: The number of the step.
        time_s: The time on every host's clock.
        hosts: All hosts, including strays.
        crash_rate: The probability of a crash at each crash point of a durable write.
        after_write: Called after a host has made a durable step.
        permits_at_once: Whether ``paxos bootstrap`` runs against each empty node before each of its
            decisions. That is the worst case for the other rules, and what loopback URLs amount to.
    """

    def __init__(self, rng: Random, trace: Callable[[str], None] | None) -> None:
        self.rng = rng
        self._trace = trace
        self.now = 0
        self.time_s = 0.0
        self.hits: Counter[str] = Counter()
        self.hosts: list[Host] = []
        self.clusters: dict[str, Cluster] = {}
        self.probes: list[Probe] = []
        self.proposals: list[tuple[str, Propose]] = []
        self._founded: set[str] = set()
        self.crash_rate = 0.0
        self.after_write: Callable[[Host], None] = lambda _: None
        self.permits_at_once = True
        self.bucket = Bucket(rng, RETENTION_US)
        self.invariants = Invariants(self.hosts, self.clusters)
        self.lineage = LineageInvariants(self.clusters, self.bucket)

    @property
    def deployment(self) -> list[Host]:
        """The hosts that are meant to be members."""
        return [each for each in self.hosts if not (each.is_stray or each.is_staging)]

    def record(self, event: str, actor: object = "") -> None:
        """Count an event, and add it to the trace."""
        self.hits[event] += 1
        if self._trace is not None:
            self._trace(f"{self.now:5} {actor} {event}")

    def tick(self, seconds: float) -> None:
        """Begin the next step."""
        self.now += 1
        self.time_s += seconds

    def clock_us(self) -> int:
        """Return the wall-clock time. It differs between two steps."""
        return START_US + round(self.time_s * 10**6) + self.now

    def add_hosts(self, count: int, *, are_listed: bool = True) -> None:
        """Grow the deployment. The hosts that are already there keep their peer list."""
        old = [each.placement.url for each in self.deployment]
        new = [f"tcp://{name}:7001" for name in "abcdefg"[len(old) : count]]
        for url in new:
            peers = tuple(sorted([*old, *(new if are_listed else [url])]))
            self.hosts.append(Host(Placement(url, peers, is_listed=are_listed), Disk()))

    def host_at(self, url: str) -> Host | None:
        """Return the host that a URL leads to."""
        return next((each for each in self.hosts if each.placement.url == url), None)

    def _maybe_crash(self, crash_point: str) -> None:
        is_rare_crash_point = crash_point.startswith(("before removing", "after removing"))
        if self.rng.random() < self.crash_rate * (2 if is_rare_crash_point else 0.7):
            raise Crash(crash_point)

    # --- processes --------------------------------------------------------------------------------

    def run(self, host: Host) -> None:
        """Start a host's process, or let it decide once and send its probes."""
        try:
            if host.process is None:
                host.process = Process(host, self._maybe_crash, self.rng, self.time_s)
                self._on_start(host, host.process)
            elif not host.process.has_exited:
                self._run_formation_step(host, host.process)
        except Crash as crash:
            self.record(f"crash {crash}", host)
            host.process = None
        except (StorageError, ConfigurationInvalid) as error:
            self.record("the node stops", f"{host} ({error})")
            host.process, host.message = None, str(error)

    def _on_start(self, host: Host, process: Process) -> None:
        if process.log is not None:
            if (name := process.cluster) not in self.clusters:
                initial = process.directory.file.configurations().latest
                start = self.lineage.starts.get(name, State())
                self.clusters[name] = Cluster(initial, start, self.clock_us)
            self.clusters[name].has_archive |= host.has_archive
        self.invariants.on_start(host)

    def _run_formation_step(self, host: Host, process: Process) -> None:
        process.begin_round()
        self._use_archive(host, process)
        rules, view, now = process.rules, self._cluster_view(process), self.time_s
        if self.permits_at_once and not process.cluster:
            self._permit(process)
        step = rules.decide(now, view)
        is_bootstrapped, process.is_bootstrapped = process.is_bootstrapped, False
        if isinstance(step, Restore):
            step = self._restore_node(host, process)
        if isinstance(step, Propose | Wait):
            conflict = rules.conflict(now)[0] if isinstance(rules, MemberRules) else ""
            host.message = conflict or (step.reason if isinstance(step, Wait) else "")
            if isinstance(step, Propose) and not host.is_partitioned:
                self.invariants.on_proposal(host, step, now)
                self.proposals.append((process.cluster, step))
                rules.forget_leader()
            elif view is not None and step == Wait(""):
                process.directory.record_urls(view.configuration.members)
            probed_urls = [each.url for each in self.probes if each.rules is rules]
            for url in rules.urls_to_probe(now, view):
                if url not in probed_urls:
                    body = messages.encode_probe(rules.probe_for(url, view))
                    self.probes.append(Probe(host, process, rules, url, rules.epoch, body))
            return
        self.record(type(step).__name__.lower(), host)
        host.message = ""  # it no longer waits, so the operator must not follow its old advice
        if isinstance(step, Bind):
            if not step.record.origin and step.record.cluster not in self._founded:
                self._founded.add(step.record.cluster)
                if not (is_bootstrapped or host.has_archive):
                    raise Violation("no empty cluster", f"{host} forms one without a bootstrap")
                self.lineage.on_empty_cluster(
                    [h for h in self.hosts if host.placement.lists(str(h))]
                )
            self.invariants.on_bind(host, step.record, self.now, now)
        elif isinstance(step, Retire):
            self.lineage.on_retire(host, step.reason)
        process.execute(step, now)
        self._on_start(host, process)
        self.after_write(host)

    def _permit(self, process: Process) -> None:
        boot = process.rules.answer(messages.Probe(), self.time_s, None).boot
        process.rules.answer(messages.Probe(permit=boot), self.time_s, None)
        process.is_bootstrapped = True

    def running(self, cluster: str) -> LogsByVoter:
        """Return the open logs of the largest group of a cluster's nodes that are connected."""
        history = self.clusters[cluster].history
        nodes = {
            host.placement.url: (each, each.log)
            for host in self.hosts
            if (each := host.process) and each.log and each.cluster == cluster
            if not (each.has_exited or host.is_partitioned)
        }
        voter_at = {url: process.voter for url, (process, _) in nodes.items()}
        groups = {url: {voter_at[url]: log} for url, (_, log) in nodes.items()}
        for url, (process, log) in nodes.items():
            for voter, peer_url in process.dialed_urls(history[log.length]).items():
                if voter_at.get(peer_url) == voter and voter not in groups[url]:
                    merged = groups[peer_url] | groups[url]
                    groups |= {each: merged for each in groups if voter_at[each] in merged}
        voters = self.clusters[cluster].latest.quorums.voters
        largest = max(groups.values(), key=lambda each: len(voters & each.keys()), default={})
        self.invariants.on_running(largest, self.now)
        return largest

    def _cluster_view(self, process: Process) -> ClusterView | None:
        if process.log is None:
            return None
        running = self.running(process.cluster)
        return self.clusters[process.cluster].view(process.voter, process.log, running)

    # --- the archive ------------------------------------------------------------------------------

    def _use_archive(self, host: Host, process: Process) -> None:
        if not process.cluster and host.has_archive and not host.restore:
            check = process.check
            check.objection, check.is_used = check_archive(LOCATION, self.bucket.store.directories)
        if process.log is None or not (cluster := self.clusters[process.cluster]).has_archive:
            return
        if process.archiver is None:
            file, log = process.directory.file, process.log
            process.archiver = Archiver(
                self.bucket,
                cluster,
                file,
                log,
                restore=host.restore,
                rng=self.rng,
                announce=self._announce,
            )
        if process.archiver.tick(self.time_s, is_leader=cluster.leader == process.voter):
            self.record("archived files deleted", host)

    def _announce(self, sender: Archiver, message: Archived) -> None:
        """Deliver an announcement. A writer ignores those of other clusters."""
        archivers = [h.process.archiver for h in self.hosts if h.process and not h.is_partitioned]
        for each in archivers if sender in archivers else ():
            if each is not None and each is not sender:
                each.writer.receive(message)

    def _restore_node(self, host: Host, process: Process) -> Step:
        request, placement = parse_restore_setting(host.restore), host.placement
        entry = process.directory.prepare_restore()
        try:
            catalog = self.bucket.catalog()
            chosen = choose_for_node(catalog, placement, request)
            file = self.restore(host, chosen, catalog, request, entry=entry, urls=placement.peers)
        except HistoryUnavailable as error:
            self.record("a point is not repeated" if "before," in str(error) else "a restore waits")
            return Wait(str(error))
        process.create_log(file)
        return Bind(record_from_file(file))

    def restore(
        self,
        host: Host,
        chosen: ArchivedCluster,
        catalog: list[ArchivedCluster],
        request: RestoreRequest,
        *,
        entry: NodeEntry,
        urls: Sequence[str],
    ) -> ClusterFile:
        """Restore a state, check it, and return the file of the cluster that starts from it."""
        self.tick(0.001)
        file, state = replay(
            chosen, catalog, request, entry=entry, urls=urls, now_us=self.clock_us(), rng=self.rng
        )
        self.record("restore", f"{host} ({file.cluster}: {file.lineage.describe_origin()})")
        self.lineage.on_restore(host, file, state, request)
        return file

    # --- the network ------------------------------------------------------------------------------

    def deliver(self, probe: Probe) -> None:
        """Let a probe arrive, or its answer."""
        if probe.response is None:
            probe.response, probe.answered_at = self._respond_to_probe(probe), self.now
            return
        self.probes = [each for each in self.probes if each is not probe]
        body = probe.response
        if probe.epoch != probe.rules.epoch:
            self.hits["outdated answer"] += 1
        response = body if isinstance(body, str) else messages.decode_response(body)
        probe.rules.record_response(probe.url, probe.epoch, response)
        if (
            not isinstance(response, str)
            and response.record
            and response.view
            and probe.process.log
        ):
            self.lineage.meetings.add((probe.process.cluster, response.record.cluster))
        probe.process.answered_at[probe.url] = probe.answered_at

    def _respond_to_probe(self, probe: Probe) -> bytes | str:
        host = self.host_at(probe.url)
        if host is None or (process := host.process) is None or process.has_exited:
            return "connection refused"
        if host is not probe.sender and (host.is_partitioned or probe.sender.is_partitioned):
            return "timed out"
        request = messages.decode_probe(probe.body)
        if request.cluster not in ("", process.cluster):
            process.called_at = self.time_s
        view = self._cluster_view(process)
        return messages.encode_response(process.rules.answer(request, self.time_s, view))

    def probe_as_administrator(
        self, url: str, probe: messages.Probe
    ) -> messages.ProbeResponse | str:
        """Return the answer to a probe of ``paxos bootstrap``, or why there is none."""
        host = self.host_at(url)
        if host is None or (process := host.process) is None or process.has_exited:
            return "connection refused"
        request = messages.decode_probe(messages.encode_probe(probe))
        response = process.rules.answer(request, self.time_s, self._cluster_view(process))
        return messages.decode_response(messages.encode_response(response))

    def propose(self, name: str, step: Propose) -> None:
        """Let a request for a membership change reach the leader."""
        if self.clusters[name].reconfigure(step.configuration, self.running(name), self.rng):
            self.record(" ".join(step.text.split()[:3]), f"{name} ({step.text})")
            self.invariants.on_change(name)

    def write(self, name: str) -> None:
        """Let a client write to a cluster."""
        if self.clusters[name].write(self.running(name), self.rng):
            self.record("write acknowledged", name)
            if self.invariants.on_write(name):
                self.hits["a new cluster after every disk was lost"] += 1
