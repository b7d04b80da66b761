"""Network partition shapes, and the links that each one cuts."""

from __future__ import annotations

import random

import pytest

from jepsen_like.live.network import Endpoint, Link
from jepsen_like.live.partitions import (
    ONE_WAY_SHAPES,
    links_between,
    random_partition,
    supported_shapes,
)

NODES = ("n1", "n2", "n3", "n4", "n5")
SIZES = (2, 3, 4, 5, 7)


def _links(shape: str, nodes: tuple[Endpoint, ...] = NODES, seed: int = 1) -> set[Link]:
    links = random_partition(shape, nodes, "n2", random.Random(seed))
    assert len(links) == len(set(links))
    return set(links)


def _reached(nodes: tuple[Endpoint, ...], cut: set[Link], start: Endpoint) -> set[Endpoint]:
    """Return the nodes reachable from ``start`` over links that work in both directions."""
    found, ahead = {start}, [start]
    while ahead:
        one = ahead.pop()
        for other in nodes:
            if other not in found and Link(one, other) not in cut and Link(other, one) not in cut:
                found.add(other)
                ahead.append(other)
    return found


@pytest.mark.parametrize("size", SIZES)
def test_every_partition_shape_cuts_some_but_not_all_links(size: int) -> None:
    nodes = tuple(f"n{node}" for node in range(1, size + 1))
    for shape in supported_shapes(size):
        for seed in range(20):
            links = _links(shape, nodes, seed)
            assert links, shape
            assert size == 2 or len(links) < size * (size - 1), shape
            if shape not in ONE_WAY_SHAPES:
                assert all(Link(link.to, link.sender) in links for link in links), shape


def test_halves_partition_splits_five_nodes_into_two_and_three() -> None:
    cut = _links("halves")
    assert sorted({len(_reached(NODES, cut, node)) for node in NODES}) == [2, 3]


def test_minority_partition_separates_a_minority_from_the_majority() -> None:
    for seed in range(20):
        sizes = sorted({len(_reached(NODES, _links("minority", seed=seed), n)) for n in NODES})
        assert sizes in ([1, 4], [2, 3])


def test_leader_partition_isolates_the_leader() -> None:
    cut = _links("leader")
    assert _reached(NODES, cut, "n2") == {"n2"}
    assert len(_reached(NODES, cut, "n1")) == 4


def test_bridge_partition_joins_two_groups_through_one_node() -> None:
    cut = _links("bridge")
    assert cut
    assert len(_reached(NODES, cut, "n1")) == 5
    bridges = [n for n in NODES if not any(n in link for link in cut)]
    assert len(bridges) == 1


def test_circular_partition_leaves_each_node_two_neighbors() -> None:
    cut = _links("ring")
    for node in NODES:
        assert sum(Link(node, other) not in cut for other in NODES if other != node) == 2


def test_star_partition_keeps_only_the_links_of_one_follower() -> None:
    cut = _links("star")
    centres = [n for n in NODES if not any(n in link for link in cut)]
    assert len(centres) == 1
    assert centres != ["n2"]
    assert len(cut) == 4 * 3


@pytest.mark.parametrize(("shape", "end"), [("deaf", "to"), ("mute", "sender")])
def test_one_way_partition_cuts_one_direction_of_one_node(shape: str, end: str) -> None:
    cut = _links(shape)
    assert len({getattr(link, end) for link in cut}) == 1
    assert len(cut) == 4
    assert not any(Link(link.to, link.sender) in cut for link in cut)


def test_links_between_two_groups_include_both_directions() -> None:
    assert set(links_between(["a"], ["b", "c"])) == {
        Link("a", "b"),
        Link("b", "a"),
        Link("a", "c"),
        Link("c", "a"),
    }
