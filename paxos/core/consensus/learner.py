"""The Paxos learner, which counts Accepted votes and releases decided values in slot order.

See Paxos Made Simple, section 2.3: "to learn that a value has been chosen, a learner must find out
that a proposal has been accepted by a majority of acceptors". The learner does not depend on time
or on failure detection.

Invariants:

- A slot is decided by a phase-2 quorum of its own configuration (invariant 8). Accepted votes are
  counted only here, as sets of voters for one ballot.
- There is no gap at or below ``decided_through`` (invariant 5).
"""

from __future__ import annotations

from collections.abc import Mapping, Set

from paxos.core.config import Configurations
from paxos.core.consensus.ballot import BALLOT_ZERO, Ballot
from paxos.core.consensus.value import Value
from paxos.core.errors import ensure
from paxos.core.ids import Slot, Voter
from paxos.core.messages import Accepted


class Learner:
    """The decisions that one node knows.

    Args:
        configurations: Determines whose votes count for each slot.

    Attributes:
        decided_through: Every slot up to and including this one is known decided. Treat it as
            read-only. It is a plain attribute because it is read very often.
    """

    def __init__(self, configurations: Configurations) -> None:
        self._configurations = configurations
        self.decided_through: Slot = 0
        self._out_of_order_values: dict[Slot, Value] = {}  # decided values above a gap
        self._ballot = BALLOT_ZERO  # the ballot this node proposes at, if any
        self._votes: dict[Slot, set[Voter]] = {}  # for each slot in flight at that ballot
        self._values: dict[Slot, Value] = {}  # the value proposed for each of those slots
        self._observed_ballot = BALLOT_ZERO  # the highest ballot of another node with votes here
        self._observed_votes: dict[Slot, set[Voter]] = {}  # for the slots in the alpha window

    @property
    def votes(self) -> Mapping[Slot, Set[Voter]]:
        """The voters that have accepted each of this node's proposals in flight, by slot."""
        return self._votes

    @property
    def ahead(self) -> Mapping[Slot, Value]:
        """The values that are known decided above a gap, by slot."""
        return self._out_of_order_values

    def is_decided(self, slot: Slot) -> bool:
        """Whether this node knows the decided value of ``slot``."""
        return slot <= self.decided_through or slot in self._out_of_order_values

    def count_at(self, ballot: Ballot) -> None:
        """Discard all votes, and count only votes for ``ballot`` from now on."""
        self._ballot = ballot
        self._votes.clear()
        self._values.clear()

    def open(self, slot: Slot, value: Value) -> None:
        """Start counting votes for ``value`` in ``slot`` at the current ballot."""
        self._votes[slot] = set()
        self._values[slot] = value

    def handle_accepted(self, sender: Voter, accepted: Accepted) -> Value | None:
        """Count a vote.

        Returns:
            The value if the votes now form a phase-2 quorum of the slot's configuration, otherwise
                None.
        """
        votes = self._votes.get(accepted.slot)
        if votes is None or accepted.ballot != self._ballot:
            return None
        votes.add(sender)
        # rule: phase2_quorum
        if not self._configurations.at(accepted.slot).quorums.is_phase2(votes):
            return None
        return self._values[accepted.slot]

    def observe_vote(self, sender: Voter, accepted: Accepted, watermark: Slot) -> Slot:
        """Count a vote for another node's proposal, and extend that ballot's ``watermark``.

        Returns:
            The slot up to which every proposal of the ballot is known to be chosen. Each slot above
                ``watermark`` needs a phase-2 quorum that includes the proposer's vote.
        """
        ballot, slot = accepted.ballot, accepted.slot
        if ballot > self._observed_ballot:
            self._observed_ballot, self._observed_votes = ballot, {}
        # The voters of a slot beyond the alpha window are not known yet.
        # rule: counting_window
        is_in_window = 0 < slot - self.decided_through <= self._configurations.alpha
        if ballot == self._observed_ballot and is_in_window:
            self._observed_votes.setdefault(slot, set()).add(sender)
            # rule: leaders_vote
            while (
                (votes := self._observed_votes.get(watermark + 1))
                and any(voter.node == ballot.node for voter in votes)
                and self._configurations.at(watermark + 1).quorums.is_phase2(votes)
            ):
                watermark += 1
        return watermark

    def decide(self, slot: Slot, value: Value) -> list[tuple[Slot, Value]]:
        """Record a decided value.

        Returns:
            The slots and values that extend the gap-free decided prefix, in order. They can now be
                applied.
        """
        self._votes.pop(slot, None)
        self._values.pop(slot, None)
        self._out_of_order_values[slot] = value
        return self._advance()

    def install(self, through: Slot) -> list[tuple[Slot, Value]]:
        """Advance to an installed snapshot, which covers every slot up to ``through``.

        Returns:
            The known decisions that follow the snapshot without a gap, in order.
        """
        ensure(through >= self.decided_through, "a snapshot older than what is decided here")
        self.decided_through = through
        for table in (self._out_of_order_values, self._votes, self._values, self._observed_votes):
            for slot in [slot for slot in table if slot <= through]:
                del table[slot]
        return self._advance()

    def _advance(self) -> list[tuple[Slot, Value]]:
        """Advance ``decided_through`` to the next gap, and return the entries passed."""
        ready: list[tuple[Slot, Value]] = []
        next_slot = self.decided_through + 1
        # rule: no_gaps
        while next_slot in self._out_of_order_values:
            ready.append((next_slot, self._out_of_order_values.pop(next_slot)))
            self._observed_votes.pop(next_slot, None)
            next_slot += 1
        self.decided_through = next_slot - 1
        return ready
