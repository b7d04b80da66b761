"""The hosts, and the messages in flight between them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from random import Random

from jepsen_like.formation_sim.consensus import Cluster, LogsByVoter
from jepsen_like.formation_sim.disk import Crash, Disk
from jepsen_like.formation_sim.host import Host, Process
from jepsen_like.formation_sim.invariants import Invariants
from paxos.core.errors import ConfigurationInvalid
from paxos.formation import messages
from paxos.formation.member_rules import MemberRules
from paxos.formation.messages import ClusterView
from paxos.formation.placement import Placement
from paxos.formation.steps import Bind, Propose, Wait
from paxos.formation.survey import Survey
from paxos.storage.base import StorageError


@dataclass(slots=True)
class Probe:
    """A probe in flight. Once it has arrived, its answer is in flight."""

    sender: Host
    process: Process
    rules: Survey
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
        self.crash_rate = 0.0
        self.after_write: Callable[[Host], None] = lambda _: None
        self.invariants = Invariants(self.hosts, self.clusters)

    @property
    def deployment(self) -> list[Host]:
        """The hosts that are meant to be members."""
        return [each for each in self.hosts if not each.is_stray]

    def record(self, event: str, actor: object = "") -> None:
        """Count an event, and add it to the trace."""
        self.hits[event] += 1
        if self._trace is not None:
            self._trace(f"{self.now:5} {actor} {event}")

    def tick(self, seconds: float) -> None:
        """Begin the next step."""
        self.now += 1
        self.time_s += seconds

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
                self.invariants.on_start(host)
            elif not host.process.has_exited:
                self._run_formation_step(host, host.process)
        except Crash as crash:
            self.record(f"crash {crash}", host)
            host.process = None
        except (StorageError, ConfigurationInvalid) as error:
            self.record("the node stops", f"{host} ({error})")
            host.process, host.message = None, str(error)

    def _run_formation_step(self, host: Host, process: Process) -> None:
        process.begin_round()
        rules, view, now = process.rules, self._cluster_view(process), self.time_s
        step = rules.decide(now, view)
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
        if isinstance(step, Bind):
            self.invariants.on_bind(host, step.record, self.now, now)
        process.execute(step, now)
        self.invariants.on_start(host)
        self.after_write(host)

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
