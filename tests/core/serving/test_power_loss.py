"""A node keeps to the votes on results that a power failure has made it forget."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from jepsen_like.deploy_sim.cluster import RARE, STORE
from paxos.core.messages import NO_DIGEST, StateDigest, Status
from paxos.core.serving.confirmation.power_loss import PowerLossGuard
from paxos.core.serving.confirmation.votes import ResultVotes, VoteRecord
from tests.core.serving.confirming_cluster import done, make_active


def answer_rare(parts="vvv", without=None):
    """Return a cluster whose code "a" has answered a command that other code would change."""
    cluster = make_active(parts)
    if without is not None:
        cluster.kill(getattr(cluster, without))
    assert cluster.ask(RARE) == done(b"a")
    return cluster


def restart(cluster, code, nodes=None):
    for node in nodes or list(cluster.codes):
        cluster.deploy(node, code)
    cluster.wait(20)


def assert_held(cluster):
    status, text = cluster.ask()
    assert (status, b"are held" in text) == (Status.REFUSED, True)
    assert cluster.ask(machine=STORE)[0] == Status.DONE
    assert cluster.traces.deviation is None
    return text


def assert_serves(cluster, text):
    assert cluster.ask() == done(text)
    assert cluster.traces.deviation is None


@pytest.mark.parametrize("node", ["first", "second"])
def test_one_node_with_other_code_learns_its_lost_votes_from_its_peers(node):
    cluster = make_active()
    assert cluster.ask() == done(b".")
    cluster.cut_power(node := getattr(cluster, node))
    cluster.deploy(node, b"b")
    assert cluster.statuses()[node].standing == "abstaining"
    cluster.wait(20)
    assert cluster.standings() == ["voting"] * 3
    cluster.kill(cluster.third)  # so that the next result needs its vote
    cluster.wait(20)
    assert_serves(cluster, b"..")


def test_same_code_repeats_its_lost_votes_with_any_majority():
    cluster = answer_rare()
    cluster.cut_power(*cluster.codes)
    restart(cluster, b"a", [cluster.second, cluster.third])
    assert_serves(cluster, b"a.")


@pytest.mark.parametrize("failures", [1, 2])
def test_other_code_on_all_nodes_is_held_until_one_runs_the_previous_code(failures):
    cluster = answer_rare()
    for _ in range(failures):
        cluster.cut_power(*cluster.codes)
        restart(cluster, b"b")
        assert b"power failure. Only the previous code, a," in assert_held(cluster)
        restart(cluster, b"b")
        assert_held(cluster)
    restart(cluster, b"a", [cluster.third])
    number = cluster.read(cluster.third)
    cluster.wait(2)
    assert cluster.outcome(number) == done(b"a")
    assert cluster.standings() == ["outvoted", "outvoted", "voting"]


def test_lagging_node_with_other_code_gets_no_help_from_the_majority_that_lost_power():
    cluster = answer_rare(without="third")
    cluster.cut_power(cluster.first, cluster.second)
    restart(cluster, b"b")
    assert_held(cluster)
    restart(cluster, b"a", [cluster.first])
    assert cluster.standings() == ["voting", "outvoted", "outvoted"]
    assert cluster.traces.deviation is None


def test_witness_echoes_only_the_code_whose_results_it_may_have_echoed():
    cluster = answer_rare("vvw", without="second")
    cluster.cut_power(cluster.first, cluster.third)
    restart(cluster, b"b", [cluster.second, cluster.third])
    assert_held(cluster)
    assert cluster.statuses()[cluster.third].lost_code == "a"
    restart(cluster, b"a", [cluster.first])
    assert_serves(cluster, b"a.")


def test_second_power_failure_binds_a_node_to_the_code_that_voted_last():
    cluster = make_active()
    cluster.cut_power(cluster.second)
    restart(cluster, b"b", [cluster.second])
    restart(cluster, b"b", [cluster.first, cluster.third])
    assert cluster.ask(RARE) == done(b"b")
    cluster.cut_power(*cluster.codes)
    restart(cluster, b"a")
    assert b"the previous code, b," in assert_held(cluster)


def test_node_that_has_lost_votes_holds_nothing_before_its_peers_have_connected():
    cluster = answer_rare()
    cluster.cut_power(*cluster.codes)
    restart(cluster, b"b", [cluster.first])
    assert cluster.statuses()[cluster.first].refusal == ""
    assert cluster.statuses()[cluster.first].standing == "abstaining"


def test_keeping_the_results_of_other_code_announces_the_loss_and_ends_the_hold():
    cluster = answer_rare()
    cluster.cut_power(*cluster.codes)
    restart(cluster, b"b")
    (loss,) = cluster.keep(cluster.leader)
    assert "node 1, 2, 3 has lost power" in loss
    assert_serves(cluster, b"b.")


@pytest.mark.parametrize("parts", ["vvv", "vvw"])
def test_vote_waits_until_the_log_durably_has_its_slot(parts):
    cluster = make_active(parts)
    cluster.kill(cluster.second)
    slot = cluster.replicas[cluster.first].executor.applied_through + 1
    cluster.guards[cluster.third].unsynced_slots = lambda: [slot + 1, slot]
    number = cluster.write(RARE)
    cluster.wait(2)
    assert cluster.outcome(number) is None
    cluster.guards[cluster.third].unsynced_slots = lambda: [slot + 1]
    cluster.wait(1)
    assert cluster.outcome(number) == done(b"a")


def test_node_that_cannot_record_its_code_does_not_vote():
    cluster = make_active()
    cluster.kill(cluster.second)
    cluster.deploy(cluster.third, b"b")
    guard = cluster.guards[cluster.third]
    change_code, guard.change_code = guard.change_code, lambda _: False
    number = cluster.write(b".")
    cluster.wait(2)
    assert cluster.outcome(number) is None
    guard.change_code = change_code
    cluster.wait(2)
    assert cluster.outcome(number) == done(b".")


def make_votes(guard, results):
    """Return the votes of a node that has lost all of them, and has computed ``results`` again."""
    executor = SimpleNamespace(applied_through=len(results), results_digest_at=results.get)
    return ResultVotes(None, None, executor, VoteRecord(), lambda _: True, guard)


@pytest.mark.parametrize("bound", ["lost_through", "logged_through"])
def test_outvoted_node_does_not_return_to_a_slot_whose_vote_it_may_have_lost(bound):
    """It may have echoed the confirmed history's slot 2, which its own results say nothing of."""
    votes = make_votes(PowerLossGuard("a", "a", **{bound: 2}), {1: b"1", 2: b"12", 3: b"123"})
    votes.cast()
    votes.on_confirmed(0, confirmed := StateDigest(1, b"x"))
    votes.compare_applied()
    votes.echo(StateDigest(2, b"xz"), "b", confirmed)
    assert votes.vote == StateDigest(3, b"123")
    votes.on_confirmed(0, confirmed := StateDigest(2, b"xy"))
    votes.compare_applied()
    assert votes.vote == confirmed


def test_node_with_recorded_results_echoes_other_code_only_once_it_has_voted_for_them():
    votes = make_votes(PowerLossGuard("b", None, logged_through=1), {1: b"1"})
    votes.echo(StateDigest(1, b"x"), "c", NO_DIGEST)
    assert votes.vote == NO_DIGEST
    votes.cast()
    votes.echo(echoed := StateDigest(2, b"1y"), "c", StateDigest(1, b"1"))
    assert votes.vote == echoed
