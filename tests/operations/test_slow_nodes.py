"""``paxos doctor`` names a node that is slower than its peers, and no node of a busy cluster."""

from __future__ import annotations

from itertools import accumulate

import pytest

from paxos.codec.configuration_json import configuration_fields
from paxos.core.config import Configuration, Governing, Member, Part
from paxos.core.consensus.quorum import Quorums
from paxos.core.ids import Voter
from paxos.operations.slow_nodes import check_slow_nodes

VOTERS = [Voter(node, node) for node in (1, 2, 3)]
FAST, SLOW = [(100, 1.0)] * 6, [(100, 4.0)] * 6
"""The slots and the apply seconds of consecutive intervals of 5 s."""


def status(node, intervals=(), round_trips_s=None, *, first_slot=0, members=None):
    """Return a node's status. Node 1 leads, and ``members`` has the fields that are not default."""
    slots = accumulate((count for count, _ in intervals), initial=0)
    times = accumulate((seconds for _, seconds in intervals), initial=0.0)
    applied = [
        [5.0 * (len(intervals) - index), first_slot + count, count, seconds]
        for index, (count, seconds) in enumerate(zip(slots, times, strict=True))
    ]
    all_members = tuple(Member(*each, **(members or {}).get(each.node, {})) for each in VOTERS)
    configuration = Configuration(1, Quorums.majority(VOTERS), all_members)
    return {
        "node": node,
        "role": "leader" if node == 1 else "follower",
        "is_edge": False,
        "configuration": configuration_fields(Governing(1, configuration)),
        "speed": {"applied": applied, "round_trips_s": round_trips_s or {}, "peer_delays": {}},
    }


def problems(*documents):
    (result,) = check_slow_nodes(documents)
    return [f"{each.text}; {each.remedy}" for each in result.diagnostics]


def test_leader_that_has_become_slow_is_named_with_a_transfer():
    (text,) = problems(status(1, FAST * 9 + SLOW), status(2, FAST * 10), status(3, FAST * 10))
    assert "node 1 applies" in text
    assert "24.0 s for commands that took its peers 6.0 s" in text
    assert "paxos transfer-leader" in text


def test_follower_that_lagged_behind_a_batch_job_is_named_beside_a_witness():
    leader, follower = [(300, 5.0)] * 2 + [(0, 0.0)] * 9, [(100, 5.0)] * 6 + [(0, 0.0)] * 5
    (text,) = problems(status(1, leader), status(2, follower), status(3))
    assert "node 2 applies" in text
    assert "failover" in text


@pytest.mark.parametrize(
    ("own", "peers"),
    [
        pytest.param(SLOW, SLOW, id="all are busy"),
        pytest.param(SLOW, [(100, 2.0)] * 6, id="shared core"),
        pytest.param([(100, 0.5)] * 60, [(100, 0.05)] * 60, id="nearly idle"),
        pytest.param([(100, 1.3), (100, 30.0), (100, 1.3)], FAST, id="one pause"),
        pytest.param([(0, 0.0)] * 6 + SLOW, SLOW + FAST, id="same commands later"),
    ],
)
def test_healthy_node_is_not_named(own, peers):
    assert not problems(status(1, peers), status(2, own), status(3, peers))


def test_peer_that_skipped_the_slow_commands_does_not_seem_faster():
    restarted, restored = status(2, FAST, first_slot=600), status(3)
    restored["speed"]["applied"] = [[60.0, 0, 0, 0.0], [0.0, 1200, 50, 0.1]]
    assert not problems(status(1, SLOW + FAST), restarted)
    assert not problems(status(1, SLOW + FAST), restored)


@pytest.mark.parametrize(
    ("one_two", "one_three", "two_three", "members", "successor"),
    [
        pytest.param(0.3, 0.3, 0.001, {}, 2, id="distant leader"),
        pytest.param(0.3, 0.3, 0.001, {2: {"part": Part.WITNESS}}, 3, id="witness cannot lead"),
        pytest.param(0.3, 0.3, 0.001, {1: {"priority": 1}}, None, id="preferred leader"),
        pytest.param(0.001, 0.3, 0.3, {}, None, id="distant follower"),
        pytest.param(0.3, 0.3, 0.15, {}, None, id="all are distant"),
        pytest.param(0.05, 0.05, 0.001, {}, None, id="busy machine"),
    ],
)
def test_round_trips_suggest_a_successor_only_if_it_is_much_nearer(
    one_two, one_three, two_three, members, successor
):
    texts = problems(
        status(1, (), {"2": one_two, "3": one_three}, members=members),
        status(2, (), {"1": one_two, "3": two_three}),
        status(3, (), {"1": one_three, "2": two_three}),
    )
    assert [f"--to {successor}`" in text for text in texts] == [True] * bool(successor)


def leader_that_saw(*fractions):
    """Return the leader's status, given the user code and transfer fractions of nodes 2 and 3."""
    leader = status(1)
    for node, (user_code, transfer) in enumerate(fractions, 2):
        leader["speed"]["peer_delays"][str(node)] = {"user_code": user_code, "transfer": transfer}
    return leader


def test_busy_follower_is_judged_by_its_peers_only_if_it_does_not_respond():
    leader = leader_that_saw((0, 0), (0.9, 0.1))
    (text,) = problems(leader, status(2))
    assert "node 3 is too slow to respond" in text
    assert "CPU" in text
    assert problems(leader) == [text]
    assert not problems(leader, status(2), status(3))


@pytest.mark.parametrize(
    ("other", "fetching", "is_named"),
    [
        pytest.param((0, 0.1), None, True, id="other link is fast"),
        pytest.param((0, 0.4), None, False, id="all links are full"),
        pytest.param((0.9, 0), None, False, id="user code hides the other link"),
        pytest.param((0, 0), {"from": 1}, False, id="snapshot download"),
    ],
)
def test_link_is_named_only_if_another_keeps_up_with_the_same_data(other, fetching, is_named):
    texts = problems(
        leader_that_saw(other, (0, 0.6)), status(2), status(3) | {"fetching": fetching}
    )
    assert ["link to node 3 is slow" in text for text in texts] == [True] * is_named
