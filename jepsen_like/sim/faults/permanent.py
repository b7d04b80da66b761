"""Permanent faults for the nodes that are not healed at the end of the fault phase."""

from __future__ import annotations

import random

from jepsen_like.sim.faults.targets import FaultContext
from jepsen_like.sim.net.network import Link, LinkCut
from jepsen_like.sim.net.partitions import links_between
from jepsen_like.sim.nodes.node import SimNode
from jepsen_like.sim.runs.schedule import FaultRecord

PERMANENT_FAULTS = (
    "as it is",
    "down",
    "cut off",
    "deaf",
    "mute",
    "paused",
    "slow",
    "full",
    "flaky",
)
"""The permanent faults. A "deaf" node cannot receive, and a "mute" node cannot send."""

SYNC_SLOWDOWN_FACTOR = 100.0
"""Multiplier for a slow node's fsync latency."""

SLOW_BYTES_PER_S = 3_000.0
FLAKY_LOSS_RATE = 0.5


def inject_permanent_fault(
    context: FaultContext, rng: random.Random, node: SimNode, fault_record: FaultRecord
) -> None:
    """Inject a random permanent fault into a node. ``fault_record`` counts the blocked frames."""
    kind = rng.choice(PERMANENT_FAULTS)
    number = node.voter.node
    others = [other for other in context.ids if other != number]
    if not node.up and not node.lost and kind not in ("as it is", "down"):
        node.clear_faults()
    if context.world.tracing:
        context.world.trace(f"nemesis: {node.voter} stays {kind} for ever")
    if kind == "down" and node.up:
        node.crash(power_cut=rng.random() < 0.5)
    elif kind == "cut off":
        context.network.cut(links_between([number], others), LinkCut("drop", fault_record))
    elif kind == "deaf":
        context.network.cut([(other, number) for other in others], LinkCut("drop", fault_record))
    elif kind == "mute":
        context.network.cut([(number, other) for other in others], LinkCut("drop", fault_record))
    elif kind == "paused" and node.up:
        node.pause()
    elif kind == "slow":
        node.sync_slowdown = SYNC_SLOWDOWN_FACTOR
        links: list[Link] = links_between([number], others)
        context.network.throttle(links, SLOW_BYTES_PER_S, fault_record)
    elif kind == "full":
        node.fill_disk(lambda: None)
    elif kind == "flaky":
        context.network.set_loss_rate(number, FLAKY_LOSS_RATE)
