"""Permanent faults for the nodes that are not healed at the end of the fault phase."""

from __future__ import annotations

import random

from jepsen_like.sim.faults.targets import Site
from jepsen_like.sim.network import Cut, Link
from jepsen_like.sim.node import SimNode
from jepsen_like.sim.partitions import between
from jepsen_like.sim.schedule import Episode

FATES = ("as it is", "down", "cut off", "deaf", "mute", "paused", "slow", "full", "flaky")
"""The permanent faults. A "deaf" node cannot receive, and a "mute" node cannot send."""

SLOWNESS = 100.0
"""Multiplier for a slow node's fsync latency."""

SLOW_BYTES_PER_S = 3_000.0
FLAKY_LOSS = 0.5


def condemn(site: Site, rng: random.Random, node: SimNode, episode: Episode) -> None:
    """Inject a random permanent fault into a node. ``episode`` counts the blocked frames."""
    fate = rng.choice(FATES)
    number = node.voter.node
    others = [other for other in site.ids if other != number]
    if not node.up and not node.lost and fate not in ("as it is", "down"):
        node.repair()
    if site.world.tracing:
        site.world.say(f"nemesis: {node.voter} stays {fate} for ever")
    if fate == "down" and node.up:
        node.crash(power_cut=rng.random() < 0.5)
    elif fate == "cut off":
        site.network.cut(between([number], others), Cut("drop", episode))
    elif fate == "deaf":
        site.network.cut([(other, number) for other in others], Cut("drop", episode))
    elif fate == "mute":
        site.network.cut([(number, other) for other in others], Cut("drop", episode))
    elif fate == "paused" and node.up:
        node.pause()
    elif fate == "slow":
        node.slow = SLOWNESS
        links: list[Link] = between([number], others)
        site.network.slow(links, SLOW_BYTES_PER_S, episode)
    elif fate == "full":
        node.fill_disk(lambda: None)
    elif fate == "flaky":
        site.network.lose(number, FLAKY_LOSS)
