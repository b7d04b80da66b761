"""The catalog of live faults: names, parameters, durations and compatibility rules."""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping, Sequence

from jepsen_like.live.cluster import NetworkKind, NodeProgram
from jepsen_like.live.corruption_faults import CorruptDisk
from jepsen_like.live.disk_corruption import CorruptionTarget
from jepsen_like.live.fault import Fault, Target
from jepsen_like.live.injected_faults import ClockJump, ClockRate, DiskFull, FailedSync, SlowSync
from jepsen_like.live.link_faults import ClientPartition, DegradeLinks, EdgeReboot, Partition
from jepsen_like.live.member_faults import Churn
from jepsen_like.live.network import CutMode, LinkConditions
from jepsen_like.live.partitions import supported_shapes
from jepsen_like.live.process_faults import Kill, KillAll, KillGateway, Pause, RestartStorm
from jepsen_like.live.wipe_fault import Wipe
from jepsen_like.sim.net.partitions import ONE_WAY_SHAPES
from jepsen_like.workload.base import Workload

FaultFactory = Callable[[random.Random, int], Fault]
"""Generates a fault with random parameters, given the number of nodes."""


def _random_target(rng: random.Random) -> Target:
    return "leader" if rng.random() < 0.5 else "any"


def _make_random_kill(rng: random.Random, nodes: int) -> Fault:
    return Kill("any", rng.choice((1, 1, 2)) if nodes >= 5 else 1)


def _make_partition(rng: random.Random, nodes: int) -> Fault:
    shape = rng.choice(supported_shapes(nodes))
    mode: CutMode = "hold" if shape in ONE_WAY_SHAPES else rng.choice(("hold", "reset"))
    return Partition(shape, mode, clients=rng.random() < 0.3)


def _make_delay(rng: random.Random, nodes: int) -> Fault:
    delay_s = rng.choice((0.02, 0.1, 0.3))
    return DegradeLinks(
        "delay", LinkConditions(delay_s=delay_s, jitter_s=delay_s), _random_target(rng)
    )


def _make_packet_loss(rng: random.Random, nodes: int) -> Fault:
    return DegradeLinks("loss", LinkConditions(loss=rng.choice((0.02, 0.1, 0.3))), "all")


def _make_bandwidth_limit(rng: random.Random, nodes: int) -> Fault:
    return DegradeLinks(
        "bandwidth", LinkConditions(bytes_per_s=rng.choice((2_000, 20_000))), _random_target(rng)
    )


def _make_slow_link(rng: random.Random, nodes: int) -> Fault:
    conditions = LinkConditions(bytes_per_s=rng.choice((4_000, 8_000, 25_000)))
    return DegradeLinks("slow-link", conditions, _random_target(rng))


def _make_client_partition(rng: random.Random, nodes: int) -> Fault:
    return ClientPartition(rng.choice(("hold", "reset")))


def _make_clock_jump(rng: random.Random, nodes: int) -> Fault:
    return ClockJump(
        rng.choice((-1, 1)) * round(10 ** rng.uniform(-0.5, 5), 1), _random_target(rng)
    )


def _make_clock_drift(rng: random.Random, nodes: int) -> Fault:
    return ClockRate(rng.choice((0.5, 0.8, 1.25, 2.0)), _random_target(rng))


def _corruption_factory(*regions: CorruptionTarget) -> FaultFactory:
    """Return a function that creates a random corruption fault.

    The fault corrupts each target in ``regions``, and also several records of decided slots.
    """

    def create(rng: random.Random, nodes: int) -> Fault:
        extra: list[CorruptionTarget] = ["decided"]
        return CorruptDisk((*regions, *extra * rng.randint(6, 8)), _random_target(rng))

    return create


FAULT_FACTORIES: Mapping[str, Sequence[FaultFactory]] = {
    "kill": (lambda rng, nodes: Kill("leader"), _make_random_kill),
    "kill-all": (lambda rng, nodes: KillAll(),),
    "kill-gateway": (lambda rng, nodes: KillGateway(),),
    "restart-storm": (lambda rng, nodes: RestartStorm(_random_target(rng), rng.randint(2, 4)),),
    "pause": (lambda rng, nodes: Pause(_random_target(rng)),),
    "failed-sync": (lambda rng, nodes: FailedSync(_random_target(rng)),),
    "partition": (_make_partition,),
    "delay": (_make_delay,),
    "loss": (_make_packet_loss,),
    "bandwidth": (_make_bandwidth_limit,),
    "slow-link": (_make_slow_link,),
    "client-cut": (_make_client_partition,),
    "edge-reboot": (lambda rng, nodes: EdgeReboot(rng.choice(("hold", "reset"))),),
    "disk-full": (lambda rng, nodes: DiskFull(_random_target(rng)),),
    "slow-sync": (lambda rng, nodes: SlowSync(rng.choice((0.02, 0.1, 0.4)), _random_target(rng)),),
    "clock-jump": (_make_clock_jump,),
    "clock-rate": (_make_clock_drift,),
    "churn": (
        lambda rng, nodes: Churn("add"),
        lambda rng, nodes: Churn("add"),
        lambda rng, nodes: Churn("remove", "leader"),
        lambda rng, nodes: Churn("remove"),
        lambda rng, nodes: Churn("replace", "leader"),
        lambda rng, nodes: Churn("replace"),
        lambda rng, nodes: Churn("replace-wiped", _random_target(rng)),
    ),
    "wipe": (lambda rng, nodes: Wipe("leader"), lambda rng, nodes: Wipe()),
    "damage": (
        _corruption_factory("decided"),
        _corruption_factory("decided"),
        _corruption_factory("snapshot", "snapshot"),
        _corruption_factory("anywhere", "anywhere"),
        _corruption_factory("end"),
    ),
}
"""The equally likely variants of each fault type.

For example, half of all kills target the leader.
"""

KINDS: tuple[str, ...] = tuple(FAULT_FACTORIES)
"""All fault types, as named in a run's options."""

FAULT_GROUPS: Mapping[str, Sequence[str]] = {
    "processes": ("kill", "kill-all", "restart-storm", "pause", "failed-sync"),
    "links": ("partition", "delay", "loss", "bandwidth", "client-cut", "edge-reboot"),
    "lasting": ("slow-link",),
    "inside": ("disk-full", "slow-sync", "clock-jump", "clock-rate"),
    "years": ("churn", "damage", "wipe"),
    "gateways": ("kill-gateway",),
}
"""The grouping of fault types into lanes.

Faults in the same lane run sequentially, and different lanes run concurrently.
"""

FAULT_DURATIONS_S: Mapping[str, tuple[float, float]] = {
    "kill": (0.1, 0.6),
    "kill-all": (0.1, 0.4),
    "kill-gateway": (0.1, 0.6),
    "restart-storm": (0.0, 0.1),
    "pause": (0.4, 1.4),
    "failed-sync": (0.1, 0.6),
    "partition": (0.5, 1.8),
    "slow-link": (15.0, 45.0),
    "churn": (0.0, 0.2),
    "damage": (0.0, 0.2),
    "wipe": (0.0, 0.2),
}
"""(minimum, maximum) duration per fault type. Other types use ``DEFAULT_FAULT_DURATION_S``."""

DEFAULT_FAULT_DURATION_S = (0.8, 2.5)
FAULT_INTERVALS_S: Mapping[str, tuple[float, float]] = {
    "processes": (1.1, 1.9),
    "links": (3.5, 6.0),
    "lasting": (20.0, 50.0),
    "inside": (2.0, 4.0),
    "years": (0.8, 1.6),
    "gateways": (2.0, 4.0),
}
"""(minimum, maximum) time between the starts of two faults in each lane.

Link faults are the least frequent. During a long partition there may be no leader, so faults in the
other lanes cannot target one.
"""

FAULT_GAP_MIN_S = 0.1
"""Minimum gap between faults in a lane, even if the run is behind schedule."""

IN_PROCESS_FAULT_KINDS = frozenset({*FAULT_GROUPS["inside"], "failed-sync"})
PROXY_FAULT_KINDS = frozenset({"delay", "bandwidth", "slow-link"})
NETWORK_FAULT_KINDS = frozenset({*FAULT_GROUPS["links"], *FAULT_GROUPS["lasting"]})
MEMBERSHIP_FAULT_KINDS = frozenset(FAULT_GROUPS["years"])
"""Faults that add or remove nodes. They need the direct network, where links cannot be cut."""

WIPE_COMPATIBLE_KINDS = ("wipe", "kill", "kill-all", "kill-gateway", "restart-storm", "pause")
"""The faults that work on plain ``paxos serve`` processes whose node IDs change."""

NODES_MIN = 3
"""Minimum cluster size that tolerates the permanent loss of a node."""


def select_network(kinds: Sequence[str], requested: NetworkKind) -> NetworkKind:
    """Return the network type to use: "direct" replaces "proxy" if the faults require it."""
    return (
        "direct"
        if requested == "proxy" and not MEMBERSHIP_FAULT_KINDS.isdisjoint(kinds)
        else requested
    )


def validate_faults(kinds: Sequence[str], network: NetworkKind, nodes: int = NODES_MIN) -> str:
    """Explain why these faults do not suit the network or cluster size, or return ""."""
    for kind in kinds:
        if kind not in FAULT_FACTORIES:
            return f"unknown fault {kind!r}; choose from: {', '.join(KINDS)}"
        if kind in MEMBERSHIP_FAULT_KINDS and network != "direct":
            return f"{kind!r} is not supported on this network, which cannot add nodes"
        if kind in MEMBERSHIP_FAULT_KINDS and nodes < NODES_MIN:
            return f"{kind!r} needs {NODES_MIN} nodes: it destroys one node's data"
        if "wipe" in kinds and kind not in WIPE_COMPATIBLE_KINDS:
            return (
                f"{kind!r} cannot be combined with 'wipe'; these can:"
                f" {', '.join(WIPE_COMPATIBLE_KINDS[1:])}"
            )
        if "slow-link" in kinds and kind in ("delay", "loss", "bandwidth"):
            return f"{kind!r} cannot be combined with 'slow-link': it would lift the rate limit"
        if kind in NETWORK_FAULT_KINDS and network == "direct":
            return f"{kind!r} cannot be combined with 'churn' or 'damage': nodes connect directly"
        if kind in PROXY_FAULT_KINDS and network != "proxy":
            return f"{kind!r} needs the proxy network: the packet filter does not support it"
    return ""


def validate_workload(
    workload: Workload, kinds: Sequence[str], network: NetworkKind, gateways: int
) -> str:
    """Explain why the workload does not suit these faults or the network, or return ""."""
    if workload.is_timed and "clock-rate" in kinds:
        return f"{workload.name!r} checks timing, which 'clock-rate' distorts; omit that fault"
    if workload.asks != "edges" and "edge-reboot" in kinds:
        return "'edge-reboot' needs edges: use --workload edges"
    if not gateways and "kill-gateway" in kinds:
        return "'kill-gateway' needs gateways: add --gateways 2"
    if gateways and "client-cut" in kinds:
        return "'client-cut' has no effect on gateways, which connect directly; omit that fault"
    if workload.asks == "edges" and network != "proxy":
        return "edges need the proxy network: omit --network, 'churn' and 'damage'"
    return ""


def select_node_program(kinds: Sequence[str]) -> NodeProgram:
    """Return the node program that faults of these kinds need."""
    return "peers" if "wipe" in kinds else "node" if needs_fault_points(kinds) else "serve"


def needs_fault_points(kinds: Sequence[str]) -> bool:
    """Return whether faults of these kinds need nodes with fault points."""
    return any(kind in IN_PROCESS_FAULT_KINDS for kind in kinds)
