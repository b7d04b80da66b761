"""The plan of a run: cluster, timing, workload and enabled faults, generated from a seed.

Each seed enables a different subset of faults at different rates. Enabling every fault in every run
would hide bugs, because some faults suppress the states that others need (Groce et al., "Swarm
Testing", 2012).
"""

from __future__ import annotations

import random
from dataclasses import dataclass, replace

from jepsen_like.sim.rng import stream
from paxos.core.config import ALPHA, FEATURE, FEATURE_MIN
from paxos.core.consensus.send_filter import CATCH_UP_FRAME_S, LARGE_VALUE_BYTES
from paxos.core.limits import Limits, Timing
from statemachines.recipes import DEFAULT_TTL_S

INTERVAL_FAULTS = (
    *("partition", "one way", "disconnect", "client cut", "slow link", "clogged link"),
    *("kill", "power cut", "kill all", "pause", "sleeping leader", "stale leader"),
    *("dying leader", "dying leaders", "dying candidate"),
    *("failed sync", "slow sync", "disk full", "bit rot", "wiped disk", "second process"),
    *("clock jump", "time jump", "older copy", "full quorum"),
    *("split change", "lagging follower"),
)
"""Fault types that have a start and an end."""

ADMIN_TASKS = (
    *("add member", "remove member", "replace member", "add witness", "change quorums"),
    *("transfer leader", "take snapshot"),
)
"""Administrative tasks. They are scheduled like faults, but each one succeeds or is refused."""

PROFILES = ("swarm", "churn", "tasks", "outbox", "locks", "rights", "versions", "load", "gray")
"""Simulation profiles.

"swarm" is the general mix and "churn" changes membership constantly. "tasks", "locks" and "rights"
replace the register workload with the task log, a leased lock, or ACL checks. "versions" deploys
and rolls back the releases of a typed state machine. "outbox" sends commands that have idempotency
keys and enqueue tasks. "load" has no faults, but slow user code and large writes on slow links.
"gray" has one degraded node or link that is not healed while progress is checked.
"""

LOAD_KINDS = ("bursts", "long commands", "slow queries", "large writes")
"""The kinds of load in the profile "load"."""

LOAD_CLIENTS = 3
"""The number of clients in that profile that hold a lease and send the load."""

LOAD_START_S = 2.0
"""When they start. Nodes that start together may compete for the first leadership until then."""

LASTING_FAULTS = (
    *("slow uplink", "slow leader", "slow link", "slow follower", "slow candidate"),
    *("slow network", "hung leader"),
)
"""The faults of the profile "gray"; see ``jepsen_like.sim.faults.lasting``."""

CODE_TIME_PROBABILITY = 0.25
"""Fraction of the other profiles' seeds in which user code takes time."""

BANDWIDTH_PROBABILITY = 0.12
"""Fraction of their seeds in which links have a bandwidth, and some values are large."""

CHURN_PROBABILITY = 0.3
"""Fraction of eligible seeds that run administrative tasks."""

ADDED_NODES_MAX = 8
"""Maximum number of nodes added in one run."""

SNAPSHOT_PROBABILITY = 0.6
"""Fraction of eligible seeds that take very frequent snapshots."""

EARLIER_RELEASE_PROBABILITY = 0.1
"""Fraction of seeds that start below ``FEATURE_MIN``; see ``admin.release_upgrade``."""

DOUBLE_WEIGHT_FAULTS = ("dying leader", "bit rot")
"""Faults with double weight, because their effect depends on what the target has in flight."""

FAVORED_SINGLE_FAULTS = (
    *("partition", "sleeping leader", "stale leader", "dying leader", "dying leaders"),
    "dying candidate",
)
"""Faults favored for runs that focus on a single fault."""

CORRUPTION_FAULTS = ("bit rot",)

ELECTION_TRIGGER_FAULTS = ("partition", "disconnect", "kill", "dying leader", "pause", "time jump")
"""Faults combined with bit rot to force elections, which need promises from corrupted nodes."""

ROLLBACK_FAULTS = ("older copy",)
"""Data directory rollbacks, which are selected and scheduled separately from other faults."""

ROLLBACK_PROBABILITY = 0.3
"""Fraction of eligible seeds that roll data directories back to older copies."""

PERIODIC_FAULTS = ("split change", "lagging follower")
"""Faults that need a suitable plan. Each is selected on its own, and repeats at its own pace."""

SPLIT_CHANGE_PROBABILITY = 0.4
"""Fraction of eligible seeds in which the voters change, and a partition begins in each change."""

SPARE_NODES = 2
"""The nodes that those seeds add. With two, a new write quorum can miss an old election quorum."""

LONG_LINKS_PROBABILITY = 0.2
"""Fraction of eligible seeds of the default profile in which catch-up takes several frames."""

DUEL_PROBABILITY = 0.5
"""Fraction of seeds whose nodes do not wait for each other's campaigns.

Safety must not depend on that wait, which hides the bugs that need two concurrent ballots.
"""

READER_PROBABILITY = 0.4
"""Fraction of seeds that add a read-only client, which reads from any replica.

This choice does not use the random stream that generates the main plan.
"""

UNEQUAL_LINKS_PROBABILITY = 0.3
"""Fraction of seeds of the default profile in which each directed link has its own latency."""

READ_REPLICA_PROBABILITY = 0.9
"""Fraction of eligible seeds with unequal links that also have replicas that only read.

The two are combined because, on equal links, a follower's vote reaches the leader before the
barrier request of a read that began after the vote.
"""

READ_BARRIER_FAULTS = ("full quorum",)
"""Faults that need replicas that only read, because other clients stop at their first write."""

READ_BARRIER_PROBABILITY = 0.5
"""Fraction of eligible seeds with such replicas in which they replace all other interval faults."""

CONFIRMATION_WEIGHTS = {"default": 70, "deployments": 20, "off": 10}
"""The values of ``Plan.confirmation``, and the percentage of every profile's seeds with each."""

KV_PROBABILITY = 0.1
"""Fraction of eligible seeds of the default profile that add the etcd workload."""

KV_UPGRADE_PROBABILITY = 0.3
"""Fraction of those that start at a feature level without etcd's operations."""

# The last feature levels whose rules differ for each workload, so that its log has both.
_LEVEL_WITHOUT_ETCD, _LEVEL_WITHOUT_SCHEDULER, _LEVEL_WITHOUT_TASK_ISOLATION = 6, 7, 8

REAL_LOG_FAULTS = (*CORRUPTION_FAULTS, "second process")
"""Faults that require the production log, since ``SimDisk`` has no bit rot or directory lock."""

BACKGROUND_FAULTS = (
    *("loss", "duplication", "delay", "reordering", "late replay", "corruption"),
    "clock rate",
)
"""Faults that can affect any message or clock throughout the fault phase."""

FAULT_EFFECT_NAMES = (
    *("loss", "duplication", "delay", "reordering", "late replay", "corruption", "partition"),
    *("disconnect", "slow link", "clogged link", "full outbox", "client cut", "kill"),
    *("lost writes", "failed sync", "slow sync", "disk full", "bit rot", "wiped disk"),
    *("second process", "pause", "clock jump", "time jump", "clock rate"),
    *("snapshot saved", "snapshot fetched", "member added", "member removed"),
    *("member replaced", "witness added", "quorums changed", "leader transferred"),
    *("snapshot taken", "machine wiped", "older copy", "split change"),
    *("lost segment", "lost snapshot", "zeroed tail", "corrupt before torn"),
    "second damaged start",
)
"""Names of the effect counters, in report order. "partition" includes one-way partitions."""

LINK_CUT_MODES = ("drop", "hold", "break")
"""Behaviors of a cut link: drop frames, hold them until it heals, or break the connection."""


REAL_LOG_PROBABILITY = 0.2
"""Fraction of seeds that use the production log, which is slower but has more failure modes."""

LATENCY_TIMEOUT_RATIO_MAX = 0.05
"""Upper limit for the mean extra latency of a message, and of a link, in election timeouts.

The election timeout must be well above the slowest round trip, or leaders would change even without
faults.
"""

HISTORY_CHECK_PROBABILITY = 0.1

REAL_LOG_LIMITS = Limits(submission_bytes_max=8_192, batch_bytes_max=8_192)


@dataclass(frozen=True, slots=True)
class LastingFault:
    """A fault that lasts, and the large writes that make it matter.

    Attributes:
        kind: One of ``LASTING_FAULTS``.
        bytes_per_s: The bandwidth of each degraded link.
        shared_uplinks: Whether a node's degraded links share the sum of their bandwidths.
        whole_frames: Whether those links deliver only whole frames.
        value_bytes: The size of a large write.
        writes: The number of large writes.
        writes_in_flight: How many of them are sent at a time.
        pause_s_max: The longest time that a small write may take.
    """

    kind: str
    bytes_per_s: float
    shared_uplinks: bool
    whole_frames: bool
    value_bytes: int
    writes: int
    writes_in_flight: int
    pause_s_max: float


@dataclass(frozen=True, slots=True)
class Plan:
    """The parameters of one run. Durations are in simulated seconds; rates are per message.

    Attributes:
        nodes: Number of voters, 1 to 7.
        phase1: Size of a phase 1 quorum.
        phase2: Size of a phase 2 quorum.
        alpha: Maximum number of slots in flight.
        limits: The core's limits, sometimes tiny so that runs reach them.
        timing: The core's timeouts and intervals.
        codec: Whether every frame and record is encoded and decoded, so that nodes share no
            objects.
        inline_sync: Whether a node blocks during an fsync.
        sync_s: (minimum, maximum) duration of a write and its fsync.
        latency_s: (minimum latency, mean extra latency).
        clients: Number of clients.
        outstanding: Number of concurrent workers per client.
        burst: Maximum number of commands that a worker submits before it waits.
        spacing_s: Delay between the commands of a burst; 0 submits them together.
        think_s: Mean delay between a worker's operations.
        reads: Fraction of operations that are reads.
        watchers: Number of clients that also watch a list and, if present, the configuration store.
        edge_config: Whether the cluster hosts a configuration store in addition to the registers.
        keys: Number of keys.
        impatient: Fraction of operations with a timeout short enough to expire.
        faults: The enabled faults, in a fixed order.
        churn: The enabled administrative tasks, in a fixed order.
        churn_s: Mean time between administrative tasks.
        loss, duplication, spikes, overtaking, replays, corruption: Rates of the network faults.
        drift: Maximum relative clock drift.
        calm_s: Mean time between faults.
        spell_s: Mean duration of a fault.
        outbox_bytes: Send buffer limit per peer. Further messages are dropped.
        real_log: Whether nodes use the production log on a simulated file system.
        feature: The feature level at bootstrap. Level 1 has no snapshots or membership changes.
        beyond: Whether data loss may leave the cluster without a quorum.
        permanent: Whether some nodes may stay faulty at the end. A quorum is still healed.
        recorded: Whether the linearizability checker also checks the client history.
        faults_s: (minimum, maximum) duration of the fault phase. Within this range, the phase ends
            when both ``deliveries`` and ``commands`` are reached.
        deliveries: Target number of delivered messages. The fault phase always ends at 1.5 times
            this number.
        commands: Target number of completed commands. The healed cluster runs until it is reached,
            or until several times as many operations have started.
        task_log: Whether clients run only the task log workload.
        outbox: Whether the only client runs the orders workload.
        locks: Whether clients run only the lock workload.
        reader: Whether an extra read-only client reads from any replica.
        subscribers: The number of clients that also get their results from a follower.
        rights: Whether clients authenticate and run only the ACL workload.
        versions: Whether nodes run a typed state machine whose code changes during the run.
        kv: Whether all clients but the first send etcd's requests to a configuration store.
        retires: Whether the first change of the typed machine retires a command, between two joins.
        link_spread_s: Each directed link between nodes adds its own base latency, up to this.
        read_replicas: The number of replicas that only read. See ``read_replica_endpoints``.
        command_s: The mean duration of an ordinary command or query. If 0, user code takes no time.
        slow_command_s: The maximum duration of the rare slow commands, and of a migration.
        slow_query_s: The maximum duration of the rare slow queries and watches.
        copies: Whether the state machines can be copied for background jobs.
        link_bytes_per_s: (minimum, maximum) bandwidth of a directed link between nodes. If 0,
            only faults limit the bandwidth.
        client_bytes_per_s: The bandwidth for a client's requests, or 0 for no limit.
        large_value_bytes: The size of the large writes, or 0 for none.
        large_puts: The fraction of puts that have that size.
        load: The kinds of load, if the run has no faults and checks invariant 28.
        duels: Whether nodes campaign without waiting for each other's campaigns.
        lasting_fault: The fault during which the run checks invariant 29, if any.
        confirmation: When the results of users' state machines wait for confirmation. "default"
            keeps the policy of a new cluster, which is "always" unless the write quorum is small or
            the feature level is old. With "deployments", an operator selects that policy during
            the run. With "off", every state machine counts as built in.
    """

    nodes: int
    phase1: int
    phase2: int
    alpha: int
    limits: Limits
    timing: Timing
    codec: bool
    inline_sync: bool
    sync_s: tuple[float, float]
    latency_s: tuple[float, float]
    clients: int
    outstanding: int
    burst: int
    spacing_s: float
    think_s: float
    reads: float
    watchers: int
    edge_config: bool
    keys: int
    impatient: float
    faults: tuple[str, ...]
    churn: tuple[str, ...]
    churn_s: float
    loss: float
    duplication: float
    spikes: float
    overtaking: float
    replays: float
    corruption: float
    drift: float
    calm_s: float
    spell_s: float
    outbox_bytes: int
    real_log: bool
    feature: int
    beyond: bool
    permanent: bool
    recorded: bool
    faults_s: tuple[float, float]
    deliveries: int
    commands: int
    task_log: bool = False
    outbox: bool = False
    locks: bool = False
    reader: bool = False
    subscribers: int = 0
    rights: bool = False
    versions: bool = False
    kv: bool = False
    retires: bool = False
    link_spread_s: float = 0.0
    read_replicas: int = 0
    command_s: float = 0.0
    slow_command_s: float = 0.0
    slow_query_s: float = 0.0
    copies: bool = True
    link_bytes_per_s: tuple[float, float] = (0.0, 0.0)
    client_bytes_per_s: float = 0.0
    large_value_bytes: int = 0
    load: tuple[str, ...] = ()
    duels: bool = False
    lasting_fault: LastingFault | None = None
    confirmation: str = "off"
    large_puts: float = 0.1

    @property
    def changes_members(self) -> bool:
        """Whether the administrator may change the membership."""
        return bool(self.churn) or "split change" in self.faults

    @property
    def has_slow_work(self) -> bool:
        """Whether user code or transfers take time."""
        return bool(self.command_s or self.link_bytes_per_s[1])

    @property
    def load_clients(self) -> int:
        """The number of clients that send the load, or that write during a lasting fault."""
        if self.lasting_fault is not None:
            return 2
        return LOAD_CLIENTS if self.load else 0

    @property
    def read_replica_endpoints(self) -> tuple[str, ...]:
        """The replicas that only read, which vote and may lead like any other.

        Each has a client that stays there and sends only follower reads. No client subscribes to
        results there, because the replica would then subscribe to the votes. n1 is never one of
        them, so that clients can subscribe somewhere. If changes are split, the first nodes that
        join are among them too, as learners and as new voters.
        """
        nodes = list(range(2, self.nodes + 1))[: self.read_replicas]
        if "split change" in self.faults:
            nodes += range(self.nodes + 1, self.nodes + 1 + SPARE_NODES)
        return tuple(f"n{node}" for node in nodes)

    @property
    def all_clients(self) -> int:
        """The number of clients, including those that only read."""
        return self.clients + self.reader + self.load_clients + len(self.read_replica_endpoints)

    @property
    def has_upgrade(self) -> bool:
        """Whether the administrator raises the feature level to the highest during the run."""
        return self.feature < FEATURE


def generate_profile_plan(profile: str, seed: int) -> Plan:
    """Generate the plan for a seed in one of ``PROFILES``."""
    if profile == PROFILES[0]:
        return generate_plan(seed)
    if profile == "load":
        return _generate_load_plan(seed)
    if profile == "gray":
        return _generate_gray_plan(seed)
    plan = _generate_common_plan(seed)
    if profile == "tasks":
        # A task log run would test little if it exceeded the session or storage limits.
        has_upgrade = plan.feature == FEATURE and seed % 5 == 0
        return replace(
            plan,
            task_log=True,
            beyond=False,
            edge_config=False,
            watchers=0,
            reader=True,  # the extra client runs the scheduler's workload
            feature=_LEVEL_WITHOUT_SCHEDULER if has_upgrade else plan.feature,
        )
    if profile == "outbox":
        return replace(
            plan,
            outbox=True,
            clients=1,
            outstanding=plan.clients * plan.outstanding,
            feature=_LEVEL_WITHOUT_TASK_ISOLATION if seed % 10 == 0 else FEATURE,
            beyond=False,
            edge_config=False,
            watchers=0,
            reader=False,
        )
    if profile == "locks":
        # Leases need the replicated clock. An evicted session also loses its lease.
        return replace(
            plan,
            locks=True,
            feature=FEATURE,
            beyond=False,
            edge_config=False,
            watchers=0,
            reader=False,
        )
    if profile == "rights":
        return replace(
            plan,
            rights=True,
            feature=FEATURE,
            beyond=False,
            edge_config=False,
            churn=(),
            watchers=0,
            reader=False,
        )
    if profile == "versions":
        plan = _with_churn(seed, plan) if seed % 3 == 0 else plan
        if seed % 5 == 1:  # frequent snapshots, and a log that still has the slots below them
            kept = {"kept_entries": Limits().kept_entries, "kept_bytes": Limits().kept_bytes}
            limits = replace(plan.limits, snapshot_entries=10, **kept)
            plan = replace(
                _with_churn(seed, plan), retires=True, limits=limits, churn=("take snapshot",)
            )
        return replace(
            plan,
            versions=True,
            feature=FEATURE,
            beyond=False,
            edge_config=False,
            watchers=0,
            reader=False,
            recorded=False,
            think_s=2 * plan.think_s / (1 + plan.burst),
        )
    return _with_split_changes(seed, _with_churn(seed, plan)) if profile == "churn" else plan


def _with_churn(seed: int, plan: Plan) -> Plan:
    rng = random.Random(seed * 7919 + 1)
    timeout = plan.timing.election_timeout_s
    churn = tuple(name for name in ADMIN_TASKS if rng.random() < 0.7) or ADMIN_TASKS
    interval_s = timeout * rng.choice((0.5, 1.0, 3.0))
    return replace(plan, feature=FEATURE, churn=churn, churn_s=interval_s, beyond=False)


def generate_plan(seed: int) -> Plan:
    """Generate the plan for a seed in the default profile."""
    plan, rng = _with_topology(seed, _generate_common_plan(seed)), stream(seed, "kv")
    if rng.random() >= KV_PROBABILITY or plan.feature < FEATURE or plan.beyond:
        if set(READ_BARRIER_FAULTS) & set(plan.faults):
            return plan  # they need a run to themselves
        return _with_long_links(seed, _with_split_changes(seed, plan))
    has_upgrade = rng.random() < KV_UPGRADE_PROBABILITY
    return replace(
        plan,
        kv=True,
        feature=_LEVEL_WITHOUT_ETCD if has_upgrade else plan.feature,
        think_s=2 * plan.think_s / (1 + plan.burst),  # a turn has one request instead of a burst
    )


def _with_topology(seed: int, plan: Plan) -> Plan:
    """Give some plans unequal links, and most of those also replicas that only read."""
    rng = stream(seed, "unequal links")
    if rng.random() >= UNEQUAL_LINKS_PROBABILITY or plan.nodes == 1:
        return plan
    spread_s = 2 * LATENCY_TIMEOUT_RATIO_MAX * plan.timing.election_timeout_s  # for two directions
    plan = replace(plan, link_spread_s=spread_s)
    if rng.random() >= READ_REPLICA_PROBABILITY:
        return plan
    read_replicas = min(rng.choice((1, 2, 2)), plan.nodes - 1)
    if rng.random() < READ_BARRIER_PROBABILITY and 3 <= plan.nodes <= 5:
        background = (name for name in plan.faults if name in BACKGROUND_FAULTS)
        timeout = plan.timing.election_timeout_s
        faults = (*READ_BARRIER_FAULTS, *background)
        plan = replace(plan, faults=faults, calm_s=1.5 * timeout, spell_s=1.5 * timeout)
        read_replicas = plan.nodes - 1  # with full disks, only the last leader serves reads
    deliveries = plan.deliveries + 250 * read_replicas  # or the reads would shorten the fault phase
    return replace(
        plan, read_replicas=read_replicas, subscribers=plan.clients, deliveries=deliveries
    )


def _with_split_changes(seed: int, plan: Plan) -> Plan:
    """Add partitions inside membership changes, and follower reads at old and new members."""
    is_eligible = 3 <= plan.nodes <= 5 and plan.feature == FEATURE and not plan.beyond
    rng = stream(seed, "split changes")
    if rng.random() >= SPLIT_CHANGE_PROBABILITY or not is_eligible:
        return plan
    if rng.random() < 0.5:  # other faults often keep a change from being proposed at all
        plan = replace(plan, calm_s=5 * plan.calm_s, loss=min(plan.loss, 0.01))
    return replace(
        plan,
        faults=(*plan.faults, "split change"),
        read_replicas=max(plan.read_replicas, 1),
        deliveries=plan.deliveries + 600 * plan.nodes,  # for the added nodes and their reads
    )


def _with_long_links(seed: int, plan: Plan) -> Plan:
    """Let followers fall behind and catch up in responses of several frames with several values.

    A response has a second frame only if the round trip is long, and the first frame is large but
    smaller than the response may be.
    """
    rng, timeout = stream(seed, "long links"), plan.timing.election_timeout_s
    is_eligible = plan.nodes >= 3 and timeout >= 10 * CATCH_UP_FRAME_S
    if rng.random() >= LONG_LINKS_PROBABILITY or not is_eligible or plan.changes_members:
        return plan
    limits = replace(
        plan.limits,
        promise_bytes_max=LARGE_VALUE_BYTES + rng.choice((5_000, 10_000)),
        pending_bytes_max=Limits().pending_bytes_max,
        kept_entries=Limits().kept_entries,
        kept_bytes=Limits().kept_bytes,
    )
    return replace(
        without_slow_work(plan),
        faults=(*plan.faults, "lagging follower"),
        limits=limits,
        latency_s=(1.1 * CATCH_UP_FRAME_S * timeout, plan.latency_s[1]),
        large_value_bytes=min(rng.choice((4_000, 8_000)), limits.submission_bytes_max // 2),
        large_puts=1.0,
        calm_s=2 * plan.calm_s,  # the others must make progress while a follower is cut off
        deliveries=plan.deliveries + 500,
    )


def _generate_common_plan(seed: int) -> Plan:
    plan = _generate_base_plan(seed)
    rng = random.Random(seed * 7919 + 2)
    if rng.random() < ROLLBACK_PROBABILITY and plan.faults:
        plan = replace(plan, faults=(*plan.faults, *ROLLBACK_FAULTS))
    plan = replace(plan, reader=rng.random() < READER_PROBABILITY)
    plan = replace(plan, subscribers=rng.choice((0, 1, plan.clients)))
    plan = replace(plan, duels=stream(seed, "duels").random() < DUEL_PROBABILITY)
    plan = _with_bandwidth(seed, _with_code_time(seed, plan))
    return _tune_for_corruption(plan) if plan.faults[:1] == CORRUPTION_FAULTS else plan


def _with_code_time(seed: int, plan: Plan) -> Plan:
    rng, timeout = stream(seed, "code time"), plan.timing.election_timeout_s
    if rng.random() >= CODE_TIME_PROBABILITY:
        return plan
    return replace(
        plan,
        command_s=timeout * rng.choice((0.001, 0.003, 0.006)),
        slow_command_s=timeout * rng.choice((0.0, 1.0, 4.0)),
        slow_query_s=timeout * rng.choice((0.3, 1.0, 4.0)),
        copies=rng.random() < 0.8,
    )


def _with_bandwidth(seed: int, plan: Plan) -> Plan:
    rng = stream(seed, "bandwidth")
    if rng.random() >= BANDWIDTH_PROBABILITY:
        return plan
    # On the slowest link, 60 KB take up to one and a half election timeouts.
    slowest = rng.choice((40_000, 150_000)) / plan.timing.election_timeout_s
    return replace(
        plan,
        link_bytes_per_s=(slowest, slowest * rng.choice((1, 10))),
        client_bytes_per_s=slowest * rng.choice((1, 10)),
        large_value_bytes=min(rng.choice((20_000, 60_000)), plan.limits.submission_bytes_max // 2),
    )


def without_slow_work(plan: Plan) -> Plan:
    """Return the same plan with instant user code, unlimited bandwidth and small values."""
    return replace(
        plan,
        command_s=0.0,
        link_bytes_per_s=(0.0, 0.0),
        client_bytes_per_s=0.0,
        large_value_bytes=0,
        lasting_fault=None,
    )


def _generate_load_plan(seed: int) -> Plan:
    """Generate a plan with the default settings, no faults, and one or more kinds of load."""
    rng, base = stream(seed, "load"), _generate_base_plan(seed)
    main_kind = rng.choice(LOAD_KINDS)
    load = tuple(kind for kind in LOAD_KINDS if kind == main_kind or rng.random() < 0.25)
    nodes, latency_s = rng.choice((3, 3, 3, 3, 5)), rng.choice((0.0002, 0.002, 0.015))
    slowest = rng.choice((2, 2, 20, 100)) * 1e6 / 8
    size = rng.choice((100_000, 300_000, 900_000)) * ("large writes" in load)
    # A write crosses the client's link and then the leader's. The documented limit is for the sum.
    client_rates = [
        rate for rate in (slowest, 10 * slowest) if size / rate + size / slowest < DEFAULT_TTL_S / 2
    ]
    return replace(
        base,
        load=load,
        nodes=nodes,
        phase1=nodes // 2 + 1,
        phase2=nodes // 2 + 1,
        alpha=ALPHA,
        limits=Limits(),
        timing=Timing(),
        feature=FEATURE,
        codec=False,
        real_log=False,
        latency_s=(latency_s, latency_s / 5),
        link_spread_s=rng.choice((0.0, 0.03)),
        link_bytes_per_s=(slowest, slowest * rng.choice((1, 3, 10))),
        client_bytes_per_s=rng.choice(client_rates),
        large_value_bytes=size,
        command_s=0.0005,
        slow_query_s=12.0 * ("slow queries" in load),
        clients=2,
        outstanding=1,
        burst=3,
        think_s=0.2,
        reads=0.5,
        watchers=rng.choice((1, 2)),
        edge_config=False,
        faults=(),
        churn=(),
        loss=0.0,
        duplication=0.0,
        spikes=0.0,
        overtaking=0.0,
        replays=0.0,
        corruption=0.0,
        drift=0.0,
        beyond=False,
        permanent=False,
        faults_s=(15.0, 15.0),
        deliveries=10**9,  # only the time ends the load
    )


def _generate_gray_plan(seed: int) -> Plan:
    """Generate a plan with the default settings, fast links, and one lasting fault."""
    rng, base = stream(seed, "gray"), _generate_load_plan(seed)
    fault = _random_lasting_fault(rng, LASTING_FAULTS[seed % len(LASTING_FAULTS)])
    nodes = 5 if fault.kind == "slow candidate" else base.nodes
    healthy_bytes_per_s = rng.choice((100, 1000)) * 1e6 / 8
    import_s = 0.1 * fault.writes / fault.writes_in_flight
    end_s = LOAD_START_S + import_s + fault.pause_s_max + 5.0  # a second node may stop late
    return replace(
        base,
        lasting_fault=fault,
        load=(),
        nodes=nodes,
        phase1=nodes // 2 + 1,
        phase2=nodes // 2 + 1,
        link_bytes_per_s=(healthy_bytes_per_s, healthy_bytes_per_s),
        client_bytes_per_s=healthy_bytes_per_s,
        large_value_bytes=0,
        slow_query_s=0.0,
        faults_s=(end_s, end_s),
    )


def _random_lasting_fault(rng: random.Random, kind: str) -> LastingFault:
    """Choose a fault's parameters. ``docs/operate/monitoring.md`` has the limits on the pause."""
    kbit_per_s, value_bytes = rng.choice((64, 200, 480)), rng.choice((300_000, 900_000))
    writes, in_flight, pause_s_max = 1, 1, 5.0
    if kind == "slow follower":
        kbit_per_s, value_bytes = rng.choice((2_000, 5_000)), rng.choice((30_000, 100_000))
        writes, in_flight, pause_s_max = rng.choice((50, 100)), rng.choice((1, 4)), 4.0
    elif kind in ("slow link", "slow candidate"):
        writes = rng.randint(1, 5)
    elif kind == "slow network":
        kbit_per_s, value_bytes = rng.choice((200, 1_000, 2_000)), 900_000
        pause_s_max = 1.25 * value_bytes / (kbit_per_s * 125)
    return LastingFault(
        kind,
        bytes_per_s=kbit_per_s * 125,
        shared_uplinks=rng.random() < 0.5,
        whole_frames=rng.random() < 0.5,
        value_bytes=value_bytes,
        writes=writes,
        writes_in_flight=in_flight,
        pause_s_max=pause_s_max,
    )


def _tune_for_corruption(plan: Plan) -> Plan:
    """Adjust a plan so that bit rot hits undecided slots: more faults, more slots in flight."""
    return replace(plan, alpha=max(plan.alpha, 4), calm_s=plan.calm_s * 0.4, deliveries=1_800)


def _generate_base_plan(seed: int) -> Plan:
    rng = random.Random(seed * 7919)
    nodes = rng.choices((1, 2, 3, 4, 5, 6, 7), (2, 4, 42, 14, 28, 5, 5))[0]
    phase1, phase2 = _random_quorums(rng, nodes)
    timing = _random_timing(rng, nodes)
    real_log = rng.random() < REAL_LOG_PROBABILITY
    faults = _random_faults(rng, real_log)
    feature = FEATURE
    if rng.random() < EARLIER_RELEASE_PROBABILITY:
        feature = stream(seed, "old level").randrange(1, FEATURE_MIN)
    churn = _random_churn(rng)
    clients, outstanding, burst = rng.randint(2, 5), rng.choice((1, 2, 4)), rng.choice((1, 3, 8))
    # Target operations per second.
    ops_per_s = rng.choice((25.0, 50.0, 100.0)) / timing.election_timeout_s
    min_latency = rng.choice((0.0005, 0.004, 0.015))
    sync = rng.choice((0.0005, 0.002, 0.01))

    def rate(fault: str, *choices: float) -> float:
        return rng.choice(choices) if fault in faults else 0.0

    return Plan(
        nodes=nodes,
        phase1=phase1,
        phase2=phase2,
        alpha=rng.choice((1, 2, 4, 8, 32)),
        limits=_random_snapshot_limits(rng, _random_limits(rng, real_log)),
        timing=timing,
        codec=rng.random() < 0.2,
        inline_sync=rng.random() < 0.5,
        sync_s=(sync * rng.choice((0.2, 1.0)), sync),
        latency_s=(
            min_latency,
            min(
                min_latency * rng.choice((0.2, 1.0, 3.0)),
                LATENCY_TIMEOUT_RATIO_MAX * timing.election_timeout_s,
            ),
        ),
        clients=clients,
        outstanding=outstanding,
        burst=burst,
        spacing_s=rng.choice((0.0, sync)),
        think_s=clients * outstanding * (1 + burst) / 2 / ops_per_s,
        reads=rng.choice((0.1, 0.25, 0.4)),
        watchers=rng.choice((0, 0, 1, 2)),
        edge_config=rng.random() < 0.25,
        keys=rng.choice((1, 2, 5)),
        impatient=rng.choice((0.0, 0.05, 0.2)),
        faults=faults,
        churn=churn,
        churn_s=timing.election_timeout_s * rng.choice((1.0, 3.0, 6.0)),
        loss=rate("loss", 0.01, 0.05, 0.2),
        duplication=rate("duplication", 0.02, 0.1),
        spikes=rate("delay", 0.01, 0.05),
        overtaking=rate("reordering", 0.05, 0.3),
        replays=rate("late replay", 0.01, 0.03),
        corruption=rate("corruption", 0.002, 0.01),
        drift=rate("clock rate", 0.001, 0.05, 0.3),
        calm_s=timing.election_timeout_s * rng.choice((0.7, 1.5, 3.0)),
        spell_s=timing.election_timeout_s * rng.choice((0.5, 1.0, 2.0)),
        outbox_bytes=rng.choice((500, 5_000, 50_000)),
        real_log=real_log,
        feature=feature,
        beyond=rng.random() < 0.1 and not churn,
        permanent=rng.random() < 0.6,
        recorded=rng.random() < HISTORY_CHECK_PROBABILITY,
        faults_s=(8 * timing.election_timeout_s, 30 * timing.election_timeout_s),
        deliveries=1_000 if churn else 1_350,
        commands=200,
        confirmation=_random_confirmation(stream(seed, "confirmation")),
    )


def _random_confirmation(rng: random.Random) -> str:
    return rng.choices(list(CONFIRMATION_WEIGHTS), list(CONFIRMATION_WEIGHTS.values()))[0]


def _random_quorums(rng: random.Random, nodes: int) -> tuple[int, int]:
    majority = nodes // 2 + 1
    if rng.random() < 0.75:
        return majority, majority
    phase2 = rng.randint(1, nodes)
    return min(nodes, nodes - phase2 + 1 + rng.choice((0, 0, 1))), phase2


def _random_timing(rng: random.Random, nodes: int) -> Timing:
    """Generate timing. Large clusters get longer intervals, to limit heartbeat traffic."""
    election_timeout_s = rng.choice((0.3, 0.5, 1.0) if nodes < 5 else (0.7, 1.2))
    return Timing(
        heartbeat_interval_s=election_timeout_s / rng.choice((2.5, 4)),
        election_timeout_s=election_timeout_s,
        resend_interval_s=election_timeout_s * rng.choice((0.2, 0.4)),
        notice_interval_s=rng.choice((0.005, 0.02, 0.05)),
    )


def _random_limits(rng: random.Random, real_log: bool) -> Limits:
    # A node reserves disk space for one batch, so small segments require small batches.
    defaults = REAL_LOG_LIMITS if real_log else Limits()
    return replace(
        defaults,
        batch_bytes_max=rng.choice((200, defaults.batch_bytes_max)),
        pending_bytes_max=rng.choice((600, 4000, *[defaults.pending_bytes_max] * 3)),
        promise_bytes_max=rng.choice((300, 2000, defaults.promise_bytes_max)),
        sessions_max=rng.choice((3, *[defaults.sessions_max] * 4)),
        session_requests_max=rng.choice((4, *[defaults.session_requests_max] * 4)),
        reads_max=rng.choice((2, *[defaults.reads_max] * 4)),
    )


def _random_snapshot_limits(rng: random.Random, limits: Limits) -> Limits:
    """Usually select frequent snapshots and short log retention; otherwise keep the defaults."""
    has_frequent_snapshots = rng.random() < SNAPSHOT_PROBABILITY
    entries, kept = rng.randint(3, 50), rng.choice((0, 0, 1, 5, 20))
    log_bytes, chunk = rng.choice((2_000, 10_000, 10**9)), rng.choice((64, 300, 4_000))
    if not has_frequent_snapshots:
        return limits
    return replace(
        limits,
        snapshot_entries=entries,
        snapshot_log_bytes=log_bytes,
        kept_entries=kept,
        kept_bytes=rng.choice((500, limits.kept_bytes)),
        snapshot_chunk_bytes=chunk,
    )


def _random_churn(rng: random.Random) -> tuple[str, ...]:
    """Select administrative tasks: none for most seeds, otherwise a random subset or just one."""
    sample, main_kind = rng.random(), rng.choice(ADMIN_TASKS)
    subset = tuple(name for name in ADMIN_TASKS if rng.random() < 0.6)
    if sample >= CHURN_PROBABILITY:
        return ()
    return (main_kind,) if sample < 0.2 * CHURN_PROBABILITY else subset


def _random_faults(rng: random.Random, real_log: bool) -> tuple[str, ...]:
    """Select faults: usually about half of them, often one main fault, and rarely none."""
    excluded: tuple[str, ...] = (
        ROLLBACK_FAULTS if real_log else (*ROLLBACK_FAULTS, *REAL_LOG_FAULTS)
    )
    excluded += (*READ_BARRIER_FAULTS, *PERIODIC_FAULTS)
    candidates = [name for name in INTERVAL_FAULTS if name not in excluded]
    sample = rng.random()
    if sample < 0.02:
        return ()
    if sample < 0.3:
        # Weighted up: few seeds use the production log.
        corruption_faults = CORRUPTION_FAULTS * 48 if real_log else ()
        main_kind = rng.choice((*candidates, *FAVORED_SINGLE_FAULTS * 2, *corruption_faults))
        background = tuple(name for name in BACKGROUND_FAULTS if rng.random() < 0.3)
        if (main_kind,) == CORRUPTION_FAULTS:
            background += tuple(name for name in ELECTION_TRIGGER_FAULTS if rng.random() < 0.6)
        return (main_kind, *background)
    probability = rng.choice((0.35, 0.5, 0.65))
    return tuple(name for name in (*candidates, *BACKGROUND_FAULTS) if rng.random() < probability)
