"""Quorum systems, defined by size (``Quorums``) or by listing minimal quorums (``QuorumSets``).

Invariant: every phase-1 quorum intersects every phase-2 quorum (Flexible Paxos, Howard et al. 2016,
section 3). The constructors validate this, so an unsafe quorum system cannot be created.
"""

from __future__ import annotations

from collections.abc import Collection, Set
from dataclasses import dataclass

from paxos.core.errors import ConfigurationInvalid
from paxos.core.ids import Voter


@dataclass(frozen=True, slots=True)
class Quorums:
    """Size-based quorums over a fixed set of voters.

    Args:
        voters: The voters whose votes count.
        phase1: The number of voters in a phase-1 quorum.
        phase2: The number of voters in a phase-2 quorum.

    Raises:
        ConfigurationInvalid: There are no voters, a size is out of range, or a phase-1 quorum and a
            phase-2 quorum could be disjoint.
    """

    voters: frozenset[Voter]
    phase1: int
    phase2: int

    def __post_init__(self) -> None:
        n = len(self.voters)
        if n == 0:
            raise ConfigurationInvalid("a configuration needs at least one voter")
        if not (1 <= self.phase1 <= n and 1 <= self.phase2 <= n):
            raise ConfigurationInvalid(
                f"quorum sizes {self.phase1} and {self.phase2} must lie between 1 and {n} voters"
            )
        # rule: quorums_intersect
        if self.phase1 + self.phase2 <= n:
            raise ConfigurationInvalid(
                f"a phase-1 quorum of {self.phase1} and a phase-2 quorum of {self.phase2} among"
                f" {n} voters might not intersect: their sizes must add up to more than {n}"
            )

    @classmethod
    def majority(cls, voters: Collection[Voter]) -> Quorums:
        """Return the system in which any majority is a quorum of both phases."""
        size = len(voters) // 2 + 1
        return cls(frozenset(voters), size, size)

    def is_phase1(self, answered: Set[Voter]) -> bool:
        """Whether the voters among ``answered`` form a phase-1 quorum."""
        return len(self.voters & answered) >= self.phase1

    def is_phase2(self, answered: Set[Voter]) -> bool:
        """Whether the voters among ``answered`` form a phase-2 quorum."""
        return len(self.voters & answered) >= self.phase2


@dataclass(frozen=True, slots=True)
class QuorumSets:
    """Explicit quorums: a set of voters is a quorum if it contains one of the listed sets.

    Args:
        voters: The voters whose votes count.
        phase1_sets: The minimal phase-1 quorums.
        phase2_sets: The minimal phase-2 quorums.

    Raises:
        ConfigurationInvalid: There are no voters, a phase has no quorum, a quorum is empty or
            contains a non-voter, or a phase-1 quorum and a phase-2 quorum are disjoint.
    """

    voters: frozenset[Voter]
    phase1_sets: frozenset[frozenset[Voter]]
    phase2_sets: frozenset[frozenset[Voter]]

    def __post_init__(self) -> None:
        if not self.voters:
            raise ConfigurationInvalid("a configuration needs at least one voter")
        if not self.phase1_sets or not self.phase2_sets:
            raise ConfigurationInvalid("each phase needs at least one quorum")
        for quorum in (*_sorted_quorums(self.phase1_sets), *_sorted_quorums(self.phase2_sets)):
            if not quorum:
                raise ConfigurationInvalid("a quorum needs at least one voter")
            non_voters = set(quorum) - self.voters
            if non_voters:
                raise ConfigurationInvalid(
                    f"the quorum {_format_voters(quorum)} contains"
                    f" {_format_voters(sorted(non_voters))},"
                    " which does not vote"
                )
        # Bit masks keep this fast: a reconfiguration request can contain very many pairs.
        bits = {voter: 1 << index for index, voter in enumerate(sorted(self.voters))}
        phase2_masks = [
            (sum(map(bits.__getitem__, q)), q) for q in _sorted_quorums(self.phase2_sets)
        ]
        for first in _sorted_quorums(self.phase1_sets):
            members = sum(map(bits.__getitem__, first))
            for others, second in phase2_masks:
                # rule: quorums_intersect
                if not members & others:
                    raise ConfigurationInvalid(
                        f"the phase-1 quorum {_format_voters(first)} and the phase-2 quorum"
                        f" {_format_voters(second)} do not intersect"
                    )

    def is_phase1(self, answered: Set[Voter]) -> bool:
        """Whether the voters among ``answered`` form a phase-1 quorum."""
        return any(quorum <= answered for quorum in self.phase1_sets)

    def is_phase2(self, answered: Set[Voter]) -> bool:
        """Whether the voters among ``answered`` form a phase-2 quorum."""
        return any(quorum <= answered for quorum in self.phase2_sets)


QuorumSystem = Quorums | QuorumSets


def has_small_write_quorum(quorums: QuorumSystem) -> bool:
    """Whether fewer voters than a majority can decide a write."""
    size = (
        quorums.phase2
        if isinstance(quorums, Quorums)
        else min(len(each) for each in quorums.phase2_sets)
    )
    return 2 * size <= len(quorums.voters)


def _sorted_quorums(quorum_sets: frozenset[frozenset[Voter]]) -> list[tuple[Voter, ...]]:
    return sorted(tuple(sorted(quorum)) for quorum in quorum_sets)


def _format_voters(voters: Collection[Voter]) -> str:
    return "{" + ", ".join(str(voter.node) for voter in voters) + "}"
