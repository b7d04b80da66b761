"""Ballots: totally ordered proposal numbers, comparable to terms in Raft.

A ballot is a (round, node) pair, compared by round first. Two nodes therefore never issue the same
ballot, as Paxos Made Simple requires (section 2.2: "different proposals have different numbers").
"""

from __future__ import annotations

from typing import NamedTuple

from paxos.core.ids import NodeId


class Ballot(NamedTuple):
    """A proposal number, ordered by round and then by the node that issued it."""

    round: int
    node: NodeId

    def __str__(self) -> str:
        return f"{self.round}.{self.node}"

    def next_for(self, node: NodeId) -> Ballot:
        """Return the ballot of ``node`` in the next round."""
        # rule: one_owner
        return Ballot(self.round + 1, node)


BALLOT_ZERO = Ballot(0, 0)
"""Lower than every ballot that a node can issue. As a promise, it means that none was made."""
