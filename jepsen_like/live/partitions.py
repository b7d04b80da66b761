"""Random selection of the links that a partition cuts in a live cluster."""

from __future__ import annotations

import random
from collections.abc import Mapping, Sequence

from jepsen_like.live.network import Endpoint, Link
from jepsen_like.sim.net import partitions
from jepsen_like.sim.net.partitions import ONE_WAY_SHAPES

SHAPES = (*partitions.SHAPES, *ONE_WAY_SHAPES)
"""The partition shapes, as named in reports."""

NODES_MIN_BY_SHAPE: Mapping[str, int] = {"ring": 4, "bridge": 3, "star": 3}
"""Minimum number of nodes for a shape to cut any link. Other shapes need two."""

LEADER_TARGET_PROBABILITY = 0.7
"""Probability that a one-way partition targets the leader, if there is one."""


def links_between(left: Sequence[Endpoint], right: Sequence[Endpoint]) -> list[Link]:
    """Return every link between two groups, both ways."""
    return [Link(*link) for link in partitions.links_between(left, right)]


def random_partition(
    shape: str, nodes: Sequence[Endpoint], leader: Endpoint | None, rng: random.Random
) -> list[Link]:
    """Return the links that a random partition of this shape cuts."""
    node_order = rng.sample(nodes, len(nodes))
    if leader and (
        shape == "leader" or (shape in ONE_WAY_SHAPES and rng.random() < LEADER_TARGET_PROBABILITY)
    ):
        node_order = [leader, *(node for node in node_order if node != leader)]
    elif shape == "star" and node_order[0] == leader:
        node_order.reverse()  # the center keeps its links, so it must not be the leader
    minority_size = rng.randint(1, max(1, (len(nodes) - 1) // 2))
    return [Link(*link) for link in partitions.links(shape, node_order, minority_size)]


def supported_shapes(nodes: int) -> list[str]:
    """Return the shapes that cut at least one link in a cluster of this size."""
    return [name for name in SHAPES if nodes >= NODES_MIN_BY_SHAPE.get(name, 2)]
