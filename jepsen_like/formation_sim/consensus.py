"""A model of Multi-Paxos: each decision is one atomic step of a majority of the voters.

As in the real protocol, a vote counts only under the voter's node ID and incarnation, and a leader
knows only what its electors hold. The real leader's validation applies to membership changes.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable, Mapping
from random import Random
from typing import NamedTuple

from jepsen_like.formation_sim.disk import Log
from jepsen_like.outcome import Violation
from paxos.archive.format import Entry
from paxos.core.config import Configuration
from paxos.core.consensus.membership import change_error
from paxos.core.consensus.value import Value
from paxos.core.ids import Voter
from paxos.formation.messages import ClusterView

LogsByVoter = Mapping[Voter, Log]
"""The open logs of a cluster's nodes that can reach each other."""


class State(NamedTuple):
    """The last slot, its time in microseconds, and a checksum of all values through it."""

    slot: int = 0
    time: int = 0
    digest: int = 0

    def after(self, value: Value) -> State:
        """Return the state after one more slot."""
        return State(self.slot + 1, value.calendar or 0, zlib.crc32(value.commands, self.digest))


class Cluster:
    """The decided history of one cluster.

    Args:
        initial: The bootstrap configuration.
        start: The state that it was restored from, or the empty one.
        clock: Returns the time of a decision, in microseconds.

    Attributes:
        states: The state that goes with each item of ``history``.
        entries: The decided slots.
        has_archive: Whether a member has ever had the setting, which the cluster then remembers.
        history: The configuration after each decision, starting with the bootstrap configuration.
        leader: The current leader, if any.
        writes: The number of acknowledged writes.
    """

    def __init__(self, initial: Configuration, start: State, clock: Callable[[], int]) -> None:
        self.states, self._clock = [start], clock
        self.entries: list[Entry] = []
        self.has_archive = False
        self.history = [initial]
        self.leader: Voter | None = None
        self.writes = 0

    @property
    def latest(self) -> Configuration:
        """The latest decided configuration."""
        return self.history[-1]

    def has_quorum(self, voters: Iterable[Voter]) -> bool:
        """Return whether these nodes include a majority of the voters."""
        return self.latest.quorums.is_phase2(set(voters) & self.latest.quorums.voters)

    def view(self, me: Voter, log: Log, running: LogsByVoter) -> ClusterView:
        """Return what a node knows. One that is cut off, or not a member, knows no leader."""
        configuration = log.configuration = self.history[log.length]
        has_leader = self.leader in running and me in running and me in self.latest.everyone
        leader = self.leader.node if self.leader and has_leader else 0
        peers = [
            each.node
            for each in (running if me in running else ())
            if each != me and each in configuration.everyone
        ]
        return ClusterView(me.node, configuration, leader, True, tuple(peers), log.length)

    def advance(self, running: LogsByVoter, rng: Random) -> bool:
        """Elect a leader if needed, and let the members catch up. Return whether there is one."""
        if not self.has_quorum(running):
            self.leader = None
            return False
        if self.leader not in running or self.leader not in self.latest.voters:
            election_quorum = _sample_quorum(self.latest, running, rng)
            known = max(running[each].length for each in election_quorum)
            if known < len(self.history) - 1:
                raise Violation(
                    "no lost write",
                    f"the quorum {election_quorum} holds {known} of {len(self.history) - 1}"
                    " decisions",
                )
            self.leader = rng.choice(election_quorum)
        for voter, log in running.items():
            if voter == self.leader or (voter in self.latest.everyone and rng.random() < 0.5):
                log.length = len(self.history) - 1
        return True

    def write(self, running: LogsByVoter, rng: Random) -> bool:
        """Acknowledge a write, if there is a quorum."""
        if not self.advance(running, rng):
            return False
        self._decide(self.latest, running, rng)
        self.writes += 1
        return True

    def reconfigure(self, target: Configuration, running: LogsByVoter, rng: Random) -> bool:
        """Decide a membership change, if it is valid and its new voters are ready."""
        if not self.advance(running, rng) or change_error(target, self.latest, {}):
            return False
        ready = target.quorums.voters & running.keys()
        added = target.quorums.voters - self.latest.quorums.voters
        if not (target.quorums.is_phase2(ready) and added <= ready):
            return False
        self._decide(target, running, rng)
        return True

    def _decide(self, target: Configuration, running: LogsByVoter, rng: Random) -> None:
        assert self.leader is not None
        holders = [self.leader, *_sample_quorum(self.latest, running, rng)]
        if target is not self.latest:
            holders += _sample_quorum(target, running, rng)  # these settle the change
        self.history.append(target)
        time = max(self._clock(), self.states[-1].time + 1)
        value = Value(time, f"{self.leader} {time}".encode(), None, time)
        self.states.append(self.states[-1].after(value))
        self.entries.append(Entry(self.states[-1].slot, value))
        for voter in holders:
            running[voter].length = len(self.history) - 1


def _sample_quorum(configuration: Configuration, running: LogsByVoter, rng: Random) -> list[Voter]:
    voters = configuration.voters
    return rng.sample([each for each in voters if each in running], len(voters) // 2 + 1)
