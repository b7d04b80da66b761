"""One seed: a random schedule with faults, and then a fair one in which the cluster must heal."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from random import Random
from typing import Final

from jepsen_like.formation_sim.consensus import Cluster
from jepsen_like.formation_sim.disk import Disk
from jepsen_like.formation_sim.first_starts import FIRST_START_EVENTS, FirstStartOperator
from jepsen_like.formation_sim.host import Host
from jepsen_like.formation_sim.operator import MISTAKES, Operator
from jepsen_like.formation_sim.restores import DISASTERS, RestoreOperator
from jepsen_like.formation_sim.world import World
from jepsen_like.outcome import Outcome, Violation
from paxos.core.ids import Voter
from paxos.operations import membership_plans as plans

CLUSTER_SIZES = (1, 2, 3, 3, 3, 5)
STEPS_PER_HOST = 120
HEALING_ROUNDS_MAX = 100
CRASH_ROUND_COUNT = 15
STEP_S = 0.05
ROUND_S = 2.0
ADVICE_INTERVAL_ROUNDS = 6
"""The operator reads the messages this rarely, so that the nodes first get their own chance."""

RESTORE_SEED_PERIOD = 4
"""One of this many seeds has an archive, and disasters instead of the other faults."""

FIRST_START_SEED_PERIOD = 16
"""In one of this many seeds, a cluster forms only when the operator runs ``paxos bootstrap``."""

GROWTH_ROUNDS = 40
"""Long enough for two new nodes to join, end their probation and find each other."""

MEETING_ROUNDS = 6
"""Clusters that meet at all do so within this many calm rounds. As many more must stop one."""

_DURABLE_WRITE_NAMES = (
    *("writing candidate", "creating a log", "writing cluster.toml", "renaming candidate"),
    *("removing joining", "removing a log", "renaming a log", "writing home"),
)

REQUIRED_EVENTS: Final = (
    *(f"{size} nodes" for size in CLUSTER_SIZES),
    *(f"crash {when} {what}" for what in _DURABLE_WRITE_NAMES for when in ("before", "after")),
    *("crash while creating a log", "outdated answer", "write acknowledged", "healed"),
    *("wipe", "unmount", "remount", "corruption", "lost log", "growth", "removal"),
    *("take over the", "promote to voter:", "restore its URL", "replaced", "removed"),
    *(*MISTAKES, "open", "copied", "record its new", "unlisted growth"),
    *("advice: member update", "advice: empty the directory", "advice: delete"),
    *("a new cluster after every disk was lost", "growth while a voter is cut off"),
    *FIRST_START_EVENTS,
    *(*DISASTERS, "restore", "retire", "refuse", "archived files deleted", "restored for good"),
    *(
        "a restore waits",
        "a restore is refused",
        "a point is not repeated",
        "advice: name a cluster",
    ),
)
"""The events that a range of seeds must reach."""


def simulate(seed: int, trace: Callable[[str], None] | None = None) -> Outcome:
    """Run one seed. The same seed gives the same run."""
    run = _SimulationRun(World(Random(seed), trace))
    try:
        if seed % RESTORE_SEED_PERIOD == 2:
            run.survive_disasters()
        elif seed % FIRST_START_SEED_PERIOD == 5:
            run.survive_lost_volumes()
        else:
            run.inject_faults()
            run.heal()
    except Violation as violation:
        return Outcome(seed, violation.name, str(violation), run.world.hits)
    return Outcome(seed, "", "", run.world.hits)


def summary(hits: Counter[str]) -> str:
    """Describe what a range of seeds did."""
    crashes = sum(hits[event] for event in REQUIRED_EVENTS if event.startswith("crash"))
    return (
        f"{hits['write acknowledged']} writes, {crashes} crashes at durable writes,"
        f" {hits['wipe'] + hits['unmount']} wipes, {hits['take over the']} replacements,"
        f" {sum(hits[each] for each in MISTAKES)} operator mistakes, {hits['restore']} restores,"
        f" {hits['retire']} retired nodes"
    )


class _SimulationRun:
    def __init__(self, world: World) -> None:
        self.world, rng = world, world.rng
        self._rng = rng
        self._size = rng.choice(CLUSTER_SIZES)
        self._fault_count = 0
        self._faults_max = rng.choice((0, 1, 1, 2, 3, 5, 8))
        # Disk faults do the most harm just after a durable step, which random timing rarely hits.
        self._fault_after_write_rate = rng.choice((0.0, 0.1, 0.5, 0.5))
        self._may_reconfigure = rng.random() < 0.4
        # Unrestricted faults usually destroy the quorum before anything is replaced.
        fault_pattern = rng.choice(
            ("any", "any", "first record", "straggler", *["one at a time"] * 4, *["mistakes"] * 6)
        )
        self._operator = Operator(world)
        self._makes_mistakes = fault_pattern == "mistakes"
        self._has_single_victim = fault_pattern == "one at a time"  # after the cluster has formed
        self._victim: Host | None = None
        self._has_straggler = fault_pattern == "straggler"
        self._has_fair_rounds = self._has_single_victim or self._has_straggler  # of fair rounds
        if fault_pattern == "straggler":
            self._faults_max, self._fault_after_write_rate = 8, 0.0
        elif fault_pattern == "first record":
            self._faults_max, self._fault_after_write_rate = 1, 0.7
        elif self._makes_mistakes:
            self._faults_max, self._fault_after_write_rate = rng.choice((0, 0, 1)), 0.0
        world.crash_rate = rng.choice((0.0, 0.05, 0.2))
        world.after_write = self._after_write
        world.add_hosts(self._size)
        world.record(f"{self._size} nodes")

    # --- faults -----------------------------------------------------------------------------------

    def inject_faults(self) -> None:
        rng = self._rng
        for _ in range(CRASH_ROUND_COUNT * (self._has_single_victim or self._makes_mistakes)):
            self._run_fair_round()
        may_grow = self._has_single_victim and self._may_reconfigure and self._size == 3
        if may_grow and rng.random() < 0.4:
            self._grow_while_a_voter_is_cut_off()
        if not self._makes_mistakes:
            self._run_random_steps(STEPS_PER_HOST * self._size)
            return
        for _ in range(rng.choice((1, 2, 3))):
            self._operator.make_mistake(rng.choice(MISTAKES))
            for _ in range(rng.choice((1, 2, 4))):
                self._run_random_steps(rng.randrange(STEPS_PER_HOST // 2))
                for _ in range(rng.choice((0, 1, 2, 5))):
                    self._run_fair_round()
            self._operator.correct_mistakes()
            if rng.random() < 0.6:
                self._run_until_healthy()

    def _grow_while_a_voter_is_cut_off(self) -> None:
        """Random faults rarely last for the whole probation of two new nodes."""
        world = self.world
        if not any(map(self._is_healthy, world.clusters)):
            return
        voter = self._rng.choice(world.hosts)
        voter.is_partitioned = True
        self._grow(are_listed=True)
        self._run_fair_rounds(GROWTH_ROUNDS)
        voter.is_partitioned = False
        world.record("growth while a voter is cut off")

    def _grow(self, *, are_listed: bool) -> None:
        world = self.world
        world.add_hosts(self._size + 2, are_listed=are_listed)
        world.invariants.new_node_ids_max += 2
        world.record("growth" if are_listed else "unlisted growth")
        self._may_reconfigure = False

    def _run_random_steps(self, count: int) -> None:
        world, rng = self.world, self._rng
        for _ in range(count):
            world.tick(STEP_S)
            self._operator.end_strays()
            hosts, sample = world.hosts, rng.random()
            if sample < 0.6 and world.probes:
                probe = rng.choice(world.probes)
                if rng.random() < probe.sender.speed:
                    world.deliver(probe)
            elif sample < 0.85:
                world.run(rng.choice(hosts))
            elif sample < 0.92 and world.proposals:
                world.propose(*world.proposals.pop(rng.randrange(len(world.proposals))))
            elif sample < 0.97 and world.clusters:
                self._write(rng.choice(list(world.clusters)))
            elif sample >= 0.97:
                self._inject_fault(rng.choice(hosts))
                for _ in range(rng.randrange(5) * self._has_fair_rounds):
                    self._run_fair_round()

    def _write(self, name: str) -> None:
        """Let a client write. Sometimes, only a host that is cut off keeps its disk afterwards."""
        world, hosts = self.world, self.world.hosts
        world.write(name)
        is_partitioned = any(each.is_partitioned for each in hosts) and world.clusters[name].writes
        if is_partitioned and not self._has_single_victim and self._rng.random() < 0.2:
            for each in hosts:
                if not each.is_partitioned:
                    self._inject_disk_fault(each, "wipe")
                each.is_partitioned = False

    def _after_write(self, host: Host) -> None:
        unbound_hosts = [each for each in self.world.hosts if not each.disk.cluster_ids]
        if self._has_straggler and unbound_hosts:
            # It has told the first peer that it is empty, and has yet to store the record.
            self._rng.choice(unbound_hosts).is_partitioned, self._has_straggler = True, False
        if self._rng.random() < self._fault_after_write_rate:
            # Answers that have left the host outlive its disk.
            for probe in self.world.probes:
                if probe.url == host.placement.url and probe.response is None:
                    self.world.deliver(probe)
                    probe.sender.speed = self._rng.choice((0.02, 0.02, 0.02, 1.0))
            self._inject_disk_fault(host)

    def _inject_fault(self, host: Host) -> None:
        world, rng = self.world, self._rng
        kind = rng.choice(("crash", "network", "speed", "disk", "disk", "operator"))
        if kind == "crash":
            host.process = None
        elif kind == "network":
            for each in world.hosts:
                each.is_partitioned = each is host and rng.random() < 0.4
        elif kind == "speed":
            for each in world.hosts:
                each.speed = rng.choice((0.02, 1.0, 1.0))
        elif host.is_stray:
            return
        elif kind == "disk":
            self._inject_disk_fault(rng.choice((host, self._victim or host)))
        elif kind == "operator" and self._may_reconfigure and len(world.clusters) == 1:
            self._change_membership(host, *next(iter(world.clusters.items())))

    def _inject_disk_fault(self, host: Host, kind: str = "") -> None:
        world = self.world
        if self._fault_count >= self._faults_max and not host.unmounted_disk:
            return
        if self._has_single_victim and host is not self._victim:
            if not any(map(self._is_healthy, world.clusters)):
                return
            self._victim = host
        log = host.process.log if host.process else None
        kinds = [
            "wipe",
            "wipe",
            *(("unmount", "unmount", "corruption", "corruption", "lost log") if log else ()),
        ]
        kind = kind or ("remount" if host.unmounted_disk else self._rng.choice(kinds))
        if kind == "corruption" and log:
            log.is_corrupt = True
        elif kind == "lost log":
            host.disk.logs = {n: each for n, each in host.disk.logs.items() if each is not log}
        elif kind == "remount" and host.unmounted_disk:
            host.disk, host.unmounted_disk = host.unmounted_disk, None
        else:
            host.unmounted_disk = host.disk if kind == "unmount" else None
            host.disk = Disk()
        host.process = None
        self._fault_count += 1
        world.invariants.new_node_ids_max += 1
        world.record(kind, host)

    def _change_membership(self, host: Host, name: str, cluster: Cluster) -> None:
        """Grow or shrink a healthy cluster, once."""
        world = self.world
        if not self._is_healthy(name) or world.hosts != world.deployment:
            return
        if self._size in (1, 3) and self._rng.random() < 0.5:
            self._grow(are_listed=self._rng.random() < 0.7)
        elif self._size > 1 and host.process and not self._makes_mistakes:
            target = plans.without_members(cluster.latest, [host.process.voter.node])
            if not cluster.reconfigure(target, world.running(name), self._rng):
                return
            world.invariants.removed = (host.placement.url, host.disk)
            world.record("removal", host)
        self._may_reconfigure = False

    # --- first starts -----------------------------------------------------------------------------

    def survive_lost_volumes(self) -> None:
        world, rng = self.world, self._rng
        crash_rate, self._may_reconfigure, self._has_fair_rounds = world.crash_rate, False, False
        world.invariants.new_node_ids_max = 1000
        operator = FirstStartOperator(world, self._run_fair_rounds)
        for _ in range(3):
            world.crash_rate, world.after_write = crash_rate, self._after_write
            for _ in range(rng.randrange(STEPS_PER_HOST * self._size // 2)):
                operator.act()
                self._run_random_steps(rng.choice((0, 1, 1, 8)))
            world.crash_rate, world.after_write = 0.0, lambda _: None
            operator.lose_all_disks()
            if rng.random() < 0.5:
                operator.bootstrap()

    # --- restores ---------------------------------------------------------------------------------

    def survive_disasters(self) -> None:
        world, rng = self.world, self._rng
        crash_rate, world.crash_rate = world.crash_rate / 2, 0.0
        world.after_write, self._faults_max, self._may_reconfigure = lambda _: None, 0, False
        world.invariants.new_node_ids_max = 1000
        world.bucket.loss_rate = rng.choice((0.0, 0.0, 0.1))
        for host in world.hosts:
            host.has_archive = True
        operator = RestoreOperator(world, self._run_fair_rounds)
        self._run_fair_rounds(10)
        for _ in range(rng.choice((1, 2, 3, 4))):
            world.crash_rate = crash_rate
            operator.cause(rng.choice(DISASTERS))
            self._run_random_steps(rng.randrange(STEPS_PER_HOST // 2))
            self._run_fair_rounds(rng.choice((0, 3)))
            world.crash_rate = 0.0
            for host in world.hosts:
                host.is_partitioned = False
            world.bucket.is_down &= rng.random() < 0.3
            if rng.random() < 0.7:
                self._check_meetings()
        world.bucket.is_down = False
        if not operator.restore_for_good():
            return
        for rounds in range(1, HEALING_ROUNDS_MAX):
            self._run_fair_round()
            if any(map(self._is_healthy, world.clusters)):
                world.record("restored for good")
                return
            if rounds % ADVICE_INTERVAL_ROUNDS == 0:
                operator.follow_advice()
        raise Violation("healing", f"no restore: { ({str(h): h.message for h in world.hosts}) }")

    def _check_meetings(self) -> None:
        world = self.world
        world.lineage.meetings.clear()
        self._run_fair_rounds(MEETING_ROUNDS)
        meetings = set(world.lineage.meetings)
        self._run_fair_rounds(MEETING_ROUNDS - 1)
        before = {name: each.writes for name, each in world.clusters.items()}
        self._run_fair_round()
        world.lineage.meetings = meetings
        world.lineage.check_writers([n for n in before if world.clusters[n].writes > before[n]])

    def _run_fair_rounds(self, count: int) -> None:
        for _ in range(count):
            self._run_fair_round()

    # --- healing ----------------------------------------------------------------------------------

    def heal(self) -> None:
        world = self.world
        world.after_write = lambda _: None
        if self._run_until_healthy():
            world.record("healed")

    def _run_until_healthy(self) -> bool:
        """Return whether the cluster has healed. If it has not, its data must be lost."""
        world, crash_rate = self.world, self.world.crash_rate
        for host in world.hosts:
            host.is_partitioned = False
        # One lost disk needs no operator.
        is_tolerable = self._fault_count <= (self._size >= 3) and world.invariants.removed is None
        is_tolerable &= not self._makes_mistakes and all(h.placement.is_listed for h in world.hosts)
        for rounds in range(1, HEALING_ROUNDS_MAX):
            world.crash_rate = crash_rate * (rounds < CRASH_ROUND_COUNT)
            self._run_fair_round()
            # Earlier, the requests of a node that has since been wiped may still be in flight.
            if rounds > 3 and any(map(self._is_healthy, world.clusters)):
                return True
            if rounds % ADVICE_INTERVAL_ROUNDS == 0 and not is_tolerable:
                kept = next(filter(self._has_quorum_on_disk, world.clusters), "")
                if kept:
                    for host in world.hosts:
                        self._operator.follow_advice(host, kept)
                    self._operator.remove_lost_members(kept)
                elif rounds > CRASH_ROUND_COUNT:
                    return False
        messages = {str(host): host.message for host in world.hosts}
        raise Violation("healing", f"after {self._fault_count} disk faults: {messages}")

    def _run_fair_round(self) -> None:
        world = self.world
        world.tick(ROUND_S)
        self._operator.end_strays()
        for host in world.hosts:
            world.run(host)
        for probe in world.probes * 2:
            if any(each is probe for each in world.probes):
                world.deliver(probe)
        while world.proposals:
            world.propose(*world.proposals.pop(0))
        for name in world.clusters:
            world.write(name)

    def _has_quorum_on_disk(self, name: str) -> bool:
        """Whether progress is promised, because the logs of a quorum are intact."""
        identities = [
            log.identity
            for host in self.world.hosts
            for log_name, log in host.disk.logs.items()
            if not (log.is_corrupt or log.is_copy or "." in log_name)
        ]
        voters = [Voter(each.node, each.incarnation) for each in identities if each]
        return self.world.clusters[name].has_quorum(voters)

    def _is_healthy(self, name: str) -> bool:
        """Whether the members are exactly the hosts, apart from a removed one, and all vote.

        One of an even number may stay a learner.
        """
        world, latest = self.world, self.world.clusters[name].latest
        members = {(m.voter, m.url): m.part for m in latest.members}
        if len(members) - len(latest.voters) > len(latest.voters) % 2:
            return False
        running, removed = world.running(name), world.invariants.removed
        for host in world.deployment:
            process, url = host.process, host.placement.url
            if process and process.voter in running and (process.voter, url) in members:
                if members.pop((process.voter, url)) and process.directory.is_joining:
                    return False
            elif removed is None or removed[0] != url:
                return False
        return not members
