"""The active configuration of a slot, compared with a reference, and configuration validation."""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos.core.config import (
    NODES_MAX,
    Change,
    Configuration,
    Configurations,
    Governing,
    Member,
    Part,
)
from paxos.core.consensus.quorum import Quorums, QuorumSets
from paxos.core.errors import ConfigurationInvalid, InvariantBroken
from paxos.core.ids import Slot, Voter

VOTERS = tuple(Voter(node, 100 + node) for node in (1, 2, 3))
A, B, C = VOTERS
INITIAL_CONFIGURATION = Configuration(1, Quorums.majority(VOTERS))


def version(number: int) -> Configuration:
    """Return a configuration with its own voters, so that versions are distinguishable."""
    voters = [Voter(node, 100 + node) for node in range(number, number + 3)]
    return Configuration(number, Quorums.majority(voters), next_node=99)


@pytest.mark.slow
@given(
    alpha=st.integers(1, 5),
    log=st.lists(st.tuples(st.booleans(), st.integers(1, 5)), max_size=20),
)
def test_change_takes_effect_alpha_slots_after_its_own_slot(
    alpha: int, log: list[tuple[bool, int]]
) -> None:
    timeline = Configurations(INITIAL_CONFIGURATION, alpha)
    standing: list[tuple[Slot, Configuration]] = [(1, INITIAL_CONFIGURATION)]
    for slot, (changes, named) in enumerate(log, 1):
        if not changes:
            continue
        stands = timeline.decide(slot, Change(version(named)))
        assert stands == (named == standing[-1][1].version + 1)
        if stands:
            standing.append((slot + alpha, version(named)))
    for slot in range(1, len(log) + 2 * alpha):
        naive = [each for first, each in standing if first <= slot]
        assert timeline.at(slot) == naive[-1]
    for through in range(len(log) + alpha):
        window = range(through + 1, through + alpha + 1)
        seen = dict.fromkeys(timeline.at(slot).version for slot in window)
        assert [each.version for each in timeline.live(through)] == list(seen)
        live = timeline.live(through)
        nodes = sorted({voter.node for each in live for voter in each.voters})
        assert timeline.member_nodes(through) == tuple(nodes)
    assert timeline.latest == standing[-1][1]
    assert timeline.latest_first == standing[-1][0]


@given(
    alpha=st.integers(1, 4), gaps=st.lists(st.integers(1, 4), max_size=6), cut=st.integers(0, 30)
)
def test_compaction_and_snapshot_install_preserve_configurations_of_later_slots(
    alpha: int, gaps: list[int], cut: int
) -> None:
    timeline, short = (
        Configurations(INITIAL_CONFIGURATION, alpha),
        Configurations(INITIAL_CONFIGURATION, alpha),
    )
    slot = 0
    for number, gap in enumerate(gaps, 2):
        slot += gap
        timeline.decide(slot, Change(version(number)))
        short.decide(slot, Change(version(number)))
    through = min(cut, slot)
    short.forget(through)
    installed = Configurations(INITIAL_CONFIGURATION, alpha)
    installed.install(timeline.governing(through))
    for each in range(through + 1, slot + alpha + 2):
        assert short.at(each) == timeline.at(each)
    for each in range(through + 1, through + alpha + 1):
        assert installed.at(each) == timeline.at(each)


def _bootstrapped_at(host: str) -> Configuration:
    members = [Member(*voter, url=f"tcp://{host}:{voter.node}") for voter in VOTERS]
    return dataclasses.replace(INITIAL_CONFIGURATION, members=tuple(members))


def test_snapshot_does_not_depend_on_local_bootstrap_addresses() -> None:
    mine, theirs = _bootstrapped_at("10.0.0.1"), _bootstrapped_at("db.example")
    change = dataclasses.replace(theirs, version=2)
    here, there = Configurations(mine, 3), Configurations(theirs, 3)
    assert here.recorded(1) == there.recorded(1)
    here.decide(5, Change(change))
    there.decide(5, Change(change))
    assert here.recorded(6) == there.recorded(6)
    assert [each.configuration.version for each in here.recorded(6)] == [1, 2]
    restored = Configurations(mine, 3)
    restored.install(there.recorded(6))
    # Decided addresses are restored. Bootstrap addresses come from this node's own file.
    assert restored.governing(6) == (Governing(1, mine), Governing(8, change))


def test_empty_or_unordered_configuration_timeline_raises_invariant_broken() -> None:
    timeline = Configurations(INITIAL_CONFIGURATION, 2)
    with pytest.raises(InvariantBroken, match="without a configuration"):
        timeline.install(())
    with pytest.raises(InvariantBroken, match="out of order"):
        timeline.install((Governing(5, INITIAL_CONFIGURATION), Governing(5, version(2))))
    timeline.decide(8, Change(version(2)))
    with pytest.raises(InvariantBroken, match="out of order"):
        timeline.decide(8, Change(version(3)))


def test_configuration_lists_its_members_by_role() -> None:
    members = (Member(*A), Member(*B), Member(*C, Part.WITNESS), Member(7, 107, Part.LEARNER))
    configuration = Configuration(3, Quorums.majority(VOTERS), members)
    assert configuration.voters == VOTERS
    assert configuration.full_voters == {A, B}
    assert configuration.everyone == (*VOTERS, Voter(7, 107))
    assert configuration.member(7) == Member(7, 107, Part.LEARNER)
    assert configuration.member(8) is None
    assert configuration.next_node == 8
    assert Configurations(configuration, 2).member_nodes(0) == (1, 2, 3, 7)


@pytest.mark.parametrize(
    ("make", "text"),
    [
        (lambda: dataclasses.replace(INITIAL_CONFIGURATION, version=0), "numbered from 1"),
        (lambda: dataclasses.replace(INITIAL_CONFIGURATION, feature=0), "numbered from 1"),
        (lambda: dataclasses.replace(INITIAL_CONFIGURATION, next_node=3), "above every member"),
        (
            lambda: Configuration(
                1, INITIAL_CONFIGURATION.quorums, INITIAL_CONFIGURATION.members[::-1]
            ),
            "order of their ids",
        ),
        (
            lambda: Configuration(
                1, INITIAL_CONFIGURATION.quorums, INITIAL_CONFIGURATION.members[:2]
            ),
            "do not match the voting",
        ),
        (
            lambda: Configuration(
                1,
                INITIAL_CONFIGURATION.quorums,
                (Member(*A), *(Member(*v, Part.WITNESS) for v in (B, C))),
            ),
            "add a full voter",
        ),
        (
            lambda: Configuration(
                1,
                INITIAL_CONFIGURATION.quorums,
                (
                    *INITIAL_CONFIGURATION.members,
                    *(Member(n, 1, Part.LEARNER) for n in range(4, NODES_MAX + 2)),
                ),
            ),
            "at most 99",
        ),
    ],
)
def test_invalid_configuration_is_rejected(make: Callable[[], Configuration], text: str) -> None:
    with pytest.raises(ConfigurationInvalid, match=text):
        make()


# --- explicit quorum sets -------------------------------------------------------------------------


def sets(*quorums: tuple[Voter, ...]) -> frozenset[frozenset[Voter]]:
    return frozenset(map(frozenset, quorums))


POOL = [frozenset(chosen) for n in (1, 2, 3) for chosen in itertools.combinations(VOTERS, n)]
QUORUM_SETS = st.frozensets(st.sampled_from(POOL), min_size=1, max_size=3)


@given(phase1=QUORUM_SETS, phase2=QUORUM_SETS)
def test_explicit_quorums_are_accepted_only_if_they_intersect(
    phase1: frozenset[frozenset[Voter]], phase2: frozenset[frozenset[Voter]]
) -> None:
    if all(first & second for first in phase1 for second in phase2):
        system = QuorumSets(frozenset(VOTERS), phase1, phase2)
        for answered in (*POOL, frozenset({A, Voter(9, 9)}), frozenset[Voter]()):
            assert system.is_phase1(answered) == any(each <= answered for each in phase1)
            assert system.is_phase2(answered) == any(each <= answered for each in phase2)
    else:
        with pytest.raises(ConfigurationInvalid, match="do not intersect"):
            QuorumSets(frozenset(VOTERS), phase1, phase2)


@pytest.mark.parametrize(
    ("voters", "phase1", "phase2", "text"),
    [
        ((), sets((A,)), sets((A,)), "at least one voter"),
        (VOTERS, sets(), sets((A,)), "at least one quorum"),
        (VOTERS, sets((A,)), sets(), "at least one quorum"),
        (VOTERS, sets(()), sets((A,)), "a quorum needs at least one voter"),
        (VOTERS, sets((A,)), sets((A, Voter(9, 9))), "{1, 9} contains {9}, which does not vote"),
        (VOTERS, sets((A, B)), sets((C,)), "{1, 2} and the phase-2 quorum {3} do not intersect"),
    ],
)
def test_invalid_explicit_quorums_are_rejected(
    voters: tuple[Voter, ...],
    phase1: frozenset[frozenset[Voter]],
    phase2: frozenset[frozenset[Voter]],
    text: str,
) -> None:
    with pytest.raises(ConfigurationInvalid) as refused:
        QuorumSets(frozenset(voters), phase1, phase2)
    assert text in str(refused.value)
