"""A restored cluster accepts no command while one disk alone would store it."""

from __future__ import annotations

from jepsen_like.deploy_sim.cluster import (
    CLIENT,
    COMMON,
    STORE,
    DeployedCluster,
    make_configuration,
)
from paxos.core.messages import Overloaded, Reconfigure, Settle, Settled, Status, TransferLeader

REASON = "only one disk"


def restore():
    """Return a cluster of one voter and two learners, all of which hold commands."""
    cluster = DeployedCluster(make_configuration("vll"))
    cluster.wait(3)
    for replica in cluster.replicas.values():
        replica.submissions.sole_copy_reason = REASON
    return cluster


def reconfigure(cluster, parts, *lost):
    version = cluster.configuration(1).version + 1
    cluster.send_admin(cluster.leader, Reconfigure(1, make_configuration(parts, version=version)))
    run(cluster, *lost)
    assert cluster.configuration(1).version == version


def run(cluster, *lost):
    cluster.run(0.5, lambda each: not isinstance(each.message, lost))


def is_held(cluster, *lost):
    number = cluster.write(COMMON, STORE)
    run(cluster, *lost)
    reasons = [
        reply.reason
        for _, _, reply in cluster.replies
        if isinstance(reply, Overloaded) and reply.first == number
    ]
    assert (cluster.outcome(number) is None) == bool(reasons)
    return reasons == [REASON]


def test_commands_wait_until_the_new_voters_store_the_log():
    cluster = restore()
    assert is_held(cluster)
    reconfigure(cluster, "vvv", Settled)
    assert is_held(cluster, Settled)
    run(cluster)
    assert not is_held(cluster)


def test_change_that_adds_no_voter_does_not_end_the_hold():
    cluster = restore()
    reconfigure(cluster, "vl-")
    assert cluster.replicas[1].administration.settled
    assert is_held(cluster)


def test_held_cluster_opens_sessions_and_serves_reads():
    cluster = restore()
    assert cluster.open_session(1, CLIENT + 1)
    number = cluster.read(1, machine=STORE)
    run(cluster)
    assert cluster.outcome(number) == (Status.DONE, b"")


def test_peer_that_leads_before_the_change_has_settled_holds_commands_too():
    cluster = restore()
    reconfigure(cluster, "vvv", Settle)
    cluster.drop(lambda each: isinstance(each.message, Settle))
    cluster.send_admin(1, TransferLeader(2, 2))
    run(cluster, Settle)
    assert cluster.leader == 2
    assert is_held(cluster, Settle)
    cluster.drop(lambda each: isinstance(each.message, Settle))
    run(cluster)
    assert not is_held(cluster)


def test_hold_does_not_return_if_another_leader_shrinks_the_cluster_to_the_restored_node():
    cluster = restore()
    reconfigure(cluster, "vvv", Settled)
    cluster.drop(lambda each: isinstance(each.message, Settled))
    cluster.send_admin(1, TransferLeader(2, 2))
    run(cluster, Settled)
    reconfigure(cluster, "vll")
    run(cluster)
    assert cluster.leader == 1
    assert not is_held(cluster)
