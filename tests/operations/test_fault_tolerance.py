"""A cluster must tolerate what its peer list promises."""

from __future__ import annotations

import pytest

from paxos.codec.configuration_json import configuration_fields
from paxos.core.config import Configuration, Governing
from paxos.core.consensus.quorum import Quorums, QuorumSets
from paxos.core.ids import Voter
from paxos.operations.diagnostics import _check_fault_tolerance
from paxos.operations.fault_tolerance import tolerated_failures

A, B, C, *_ = VOTERS = [Voter(node, node) for node in range(1, 6)]


def sets(*quorums):
    return frozenset(map(frozenset, quorums))


@pytest.mark.parametrize(
    ("quorums", "count"),
    [
        (Quorums.majority([A, B]), 0),
        (Quorums.majority(VOTERS), 2),
        (Quorums(frozenset(VOTERS), 4, 2), 1),
        (QuorumSets(frozenset([A, B, C]), *[sets([A, B], [A, C])] * 2), 0),
        (QuorumSets(frozenset([A, B, C]), *[sets([A, B], [A, C], [B, C])] * 2), 1),
    ],
)
def test_tolerance_is_that_of_the_worst_failures(quorums, count):
    assert tolerated_failures(quorums) == count


@pytest.mark.parametrize(
    ("voters", "peer_counts", "is_urgent"),
    [
        (1, [3, 3], True),
        (2, [1, 3], True),
        (3, [5], True),
        (3, [4], False),
        (1, [2], False),
        (5, [3], False),
        (1, [None], False),
    ],
)
def test_check_fails_with_fewer_voters_than_any_peer_list_promises(voters, peer_counts, is_urgent):
    configuration = Configuration(1, Quorums.majority(VOTERS[:voters]))
    document = {
        "configuration": configuration_fields(Governing(1, configuration)),
        "nodes": [{"node": 1, "formation": count and {"peers": count}} for count in peer_counts],
    }
    assert [each.is_urgent for each in _check_fault_tolerance(document)] == [True] * is_urgent
