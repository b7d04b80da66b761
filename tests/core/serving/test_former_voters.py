"""Only its own voters confirm a slot, and yet no ordinary membership change waits for good."""

from __future__ import annotations

from dataclasses import replace
from random import Random

import pytest

from jepsen_like.deploy_sim.cluster import (
    COMMON,
    RARE,
    STORE,
    Journal,
    TimedJournal,
    make_configuration,
)
from paxos.core.messages import Reconfigure, Status
from paxos.core.serving.confirmation import votes
from paxos.core.serving.confirmation.coordinator import REPEAT_HEARTBEATS
from paxos.core.serving.confirmation.former_voters import ABSENT_HEARTBEATS
from paxos.core.serving.confirmation.gate import DISAGREEMENT_TEXT
from tests.core.serving.confirming_cluster import Cluster, done, is_no_vote, make_active

HOLD_HEARTBEATS = ABSENT_HEARTBEATS + 15
"""Enough for an election too."""

CHANGES = [
    ("vv", "v-"),
    ("vv", "-v"),
    ("vvv", "v--"),
    ("vvv", "--v"),
    ("vvv", "lvl"),
    ("vvvvv", "--vvv"),
    ("vvwl", "v--v"),
    ("vl", "-v"),
    ("vvvlll", "---vvv"),
]


def change(cluster, parts, **fields):
    version = cluster.configuration(cluster.leader).version + 1
    configuration = replace(make_configuration(parts, version=version), **fields)
    cluster.send_admin(cluster.leader, Reconfigure(version, configuration))


def is_settled(cluster):
    return Status.DONE in [each.status for each in cluster.admin_responses()]


def wipe_removed(cluster, parts):
    for node, part in enumerate(parts, 1):
        if part in "-l":
            cluster.kill(node)


def restart_all(cluster):
    nodes = sorted(cluster.replicas)
    for node in nodes:
        cluster.kill(node)
    for node in nodes:
        cluster.deploy(node, cluster.codes[node])
    cluster.wait(HOLD_HEARTBEATS)


def assert_serves(cluster):
    assert cluster.ask()[0] == Status.DONE
    assert not any(each.absent_voters for each in cluster.statuses().values())
    assert cluster.traces.deviation is None


# --- ordinary changes ---


def change_under_load(before, after, seed):
    """Wipe the removed nodes as soon as the change is reported, while messages are in flight."""
    rng = Random(seed)
    journal = rng.choice((Journal, TimedJournal))
    cluster = Cluster(before, is_default=True, seed=seed, journal=journal)
    change(cluster, after)
    for _ in range(2000):
        if is_settled(cluster):
            break
        if rng.random() < 0.5:
            cluster.write(COMMON)
        slow = rng.choice(list(cluster.codes))
        cluster.deliver(lambda m, slow=slow: cluster.is_connected(m) and slow not in m[:2])
        if rng.random() < 0.2:
            cluster.deliver(cluster.is_connected)
            cluster.advance(0.03)
    else:
        pytest.fail("the change was not settled")
    wipe_removed(cluster, after)
    if rng.random() < 0.5:
        restart_all(cluster)
    cluster.wait(HOLD_HEARTBEATS)
    assert_serves(cluster)


@pytest.mark.parametrize(("before", "after"), CHANGES)
def test_removed_voters_can_be_wiped_as_soon_as_the_change_is_reported(before, after):
    change_under_load(before, after, 0)


@pytest.mark.slow
@pytest.mark.uncounted
@pytest.mark.parametrize(("before", "after"), CHANGES)
def test_no_schedule_lets_a_reported_change_need_its_former_voters(before, after, first_seed):
    for seed in range(first_seed, first_seed + 10):
        change_under_load(before, after, seed)


def test_removed_voters_are_kept_until_their_votes_arrive():
    cluster = make_active("vvvlll")
    cluster.loses_votes = True
    cluster.write(COMMON)
    change(cluster, "---vvv")
    cluster.wait(5)
    former = cluster.replicas[4].confirmation.former
    assert ([each.node for each in former.removed], is_settled(cluster)) == ([1, 2, 3], False)
    cluster.loses_votes = False
    cluster.wait(REPEAT_HEARTBEATS + 2)
    assert (former.removed, is_settled(cluster)) == ((), True)


def test_former_voters_confirm_no_slot_of_the_new_ones():
    cluster = make_active("vvvll")
    leader = cluster.replicas[cluster.first]
    before = cluster.ask_without_votes()
    change(
        cluster,
        "".join("l" if n in (cluster.second, cluster.third) else "v" for n in cluster.codes),
    )
    cluster.settle(is_no_vote)
    after = cluster.ask_without_votes()
    cluster.run(0.2, is_no_vote)  # the former voters apply it too, and their earlier votes are lost
    cluster.run(
        0.3, lambda m: is_no_vote(m) or (m.source in (1, 2, 3) and m.target == cluster.first)
    )
    assert leader.confirmation.votes.through == leader.agreement.configurations.latest_first - 1
    assert (cluster.outcome(before), cluster.outcome(after)) == (done(b"."), None)


@pytest.mark.parametrize("parts", ["vv", "vvv"])
def test_no_ops_of_a_change_need_no_former_voter(parts):
    cluster = make_active(parts)
    change(cluster, "".join("v" if n == cluster.first else "-" for n in cluster.codes))
    cluster.settle(is_no_vote)
    cluster.kill(cluster.second), cluster.kill(cluster.third)
    assert_serves(cluster)


def test_outvoted_node_does_not_let_a_change_be_reported_before_its_slots_are_confirmed():
    cluster = make_active("vvvl")
    cluster.deploy(cluster.third, b"b")
    cluster.wait(3)
    assert cluster.ask(RARE) == done(b"a")
    cluster.loses_votes = True
    cluster.write(COMMON)
    parts = "".join("-" if n == cluster.second else "v" for n in cluster.codes)
    change(cluster, parts)
    cluster.wait(3)
    assert not is_settled(cluster)
    cluster.loses_votes = False
    cluster.wait(3)
    assert is_settled(cluster)
    wipe_removed(cluster, parts)
    assert_serves(cluster)


def test_cluster_without_records_of_its_votes_restarts_after_every_voter_was_replaced():
    cluster = make_active("vvvlll")
    cluster.ask()
    change(cluster, "---vvv")
    cluster.wait(15)
    wipe_removed(cluster, "---")
    for node in (4, 5, 6):
        cluster.kill(node)
    cluster.records.clear()
    for node in (4, 5, 6):
        cluster.deploy(node, b"a")
    cluster.wait(HOLD_HEARTBEATS)
    assert cluster.ask() == done(b"..")


def test_first_users_machine_serves_after_every_voter_was_replaced():
    class Store(Cluster):
        has_app = False

        def _confirmation_setup(self, node):
            setup = super()._confirmation_setup(node)
            return setup if self.has_app else setup._replace(machines=frozenset())

    cluster = Store("vvvlll", is_default=True, journal=TimedJournal)
    cluster.ask(machine=STORE)
    change(cluster, "---vvv")
    cluster.wait(15)
    wipe_removed(cluster, "---")
    assert not cluster.statuses()
    cluster.has_app = True
    restart_all(cluster)
    assert cluster.ask() == done(b".")


@pytest.mark.parametrize("parts", ["vvvv", "lvvv", "vvv-"])
def test_change_that_removes_no_voter_takes_no_snapshot(parts):
    cluster = make_active("vvvl")
    change(cluster, parts)
    cluster.wait(15)
    assert is_settled(cluster)
    assert not cluster.snapshots


# --- a change that loses its former voters ---


def lose_former_majority(is_shrink=False, write_quorum=0):
    """The first two nodes confirm "a" and stop. The others run "b", and know nothing of that."""
    cluster = make_active("vvvl", write_quorum=write_quorum)
    for node in (cluster.third, 4):
        cluster.deploy(node, b"b")
        cluster.wait(3)

    def hides_votes(m):
        return is_no_vote(m) or {m.source, m.target} == {cluster.first, cluster.second}

    number = cluster.write(RARE)
    cluster.settle(hides_votes)
    assert cluster.outcome(number) == done(b"a")
    kept = [cluster.third] if is_shrink else [cluster.first, cluster.third, 4]
    change(cluster, "".join("v" if n in kept else "-" for n in cluster.codes))
    cluster.run(0.5, hides_votes)
    assert cluster.configuration(cluster.third).version == 2
    assert not is_settled(cluster)
    return cluster


def stop_former_majority(cluster):
    cluster.kill(cluster.first), cluster.kill(cluster.second)
    cluster.wait(HOLD_HEARTBEATS)


def test_change_is_settled_only_once_the_new_voters_know_what_the_former_ones_confirmed():
    cluster = lose_former_majority()
    cluster.wait(REPEAT_HEARTBEATS)
    assert is_settled(cluster)
    stop_former_majority(cluster)
    assert cluster.ask() == done(b"a.")  # from the snapshot of the change, not from their own code
    assert cluster.traces.deviation is None


@pytest.mark.parametrize("is_shrink", [False, True])
@pytest.mark.parametrize("restarts", [False, True])
def test_new_voters_do_not_contradict_an_absent_former_majority(is_shrink, restarts):
    cluster = lose_former_majority(is_shrink)
    if is_shrink:
        cluster.kill(4)
    stop_former_majority(cluster)
    if restarts:
        cluster.ask(machine=STORE)  # its record makes the last decisions durable
        restart_all(cluster)
    status, text = cluster.ask()
    absent = tuple(sorted((cluster.first, cluster.second)))
    assert status == Status.REFUSED
    for fact in ("former voters", "n{}, n{}".format(*absent), "paxos status", DISAGREEMENT_TEXT):
        assert fact in text.decode()
    assert cluster.statuses()[cluster.third].absent_voters == absent
    assert not cluster.replicas[cluster.leader].administration.settled
    assert cluster.ask(machine=STORE)[0] == Status.DONE
    assert cluster.traces.deviation is None


def test_removed_voter_that_returns_ends_the_hold():
    cluster = make_active("vvvl")
    cluster.ask_without_votes()
    change(cluster, "".join("-" if n == cluster.second else "v" for n in cluster.codes))
    cluster.run(0.5, is_no_vote)
    cluster.kill(cluster.third), cluster.kill(cluster.second)
    cluster.wait(HOLD_HEARTBEATS)
    assert cluster.ask()[0] == Status.REFUSED
    cluster.deploy(cluster.second, b"a")
    cluster.wait(10)
    assert_serves(cluster)
    assert is_settled(cluster)


@pytest.mark.parametrize("is_shrink", [False, True])
def test_operator_can_go_on_without_the_former_voters_and_hears_of_the_risk(is_shrink):
    cluster = lose_former_majority(is_shrink)
    stop_former_majority(cluster)
    (loss,) = cluster.keep(cluster.third)
    assert "may have confirmed and returned other results" in loss
    assert cluster.ask() == done(b"b.")
    assert cluster.replicas[cluster.leader].administration.settled
    assert cluster.traces.deviation is None


def test_fallback_of_a_small_write_quorum_ends_with_its_configuration():
    cluster = make_active(write_quorum=1)
    leader = cluster.replicas[cluster.first]
    cluster.ask_without_votes()
    change(cluster, "vvv")
    cluster.settle(is_no_vote)
    cluster.ask_without_votes()
    counter, follower = leader.confirmation.votes, cluster.identity[cluster.second]
    counter.on_vote(follower, counter.vote)
    counter.count_write_quorum({cluster.identity[cluster.first]})
    assert counter.through == leader.agreement.configurations.latest_first - 1 < counter.vote.slot


def test_fallback_with_majority_quorums_deviates_from_the_specification(monkeypatch):
    cluster = lose_former_majority()
    monkeypatch.setattr(votes, "allows_fallback", lambda *_: True)
    stop_former_majority(cluster)
    assert cluster.traces.deviation.rule == "majorities_have_no_fallback"


def test_voters_from_before_the_feature_level_are_not_needed():
    old = 10
    cluster = Cluster("vvvlll", feature=old)
    cluster.ask()
    change(cluster, "---vvv", feature=old)
    cluster.wait(15)
    wipe_removed(cluster, "---")
    cluster.upgrade()
    assert_serves(cluster)
