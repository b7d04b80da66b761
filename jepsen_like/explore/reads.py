"""Invariant 11: a linearizable read waits for every slot that any node has applied.

A read changes no consensus state, so it needs no steps in the search. Instead, a read arrives in
each state, at each node, and runs to its end through the production code (see ``read_run``).
Promises only grow, so a quorum that confirms the read later could also confirm it now. The barrier
slot only grows too, so it is lowest now.

The read arrives alone, and also at each stage of an earlier read, which began in any earlier state
of the same leader. That exposes a read that relies on a message sent before it arrived.

Followers are as unhelpful as they can be: they have applied nothing, and those that have promised a
higher ballot did so just before the read arrived.

If the barrier names an undecided slot, the reads run again with full disks, where a barrier may
skip that slot. The followers then have no votes during the earlier read, and only their durable
votes afterwards.

Every change to what this check reads adds a fact. No reduction therefore postpones such a change.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from copy import deepcopy
from functools import cache
from itertools import product
from typing import NamedTuple

from jepsen_like.explore.bounds import Bounds, voter
from jepsen_like.explore.read_run import Reader, ReadRun
from jepsen_like.sim.invariants import require
from paxos.core.config import Configuration, Configurations
from paxos.core.consensus.agreement import Agreement
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.records import AcceptedRecord, PromisedRecord, replay
from paxos.core.consensus.value import NOOP
from paxos.core.ids import Slot, Voter
from paxos.core.limits import DEFAULT_LIMITS, DEFAULT_TIMING

HOPS_MAX = 16
"""The number of message hops after which a run ends, so that a message loop cannot hang the search.

A follower read needs 4 hops, and as many again if it waits for an earlier read.
"""

_EARLIER_CLIENT, _CLIENT = 1, 2

Votes = frozenset[tuple[Voter | None, Slot]]
"""The durable votes at one ballot."""


class LeaderState(NamedTuple):
    """All that the read path sees of a leader. Of one ballot's states, the greatest is the latest.

    Leaders with equal states serve reads alike, so reads run on one ``Agreement`` per state.
    ``test_reductions.py`` verifies that.
    """

    ballot: Ballot
    decided_through: Slot
    highest_reported: Slot
    barrier_slot: Slot
    may_read: bool
    live: tuple[Configuration, ...]

    def __str__(self) -> str:
        return (
            f"leads with barrier slot {self.barrier_slot}" if self.may_read else "serves no reads"
        )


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


ReadFact = LeaderState | Promised | Applied


class ServedRead(NamedTuple):
    """The slot at which a read was served, and a description of that read."""

    slot: Slot
    description: str


def leader_state(agreement: Agreement) -> LeaderState:
    """Return the state of a node that leads."""
    proposer, through = agreement.proposer, agreement.learner.decided_through
    return LeaderState(
        proposer.ballot,
        through,
        proposer.highest_reported,
        agreement.barrier_slot,
        proposer.may_read(through),
        agreement.configurations.live(through),
    )


class ReadChecker:
    """Runs reads in the states of one search, and caches their results."""

    def __init__(self, bounds: Bounds) -> None:
        self._bounds = bounds
        self._leaders: dict[LeaderState, Agreement] = {}
        # The caches belong to the instance, so that they are freed with it.
        self._cached_follower = cache(self._make_follower)
        self._cached_stalest_read = cache(self._find_stalest_read)
        self._cached_read_only_leader = cache(self._make_read_only_leader)

    def observe(self, agreement: Agreement) -> None:
        """Keep a node's ``Agreement`` if it leads in a new state. The caller must not modify it."""
        if self._bounds.reads and agreement.proposer.leading:
            self._leaders.setdefault(leader_state(agreement), agreement)

    def check(
        self,
        facts: Sequence[tuple[Voter | None, ReadFact]],
        accepted: Sequence[tuple[Voter | None, AcceptedRecord]],
    ) -> None:
        """Check the reads that the leader of each ballot would confirm in its latest state."""
        applied = max((each.slot for _, each in facts if isinstance(each, Applied)), default=0)
        if not applied:
            return
        states = sorted(
            (each for _, each in facts if isinstance(each, LeaderState)), key=lambda s: s[:-1]
        )
        promises = [(node, each.ballot) for node, each in facts if isinstance(each, Promised)]
        latest_states = {each.ballot: each for each in states}
        for earlier in states:
            ballot = earlier.ballot
            preempted = frozenset(node for node, promised in promises if promised > ballot)
            latest = latest_states[ballot]
            reads = [self._cached_stalest_read(earlier, latest, preempted, None)]
            if latest.barrier_slot > latest.decided_through:
                votes = frozenset((node, a.slot) for node, a in accepted if a.ballot == ballot)
                reads.append(self._cached_stalest_read(earlier, latest, preempted, votes))
            for read in filter(None, reads):
                text = "at ballot {}, {} waits only for slot {}, but slot {} is applied"
                require(
                    read.slot >= applied, 11, text, ballot, read.description, read.slot, applied
                )

    def _find_stalest_read(
        self,
        earlier: LeaderState,
        latest: LeaderState,
        preempted: frozenset[Voter | None],
        votes: Votes | None,
    ) -> ServedRead | None:
        leader = self._leaders.__getitem__ if votes is None else self._cached_read_only_leader
        reads = self.run_reads(leader(earlier), leader(latest), preempted, votes)
        return min(reads, key=lambda read: read.slot, default=None)

    def run_reads(
        self,
        earlier: Agreement,
        latest: Agreement,
        preempted: frozenset[Voter | None],
        votes: Votes | None = None,
    ) -> Iterator[ServedRead]:
        """Run every kind of read, and yield those that are served.

        Args:
            earlier: The leader when the earlier read arrives.
            latest: The leader when the checked read arrives.
            preempted: The nodes that have promised a higher ballot by then.
            votes: If given, the followers' disks are full, and they have these votes by then.
        """
        ballot, nodes = latest.proposer.ballot, self._bounds.nodes
        leader, higher = voter(ballot.node), Ballot(ballot.round + 1, ballot.node)
        is_full = votes is not None
        before = {node: self._cached_follower(node, ballot, is_full) for node in nodes}
        before[leader] = earlier
        changes: dict[Voter, Agreement] = {}
        for node in nodes:
            if slots := tuple(sorted(slot for each, slot in votes or () if each == node)):
                changes[node] = self._cached_follower(node, ballot, is_full, slots)
        changes[leader] = latest
        changes |= {
            node: self._cached_follower(node, higher) for node in nodes if node in preempted
        }
        readers = [Reader(leader, False), *(Reader(node, True) for node in nodes)]
        for earlier_reader, reader, overlap in product([None, *readers], readers, (False, True)):
            for hops in range(HOPS_MAX):
                run = ReadRun(before, ballot, overlap)
                if earlier_reader is not None:
                    run.start_read(_EARLIER_CLIENT, earlier_reader)
                _deliver(run, hops)
                is_last_stage = not run.in_flight
                run.advance_to(changes)
                run.start_read(_CLIENT, reader)
                _deliver(run, HOPS_MAX)
                slot = run.served_slot(_CLIENT, reader.node, self._bounds.slots)
                if slot is not None:
                    stage = f" that arrives {hops} hops after a {earlier_reader}"
                    disks = " with full disks" if is_full else ""
                    yield ServedRead(slot, f"a {reader}{stage if earlier_reader else ''}{disks}")
                if is_last_stage:
                    break

    def _make_read_only_leader(self, state: LeaderState) -> Agreement:
        agreement = deepcopy(self._leaders[state])
        agreement.proposer.enter_read_only()
        return agreement

    def _make_follower(
        self, me: Voter, promised: Ballot, disk_full: bool = False, slots: tuple[Slot, ...] = ()
    ) -> Agreement:
        configurations = Configurations(self._bounds.initial_configuration, self._bounds.alpha)
        votes = [AcceptedRecord(promised, slot, NOOP) for slot in slots]  # no read sees the value
        recovered = replay([PromisedRecord(promised), *votes])
        agreement = Agreement(
            me, True, configurations, recovered, DEFAULT_LIMITS, DEFAULT_TIMING, Counter()
        )
        agreement.disk_full = disk_full
        return agreement


def _deliver(run: ReadRun, hops: int) -> None:
    for _ in range(hops):
        if not run.in_flight:
            return
        run.deliver()
