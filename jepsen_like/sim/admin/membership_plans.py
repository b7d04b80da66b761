"""Functions that derive the next membership configuration from the latest one.

Quorum systems are generated at random, to cover majorities, flexible quorum sizes and explicit
quorum sets.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection, Iterable
from dataclasses import replace
from itertools import combinations

from paxos.core.config import Configuration, Member, Part
from paxos.core.consensus.quorum import Quorums, QuorumSets, QuorumSystem
from paxos.core.errors import ConfigurationInvalid
from paxos.core.ids import Voter

MembershipChangeFactory = Callable[[Configuration], Configuration | None]
"""Derives the next configuration from the latest one, or returns None if no change applies."""

QUORUM_ATTEMPTS_MAX = 5
"""Number of attempts to generate valid quorums before falling back to a majority."""


def next_configuration(
    latest: Configuration, members: Iterable[Member], rng: random.Random
) -> Configuration | None:
    """Return the successor of ``latest`` with these members, or None if it would be invalid."""
    ordered = tuple(sorted(members))
    voters = frozenset(member.voter for member in ordered if member.part)
    next_node = max(latest.next_node, *(member.node + 1 for member in ordered), 1)
    for number in range(QUORUM_ATTEMPTS_MAX + 1):
        try:
            quorums = (
                random_quorums(voters, rng)
                if number < QUORUM_ATTEMPTS_MAX
                else Quorums.majority(voters)
            )
            return Configuration(
                latest.version + 1,
                quorums,
                ordered,
                latest.feature,
                next_node,
                latest.holds_versions,
            )
        except ConfigurationInvalid:
            continue
    return None


def random_quorums(voters: Collection[Voter], rng: random.Random) -> QuorumSystem:
    """Return a random quorum system: usually majorities, else other sizes or explicit sets."""
    ordered, sample = sorted(voters), rng.random()
    count = len(ordered)
    if sample < 0.6 or count < 2:
        return Quorums.majority(ordered)
    if sample < 0.8:
        phase2 = rng.randint(1, count)
        return Quorums(frozenset(ordered), count - phase2 + 1, phase2)
    return _random_quorum_sets(ordered, rng)


def _random_quorum_sets(voters: list[Voter], rng: random.Random) -> QuorumSets:
    """Return random phase 2 quorums, and the phase 1 quorums that they require.

    The phase 1 quorums are all minimal sets that intersect every phase 2 quorum.
    """
    size = rng.randint(1, len(voters))
    phase2 = {frozenset(rng.sample(voters, size)) for _ in range(rng.randint(1, 4))}
    phase1 = [
        frozenset(subset)
        for count in range(1, len(voters) + 1)
        for subset in combinations(voters, count)
        if all(set(subset) & quorum for quorum in phase2)
    ]
    minimal_quorums = [each for each in phase1 if not any(other < each for other in phase1)]
    return QuorumSets(frozenset(voters), frozenset(minimal_quorums), frozenset(phase2))


def with_members(
    latest: Configuration, new: Iterable[Member], rng: random.Random
) -> Configuration | None:
    """Return the next configuration with members added."""
    new_members = list(new)
    if any(member.node < latest.next_node for member in new_members):
        return None
    return next_configuration(latest, (*latest.members, *new_members), rng)


def with_roles(
    latest: Configuration, roles: dict[int, Part], rng: random.Random
) -> Configuration | None:
    """Return the next configuration with member roles changed. Non-members are ignored."""
    members = [
        member._replace(part=roles.get(member.node, member.part)) for member in latest.members
    ]
    if tuple(members) == latest.members or not any(member.part for member in members):
        return None
    return next_configuration(latest, members, rng)


def without_members(
    latest: Configuration, nodes: Collection[int], rng: random.Random
) -> Configuration | None:
    """Return the next configuration with members removed."""
    remaining = [member for member in latest.members if member.node not in nodes]
    if len(remaining) == len(latest.members) or not any(member.part for member in remaining):
        return None
    return next_configuration(latest, remaining, rng)


def with_quorums(latest: Configuration, rng: random.Random) -> Configuration | None:
    """Return the next configuration with new quorums or a new priority for one member."""
    if rng.random() < 0.2:
        members = list(latest.members)
        index = rng.randrange(len(members))
        members[index] = members[index]._replace(priority=rng.randint(0, 3))
        return replace(latest, version=latest.version + 1, members=tuple(members))
    return next_configuration(latest, latest.members, rng)
