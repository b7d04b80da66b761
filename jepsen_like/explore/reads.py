"""Invariant 11: a read barrier covers every slot that any node has applied.

A read changes no consensus state, so it needs no steps. Instead, each state is checked for a read
that arrives in it. Promises only grow, so a quorum that confirms the read later could also confirm
it now. The barrier slot only grows too, so it is lowest now.

Every change to what this check reads adds a fact. No reduction therefore postpones such a change.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from jepsen_like.sim.invariants import require
from paxos.core.config import Configuration
from paxos.core.consensus.agreement import Agreement
from paxos.core.consensus.ballot import Ballot
from paxos.core.ids import Slot, Voter


class Barrier(NamedTuple):
    """How a leader would serve a read. Of one ballot's barriers, the greatest is the latest."""

    ballot: Ballot
    decided_through: Slot
    highest_reported: Slot
    slot: Slot
    may_read: bool
    live: tuple[Configuration, ...]

    def __str__(self) -> str:
        return f"would serve reads at slot {self.slot}" if self.may_read else "serves no reads yet"


class Promised(NamedTuple):
    """A durable promise, after which the node confirms no lower ballot."""

    ballot: Ballot

    def __str__(self) -> str:
        return f"durably promises ballot {self.ballot}"


class Applied(NamedTuple):
    """A slot that some node has applied, and so may have acknowledged."""

    slot: Slot

    def __str__(self) -> str:
        return f"applies slot {self.slot}"


ReadFact = Barrier | Promised | Applied


def current_barrier(agreement: Agreement) -> Barrier:
    """Return the barrier of a node that leads."""
    proposer, through = agreement.proposer, agreement.learner.decided_through
    live = agreement.configurations.live(through)
    return Barrier(
        proposer.ballot,
        through,
        proposer.highest_reported,
        agreement.barrier_slot,
        proposer.may_read(through),
        live,
    )


def check_reads(facts: Sequence[tuple[Voter | None, ReadFact]], nodes: Sequence[Voter]) -> None:
    """Check the latest barrier of each ballot that quorums would still confirm."""
    applied = max((each.slot for _, each in facts if isinstance(each, Applied)), default=0)
    barriers = sorted(
        (each for _, each in facts if isinstance(each, Barrier)), key=lambda b: b[:-1]
    )
    promises = [(node, each.ballot) for node, each in facts if isinstance(each, Promised)]
    for ballot, barrier in {each.ballot: each for each in barriers}.items():
        supporters = set(nodes) - {node for node, promised in promises if promised > ballot}
        if barrier.may_read and all(each.quorums.is_phase2(supporters) for each in barrier.live):
            text = "the leader of ballot {} would serve a read at slot {}, but slot {} is applied"
            require(barrier.slot >= applied, 11, text, ballot, barrier.slot, applied)
