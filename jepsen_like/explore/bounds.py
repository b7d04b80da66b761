"""The bounds that make the state space finite, and the symmetries that they leave."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property
from itertools import chain, permutations, product

from paxos.core.config import Configuration
from paxos.core.consensus.quorum import Quorums
from paxos.core.ids import NodeId, Voter


def voter(node: NodeId) -> Voter:
    """Return the voter with this ID. No node ever loses its data directory."""
    return Voter(node, 1)


@dataclass(frozen=True)
class Bounds:
    """The cluster, and how much may happen in it.

    Attributes:
        voters: The number of voters at bootstrap. Their IDs start at 1.
        proposers: The number of nodes that may campaign. Their IDs also start at 1.
        ballots: The maximum number of campaigns, by all proposers together.
        slots: The highest slot that may be proposed.
        crashes: The maximum number of crashes, of all nodes together.
        alpha: The maximum number of slots in flight.
        quorums: The sizes of the phase-1 and phase-2 quorums at bootstrap, or None for majorities.
        next_voters: The voters of a second configuration, which any leader may propose.
        reads: Whether followers learn from votes, and a linearizable read runs in every state.
    """

    voters: int = 3
    proposers: int = 2
    ballots: int = 2
    slots: int = 1
    crashes: int = 0
    alpha: int = 2
    quorums: tuple[int, int] | None = None
    next_voters: tuple[NodeId, ...] = ()
    reads: bool = False

    def __str__(self) -> str:
        quorums = self.initial_configuration.quorums
        assert isinstance(quorums, Quorums)
        change = f", change to {','.join(map(str, self.next_voters))}" if self.next_voters else ""
        return (
            f"voters {self.voters}, quorums {quorums.phase1} and {quorums.phase2},"
            f" proposers {self.proposers}, ballots {self.ballots}, slots {self.slots},"
            f" alpha {self.alpha}, crashes {self.crashes}{change}"
            f"{', reads' if self.reads else ''}"
        )

    @cached_property
    def nodes(self) -> tuple[Voter, ...]:
        """All nodes, in the order of their IDs."""
        return tuple(map(voter, range(1, max(self.voters, self.proposers, *self.next_voters) + 1)))

    @cached_property
    def initial_configuration(self) -> Configuration:
        """The bootstrap configuration. Raises ``ConfigurationInvalid`` for unsafe quorums."""
        voters = frozenset(self.nodes[: self.voters])
        quorums = Quorums(voters, *self.quorums) if self.quorums else Quorums.majority(voters)
        return Configuration(1, quorums)

    @cached_property
    def next_configuration(self) -> Configuration:
        """The configuration with the voters ``next_voters``."""
        quorums = Quorums.majority(set(map(voter, self.next_voters)))
        return Configuration(2, quorums, next_node=len(self.nodes) + 1)

    def symmetries(self) -> Iterable[dict[Voter, Voter]]:
        """Yield every permutation of interchangeable nodes, except the identity.

        Nodes are interchangeable if they vote in the same configurations and never propose.
        Proposers are not, because their IDs order their ballots.
        """
        classes: dict[object, list[Voter]] = {}
        for each in self.nodes:
            memberships = (each.node <= self.voters, each.node in self.next_voters)
            classes.setdefault(
                each.node if each.node <= self.proposers else memberships, []
            ).append(each)
        before = list(chain(*classes.values()))
        for class_permutations in product(*map(permutations, classes.values())):
            after = list(chain(*class_permutations))
            if after != before:
                yield dict(zip(before, after, strict=True))
