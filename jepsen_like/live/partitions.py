"""Partitions of a live cluster: links drawn for each shape.

Knows parties and chance, and nothing of how links are cut: a seed tells which links were meant.
"""

from __future__ import annotations

import random
from collections.abc import Mapping, Sequence

from jepsen_like.live.network import Link, Party
from jepsen_like.sim import partitions
from jepsen_like.sim.partitions import ONE_WAY

SHAPES = (*partitions.SHAPES, *ONE_WAY)
"""By the name that a report shows."""

NODES_MIN: Mapping[str, int] = {"ring": 4, "bridge": 3, "star": 3}
"""With fewer nodes these shapes cut nothing; two nodes are enough for every other."""

LEADER_SHARE = 0.7
"""How often it is the leader that is deaf or mute, if there is one."""


def between(left: Sequence[Party], right: Sequence[Party]) -> list[Link]:
    """Return every link between two groups, both ways."""
    return [Link(*link) for link in partitions.between(left, right)]


def draw(
    shape: str, nodes: Sequence[Party], leader: Party | None, rng: random.Random
) -> list[Link]:
    """Return the links that a partition cuts, from the nodes and the one that leads, if any."""
    mixed = rng.sample(nodes, len(nodes))
    if leader and (shape == "leader" or (shape in ONE_WAY and rng.random() < LEADER_SHARE)):
        mixed = [leader, *(node for node in mixed if node != leader)]
    elif shape == "star" and mixed[0] == leader:
        mixed.reverse()  # the centre keeps all its links
    minority = rng.randint(1, max(1, (len(nodes) - 1) // 2))
    return [Link(*link) for link in partitions.links(shape, mixed, minority)]


def shapes_for(nodes: int) -> list[str]:
    """Return the shapes that cut something among so many nodes."""
    return [name for name in SHAPES if nodes >= NODES_MIN.get(name, 2)]
