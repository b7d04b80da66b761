"""Quorum intersection and size validation, compared with brute force."""

from __future__ import annotations

import itertools

import pytest

from paxos.core.config import Configuration, Configurations
from paxos.core.consensus.quorum import Quorums
from paxos.core.errors import ConfigurationInvalid, InvariantBroken, ensure
from paxos.core.ids import Voter


def voters(count: int) -> frozenset[Voter]:
    return frozenset(Voter(node, 100 + node) for node in range(1, count + 1))


def subsets(members: frozenset[Voter]) -> list[frozenset[Voter]]:
    ordered = sorted(members)
    return [
        frozenset(chosen)
        for size in range(len(ordered) + 1)
        for chosen in itertools.combinations(ordered, size)
    ]


@pytest.mark.parametrize(("n", "q1", "q2"), [*itertools.product(range(1, 6), range(7), range(7))])
def test_quorum_sizes_are_accepted_only_if_the_phases_always_intersect(
    n: int, q1: int, q2: int
) -> None:
    everyone = voters(n)
    first = [s for s in subsets(everyone) if len(s) == q1]
    second = [s for s in subsets(everyone) if len(s) == q2]
    possible = bool(first) and bool(second) and q1 > 0 and q2 > 0
    safe = possible and all(a & b for a in first for b in second)
    if safe:
        quorums = Quorums(everyone, q1, q2)
        for answered in subsets(everyone):
            assert quorums.is_phase1(answered) == any(q <= answered for q in first)
            assert quorums.is_phase2(answered) == any(q <= answered for q in second)
    else:
        with pytest.raises(ConfigurationInvalid):
            Quorums(everyone, q1, q2)


@pytest.mark.parametrize(
    ("phase1", "phase2", "complaint"),
    [
        (2, 2, "quorum of 2 and a phase-2 quorum of 2 among 4 voters might not intersect"),
        (5, 1, "sizes 5 and 1 must lie between 1 and 4 voters"),
        (4, 0, "sizes 4 and 0 must lie between 1 and 4 voters"),
    ],
)
def test_unsafe_quorum_sizes_are_rejected_with_the_reason(
    phase1: int, phase2: int, complaint: str
) -> None:
    with pytest.raises(ConfigurationInvalid, match=complaint):
        Quorums(voters(4), phase1, phase2)


def test_empty_voter_set_is_rejected() -> None:
    with pytest.raises(ConfigurationInvalid, match="at least one voter"):
        Quorums(frozenset(), 1, 1)


def test_nonmembers_do_not_count_toward_a_quorum() -> None:
    quorums = Quorums.majority(voters(3))
    strangers = {Voter(1, 100 + 1), Voter(2, 999), Voter(9, 109)}
    assert not quorums.is_phase1(strangers)
    assert not quorums.is_phase2(strangers)


def test_configuration_with_two_incarnations_of_one_node_is_rejected() -> None:
    with pytest.raises(ConfigurationInvalid, match="share a node id"):
        Configuration(1, Quorums.majority([Voter(1, 1), Voter(1, 2), Voter(2, 1)]))


def test_alpha_below_one_is_rejected() -> None:
    with pytest.raises(ConfigurationInvalid, match="alpha"):
        Configurations(Configuration(1, Quorums.majority(voters(3))), 0)


def test_ensure_raises_invariant_broken_for_a_false_condition() -> None:
    with pytest.raises(InvariantBroken, match="why"):
        ensure([], "why")
    ensure([1], "why")
