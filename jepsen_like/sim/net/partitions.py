"""Network partition shapes, and the links that each one cuts.

The simulator, live runs and cluster tests share these shapes. A link is a directed pair (sender,
receiver). The order of the nodes determines the groups, so callers shuffle the nodes to get a
random partition.
"""

from __future__ import annotations

from collections.abc import Sequence

SHAPES = ("halves", "minority", "leader", "bridge", "ring", "star")
"""Symmetric shapes. The last three are partial partitions, in which nodes keep some links."""

ONE_WAY_SHAPES = ("deaf", "mute")
"""Asymmetric shapes, which cut one direction only."""


def all_links[T](nodes: Sequence[T]) -> list[tuple[T, T]]:
    """Return every link among nodes."""
    return [(a, b) for a in nodes for b in nodes if a != b]


def links_between[T](left: Sequence[T], right: Sequence[T]) -> list[tuple[T, T]]:
    """Return every link between two groups, both ways."""
    return [link for a in left for b in right for link in ((a, b), (b, a))]


def links[T](shape: str, nodes: Sequence[T], minority: int = 1) -> list[tuple[T, T]]:
    """Return the links that a shape cuts.

    Args:
        shape: "halves" and "minority" separate the first half, or the first ``minority`` nodes,
            from the rest. "leader" isolates the first node; "deaf" cuts its incoming links and
            "mute" its outgoing links. "bridge" leaves two groups connected only through the first
            node. "star" connects each node only to the first, and "ring" only to its neighbors.
        nodes: One or more nodes.
        minority: The size of the group that the "minority" shape separates.
    """
    first, *others = nodes
    if shape == "ring":
        neighbors = {frozenset(pair) for pair in zip(nodes, [*others, first], strict=True)}
        return [link for link in all_links(nodes) if frozenset(link) not in neighbors]
    if shape == "star":
        return all_links(others)
    if shape == "deaf":
        return [(other, first) for other in others]
    if shape == "mute":
        return [(first, other) for other in others]
    if shape == "bridge":
        return links_between(others[: len(others) // 2], others[len(others) // 2 :])
    size = {"halves": len(nodes) // 2, "minority": minority, "leader": 1}[shape]
    return links_between(nodes[:size], nodes[size:])
