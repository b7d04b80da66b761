"""Feeds scripted events to the invariant checkers, without running a simulation."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from jepsen_like.sim.invariants import InvariantMonitor, Violation
from jepsen_like.sim.nodes.clock import Clock
from jepsen_like.workload.registers import REGISTERS_MACHINE, make_machines, operation
from paxos.core.config import Change, Configuration, Configurations, Member
from paxos.core.consensus.ballot import BALLOT_ZERO, Ballot
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.records import (
    AcceptedRecord,
    IssuedRecord,
    Record,
    Recovered,
)
from paxos.core.consensus.value import Value
from paxos.core.events import Received
from paxos.core.ids import Instant, Voter
from paxos.core.limits import DEFAULT_LIMITS, Limits
from paxos.core.messages import (
    Accept,
    Heartbeat,
    HeartbeatAnswer,
    PeerMessage,
    Prepare,
    Promise,
    Report,
)
from paxos.core.replica import Replica
from paxos.core.state_machine import Stamp

VOTERS = tuple(Voter(node, node * 11) for node in (1, 2, 3))
NEW = Voter(4, 44)
JOINED = Configuration(
    2,
    Quorums.majority((*VOTERS, NEW)),
    tuple(Member(*voter) for voter in (*VOTERS, NEW)),
)
ONE, TWO = Value(1, b"one"), Value(1, b"two")
LOW, HIGH = Ballot(1, 1), Ballot(2, 2)


class ScriptedCluster:
    """Three nodes whose events are passed directly to the invariant checkers."""

    def __init__(self, limits: Limits = DEFAULT_LIMITS, alpha: int = 4) -> None:
        configurations = Configurations(Configuration(1, Quorums.majority(VOTERS)), alpha)
        machines = make_machines(edge_config=False)
        self.configurations = configurations
        self.checks = InvariantMonitor(configurations, machines, limits)
        self.facts = {voter.node: self.checks.add(voter) for voter in VOTERS}
        self.clocks = {voter.node: Clock(1.0, 0.0) for voter in VOTERS}
        for node, clock in self.clocks.items():
            self.checks.ledger.clock_checker.add(node, clock, 1.0)
        self.replica = Replica(
            VOTERS[0],
            configurations,
            Recovered(),
            {},
            random.Random(1),
            lambda _: (),
            Instant(0.0, 0),
        )

    def leaves(self, node: int, message: PeerMessage) -> None:
        self.checks.on_send(self.facts[node], message, self.replica)

    def arrives(self, node: int, sender: Voter, message: PeerMessage) -> None:
        self.checks.before_event(self.facts[node], Received(sender, message), self.replica)

    def confirms(self, answer: HeartbeatAnswer) -> None:
        """Let node 2 answer a heartbeat of node 1, which hears it."""
        self.leaves(2, answer)
        self.arrives(1, VOTERS[1], answer)

    def all_are_willing(self, node: int) -> None:
        """Let a node win the pre-vote: every other voter reports that it has no leader."""
        self.leaves(node, Heartbeat(1, BALLOT_ZERO, False, 0))
        for voter in VOTERS:
            if voter.node != node:
                answer = HeartbeatAnswer(1, BALLOT_ZERO, BALLOT_ZERO, True, 0, 0)
                self.arrives(node, voter, answer)

    def writes(self, node: int, *records: Record) -> None:
        if any(isinstance(record, IssuedRecord) for record in records):
            self.all_are_willing(node)
        self.checks.on_staged(self.facts[node], records, self.replica)
        self.checks.on_durable(self.facts[node], records)

    def wins(self, ballot: Ballot, *reports: Report) -> None:
        """Let a ballot go through phase 1 properly."""
        node = ballot.node
        self.writes(node, IssuedRecord(ballot))
        self.leaves(node, Prepare(ballot, 0))
        for voter in VOTERS[:2]:
            self.arrives(ballot.node, voter, Promise(ballot, 0, None, 0, 0, 0, reports))

    def proposes(self, ballot: Ballot, slot: int, value: Value) -> None:
        self.leaves(ballot.node, Accept(ballot, slot, value, 0))

    def chooses(self, ballot: Ballot, slot: int, value: Value) -> None:
        self.proposes(ballot, slot, value)
        for node in (1, 2):
            self.writes(node, AcceptedRecord(ballot, slot, value))

    def runs(self, node: int, slot: int, *words: bytes, result: bytes = b"") -> None:
        command = operation(*words)
        at = Stamp(slot, 0, 1)
        self.checks.machines.on_apply(
            self.facts[node], REGISTERS_MACHINE, at, command, result, False
        )


def choose_change(stage: ScriptedCluster, slot: int, configuration: Configuration) -> None:
    """Let a change of the configuration be chosen, whose new voters have caught up."""
    for voter in configuration.voters:
        answer = HeartbeatAnswer(1, BALLOT_ZERO, BALLOT_ZERO, True, 0, 0)
        stage.arrives(1, voter, answer)
    for below in range(stage.checks.ledger.chosen_through + 1, slot):
        stage.chooses(LOW, below, Value(below, b"%d" % below))
    stage.chooses(LOW, slot, Value(None, b"", Change(configuration)))


@contextmanager
def violates(number: int) -> Iterator[None]:
    """Expect a violation of invariant ``number``."""
    with pytest.raises(Violation) as caught:
        yield
    assert caught.value.number == number, caught.value.text
