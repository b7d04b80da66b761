"""An operator who runs ``paxos bootstrap``, also when that must do nothing, and loses all disks."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from jepsen_like.formation_sim.disk import Disk
from jepsen_like.formation_sim.host import Host
from jepsen_like.formation_sim.world import World
from jepsen_like.outcome import Violation
from paxos.formation.bootstrap_rules import BootstrapRules, Formed
from paxos.formation.messages import Probe, ProbeResponse

FIRST_START_EVENTS = (
    *("bootstrap: formed", "bootstrap: already formed", "bootstrap: interrupted"),
    *("bootstrap: a late probe", "bootstrap: outlives the disks", "empty nodes wait"),
)

_ROUNDS_MAX = 30
"""A bootstrap of nodes that all run and are connected ends within this many rounds."""


@dataclass(slots=True)
class _Command:
    """A running command, and the answers to its current round."""

    urls: tuple[str, ...]
    rules: BootstrapRules = field(default_factory=BootstrapRules)
    answers: dict[str, ProbeResponse | str] = field(default_factory=dict)
    has_seen_data: bool = False


class FirstStartOperator:
    """The person who bootstraps. ``run`` lets the deployment run for some fair rounds."""

    def __init__(self, world: World, run: Callable[[int], None]) -> None:
        self._world, self._rng, self._run = world, world.rng, run
        self._urls = world.hosts[0].placement.peers
        self._command: _Command | None = None
        self._late_probes: list[tuple[str, Probe]] = []
        world.permits_at_once = False

    def act(self) -> None:
        """Start or interrupt the command at random, or let it probe one URL."""
        rng, command = self._rng, self._command
        if command is None:
            if rng.random() < 0.1:  # a short list hides from the command what the nodes must see
                self._command = _Command(rng.choice((self._urls, self._urls[:1])))
        elif rng.random() < 0.04:
            self._interrupt(command)
        else:
            self._probe(command, rng.choice([u for u in command.urls if u not in command.answers]))

    def _interrupt(self, command: _Command) -> None:
        self._late_probes += [(url, command.rules.probe) for url in command.urls]
        self._command = None
        self._world.record("bootstrap: interrupted")

    def _probe(self, command: _Command, url: str) -> None:
        world, host = self._world, self._world.host_at(url)
        answer = command.answers[url] = world.probe_as_administrator(url, command.rules.probe)
        if host and host.process and not (isinstance(answer, str) or command.has_seen_data):
            host.process.is_bootstrapped = True
        if len(command.answers) < len(command.urls):
            return
        answers, command.answers = command.answers, {}
        command.has_seen_data |= any(not isinstance(a, str) and a.record for a in answers.values())
        if isinstance(outcome := command.rules.decide(answers), Formed):
            if outcome.cluster not in world.clusters:
                raise Violation("no early success", f"cluster {outcome.cluster} has never run")
            world.record("bootstrap: formed" if outcome.is_new else "bootstrap: already formed")
            self._command = None

    def _run_beside_command(self, rounds: int) -> None:
        for _ in range(rounds):
            if (command := self._command) is not None:
                for url in [each for each in command.urls if each not in command.answers]:
                    self._probe(command, url)
            self._run(1)

    def bootstrap(self) -> None:
        """Run the command with the whole peer list, which must succeed on empty nodes."""
        self._command = _Command(self._urls)
        self._run_beside_command(_ROUNDS_MAX)
        if self._command is not None:
            raise Violation("healing", f"no bootstrap: {self._messages()}")

    def lose_all_disks(self) -> None:
        """Empty every host, and check that all wait for a new command."""
        world, rng = self._world, self._rng
        if self._command and not self._command.has_seen_data:
            self._interrupt(self._command)  # it cannot tell the loss from a first start
        elif self._command:
            world.record("bootstrap: outlives the disks")
        for host in rng.sample(world.hosts, len(world.hosts)):
            host.is_partitioned = False
            host.restart(disk=Disk())
        world.proposals.clear()
        self._run_beside_command(8)
        while self._late_probes:
            world.probe_as_administrator(*self._late_probes.pop())
            world.record("bootstrap: a late probe")
        self._run_beside_command(8)
        if not all(map(_waits_for_bootstrap, world.hosts)):
            raise Violation("no empty cluster", f"after the loss of all disks: {self._messages()}")
        world.record("empty nodes wait")
        self._command = None

    def _messages(self) -> dict[str, str]:
        return {str(host): host.message for host in self._world.hosts}


def _waits_for_bootstrap(host: Host) -> bool:
    return not host.disk.cluster_ids and "`paxos bootstrap`" in host.message
