"""Every source of decisions reaches the log, the configurations and the peers in the same way."""

from __future__ import annotations

from collections import Counter

import pytest

from paxos.core.config import Change, Configuration, Configurations, Governing
from paxos.core.consensus.agreement import Agreement
from paxos.core.consensus.ballot import BALLOT_ZERO, Ballot
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.records import Recovered
from paxos.core.consensus.value import Value
from paxos.core.ids import Voter
from paxos.core.limits import DEFAULT_LIMITS, DEFAULT_TIMING
from paxos.core.messages import Accept, Accepted, Decided

VOTERS = tuple(Voter(node, 100 + node) for node in range(1, 6))
FIRST = Configuration(1, Quorums.majority(VOTERS))
SECOND = Configuration(2, Quorums.majority(VOTERS[2:]))
V, W, CHANGE = Value(1, b"v"), Value(2, b"w"), Value(None, b"", Change(SECOND))
LOW, HIGH = Ballot(1, 1), Ballot(2, 2)
ALPHA = 4


def make_follower() -> Agreement:
    configurations = Configurations(FIRST, ALPHA)
    return Agreement(
        VOTERS[4], True, configurations, Recovered(), DEFAULT_LIMITS, DEFAULT_TIMING, Counter()
    )


def accept(agreement: Agreement, ballot: Ballot, value: Value) -> None:
    assert agreement.on_accept(
        VOTERS[ballot.node - 1], Accept(ballot, 1, value, 0), BALLOT_ZERO, []
    )


def fill_by_watermark(agreement: Agreement):
    accept(agreement, LOW, V)
    return agreement.on_watermark(LOW, 1)


@pytest.mark.parametrize(
    "fill_gap",
    [
        lambda agreement: agreement.on_decided(Decided(1, (V,), 2)),
        lambda agreement: agreement.install(1, [Governing(1, FIRST)]),
        fill_by_watermark,
    ],
    ids=["catch-up", "snapshot", "watermark"],
)
def test_change_above_a_gap_takes_effect_however_the_gap_is_filled(fill_gap):
    agreement = make_follower()
    agreement.on_decided(Decided(2, (CHANGE,), 0))
    assert agreement.configurations.latest == FIRST
    assert fill_gap(agreement).ready[-1] == (2, CHANGE)
    assert [agreement.configurations.at(1 + ALPHA + n) for n in (0, 1)] == [FIRST, SECOND]


def test_peers_get_the_decided_value_and_not_the_one_that_lost():
    agreement = make_follower()
    accept(agreement, LOW, V)
    agreement.on_decided(Decided(1, (W,), 1))
    assert agreement.decided_values_after(0) == (W,)


def test_follower_does_not_add_up_the_votes_of_two_ballots():
    agreement = make_follower()
    agreement.on_accepted(VOTERS[0], Accepted(LOW, 1, 0))
    accept(agreement, HIGH, W)
    for voter in (VOTERS[1], VOTERS[4]):
        assert agreement.on_accepted(voter, Accepted(HIGH, 1, 0)) is None
    assert agreement.on_accepted(VOTERS[2], Accepted(HIGH, 1, 0)).ready == [(1, W)]
