"""Random selection of the links that a partition cuts in a live cluster."""

from __future__ import annotations

import random
from collections.abc import Mapping, Sequence

from jepsen_like.live.network import Link, Party
from jepsen_like.sim import partitions
from jepsen_like.sim.partitions import ONE_WAY

SHAPES = (*partitions.SHAPES, *ONE_WAY)
"""The partition shapes, as named in reports."""

NODES_MIN: Mapping[str, int] = {"ring": 4, "bridge": 3, "star": 3}
"""Minimum number of nodes for a shape to cut any link. Other shapes need two."""

LEADER_SHARE = 0.7
"""Probability that a one-way partition targets the leader, if there is one."""


def between(left: Sequence[Party], right: Sequence[Party]) -> list[Link]:
    """Return every link between two groups, both ways."""
    return [Link(*link) for link in partitions.between(left, right)]


def draw(
    shape: str, nodes: Sequence[Party], leader: Party | None, rng: random.Random
) -> list[Link]:
    """Return the links that a random partition of this shape cuts."""
    mixed = rng.sample(nodes, len(nodes))
    if leader and (shape == "leader" or (shape in ONE_WAY and rng.random() < LEADER_SHARE)):
        mixed = [leader, *(node for node in mixed if node != leader)]
    elif shape == "star" and mixed[0] == leader:
        mixed.reverse()  # the center keeps its links, so it must not be the leader
    minority = rng.randint(1, max(1, (len(nodes) - 1) // 2))
    return [Link(*link) for link in partitions.links(shape, mixed, minority)]


def shapes_for(nodes: int) -> list[str]:
    """Return the shapes that cut at least one link in a cluster of this size."""
    return [name for name in SHAPES if nodes >= NODES_MIN.get(name, 2)]
