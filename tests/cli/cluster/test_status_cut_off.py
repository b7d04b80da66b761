"""What ``paxos status --check`` says of a voter that responds, but is cut off from the leader."""

from __future__ import annotations

import pytest

from paxos.cli.cluster import status
from paxos.net.handshake import WAITING_PREFIX
from paxos.operations import cut_off
from tests.cli.cluster.node_statuses import answer, silent
from tests.cli.replicas import paxos

NO_QUORUM = (
    "cluster c has no quorum: 0 of 3 voters are running (tcp://a:1: timed out). To keep this"
    " cluster, start the others. If their data is lost for good, see `paxos recover --help`"
)


def cluster(part="voter", heard=(2, 3), **third):
    """Return the responses of three nodes that node 1 leads, with other fields for node 3."""
    members = [{"node": n, "part": part if n == 3 else "voter"} for n in (1, 2, 3)]
    responses = [answer(1, 7, 7, "leader"), answer(2, 7, 7), answer(3, 7, 7)]
    for each in responses:
        each.document.update(leader=1, peers=[1], configuration={"version": 1, "members": members})
    responses[0].document["lags"] = dict.fromkeys(map(str, heard), 0)
    responses[2].document.update(third)
    return responses


@pytest.fixture
def check(monkeypatch):
    def run_check(*rounds):
        monkeypatch.setattr(cut_off, "RECONNECT_WAIT_S", 60 if rounds[1:] else 0)
        results = {status.fetch_statuses: iter(rounds), status.read_held_sites: iter([{}])}
        monkeypatch.setattr(status, "run", lambda function, *_: next(results[function]))
        return paxos("status", "--endpoints", "tcp://127.0.0.1:7001", "--check")

    return run_check


@pytest.mark.parametrize("part", ["voter", "witness"])
@pytest.mark.parametrize(
    "fault",
    [
        {"leader": 0},
        {"heard": [2]},
        {"leader": 3, "role": "leader", "ballot": "3.3", "lags": {}},
    ],
    ids=["hears no leader", "is not heard", "was deposed"],
)
def test_check_with_a_voter_that_is_cut_off_exits_1(check, part, fault):
    result = check(cluster(part, **fault))
    assert result.exit_code == 1
    assert "node 3 responds, but is cut off from the leader, node 1" in result.stderr


def test_check_with_a_learner_that_is_cut_off_exits_0(check):
    assert check(cluster("learner", heard=[2], leader=0)).exit_code == 0


def test_check_just_after_a_restart_waits_for_the_connection_and_exits_0(check):
    result = check(cluster(heard=[2], leader=0), cluster())
    assert (result.exit_code, result.stderr) == (0, "")


@pytest.mark.parametrize("has_log", [True, False])
def test_status_with_a_leader_does_not_suggest_recovery(check, has_log):
    responses = cluster(heard=[2], leader=0, formation={"waiting": NO_QUORUM})
    if not has_log:
        responses[2] = silent(3)._replace(reason=WAITING_PREFIX + NO_QUORUM)
    result = check(responses)
    assert result.exit_code == 1
    assert "tcp://a:1: timed out" in result.stderr
    assert "paxos recover" not in result.stderr


def test_status_that_reaches_only_a_follower_does_not_say_that_writes_are_blocked(check):
    result = check([silent(1), silent(2), cluster()[2]])
    assert result.exit_code == 1
    assert "follow node 1" in result.stderr
    assert "writes are blocked" not in result.stderr


def test_status_without_a_leader_suggests_recovery(check):
    third = cluster(leader=0, peers=[], formation={"waiting": NO_QUORUM})[2]
    assert "paxos recover" in check([silent(1), silent(2), third]).stderr
