"""The fault catalog: generated faults and fault combinations are valid for each cluster size."""

from __future__ import annotations

import random

import pytest

from jepsen_like.live.cluster import NetworkKind
from jepsen_like.live.fault_catalog import (
    FAULT_FACTORIES,
    FAULT_GROUPS,
    FAULT_INTERVALS_S,
    KINDS,
    needs_fault_points,
    select_network,
    validate_faults,
)
from jepsen_like.live.link_faults import Partition
from jepsen_like.live.nemesis import pop_next_fault
from jepsen_like.live.partitions import NODES_MIN_BY_SHAPE, ONE_WAY_SHAPES
from jepsen_like.live.process_faults import Kill


@pytest.mark.parametrize("kind", KINDS)
def test_generated_faults_match_their_kind_and_the_cluster_size(kind: str) -> None:
    for nodes in range(2, 8):
        for seed in range(30):
            for draw in FAULT_FACTORIES[kind]:
                fault = draw(random.Random(seed), nodes)
                assert fault.kind == kind
                if isinstance(fault, Partition):
                    assert nodes >= NODES_MIN_BY_SHAPE.get(fault.shape, 2)
                    assert fault.mode == "hold" or fault.shape not in ONE_WAY_SHAPES


def test_fault_generation_is_deterministic_for_a_seed() -> None:
    for draws in FAULT_FACTORIES.values():
        for draw in draws:
            assert draw(random.Random(5), 3) == draw(random.Random(5), 3)


def test_every_second_kill_targets_the_leader() -> None:
    drawn = [draw(random.Random(1), 3) for draw in FAULT_FACTORIES["kill"]]
    assert drawn == [Kill("leader"), Kill("any")]


def test_every_fault_kind_belongs_to_exactly_one_scheduling_lane() -> None:
    assert sorted(kind for kinds in FAULT_GROUPS.values() for kind in kinds) == sorted(KINDS)
    assert set(FAULT_INTERVALS_S) == set(FAULT_GROUPS)


@pytest.mark.parametrize(
    ("kinds", "network", "said"),
    [
        (["kill", "pause", "partition"], "proxy", ""),
        (["kill", "loss"], "namespaces", ""),
        (["kill", "lightning"], "proxy", "unknown fault 'lightning'; choose from: kill, "),
        (["delay"], "namespaces", "'delay' needs the proxy network"),
        (["churn", "damage", "kill", "failed-sync"], "direct", ""),
        (["slow-link", "kill", "partition"], "proxy", ""),
        (["slow-link", "loss"], "proxy", "'loss' cannot be combined with 'slow-link'"),
        (["slow-link", "churn"], "direct", "'slow-link' cannot be combined with 'churn'"),
        (["churn"], "proxy", "'churn' is not supported on this network"),
        (["damage"], "namespaces", "'damage' is not supported on this network"),
        (
            ["churn", "partition"],
            "direct",
            "'partition' cannot be combined with 'churn' or 'damage'",
        ),
    ],
)
def test_unsupported_fault_combination_is_rejected_with_the_reason(
    kinds: list[str], network: NetworkKind, said: str
) -> None:
    assert validate_faults(kinds, network).startswith(said)
    assert bool(validate_faults(kinds, network)) == bool(said)


def test_corruption_fault_requires_three_nodes() -> None:
    assert validate_faults(["damage"], "direct", 2) == (
        "'damage' needs 3 nodes: it destroys one node's data"
    )
    assert validate_faults(["kill"], "direct", 2) == ""


def test_membership_faults_default_to_the_direct_network() -> None:
    assert select_network(["kill", "churn"], "proxy") == "direct"
    assert select_network(["damage"], "proxy") == "direct"
    assert select_network(["kill", "partition"], "proxy") == "proxy"
    assert select_network(["churn"], "namespaces") == "namespaces"


def test_only_in_process_faults_require_an_instrumented_node() -> None:
    plain = (
        "kill",
        "kill-all",
        "restart-storm",
        "pause",
        *FAULT_GROUPS["links"],
        *FAULT_GROUPS["lasting"],
        *FAULT_GROUPS["years"],
    )
    plain += tuple(FAULT_GROUPS["gateways"])
    assert not needs_fault_points(plain)
    for kind in set(KINDS) - set(plain):
        assert needs_fault_points(["kill", kind])


def test_fault_kind_that_has_had_no_effect_is_scheduled_first() -> None:
    kill, pause = FAULT_FACTORIES["kill"][0], FAULT_FACTORIES["pause"][0]
    deck = [("kill", kill), ("kill", kill), ("pause", pause)]
    assert pop_next_fault(deck, {"kill": 2, "pause": 0}) == ("pause", pause)
    assert pop_next_fault(deck, {"kill": 2, "pause": 1}) == ("kill", kill)
    assert deck == [("kill", kill)]
