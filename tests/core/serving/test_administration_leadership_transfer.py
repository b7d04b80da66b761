"""Leadership transfer: on request, by priority, and to ineligible targets."""

from __future__ import annotations

import dataclasses

import pytest

from paxos.core.config import Configuration, Member, Part
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.quorum import Quorums
from paxos.core.events import ClientGone, DiskFull, Received
from paxos.core.ids import NodeId
from paxos.core.messages import (
    OpenSession,
    Reconfigure,
    Redirect,
    Status,
    TakeOver,
    TransferLeader,
)
from paxos.testing.stepped import InFlightMessage, SteppedCluster
from tests.core.consensus.membership_helpers import complete_change, member_roles, started


def others(cluster: SteppedCluster, leader: NodeId) -> list[NodeId]:
    return [node for node in cluster.replicas if node != leader]


def not_take_over(transit: InFlightMessage) -> bool:
    return not isinstance(transit.message, TakeOver)


@pytest.mark.parametrize("named", [True, False])
def test_leadership_is_transferred_to_the_named_or_an_automatic_target(named: bool) -> None:
    cluster, leader = started()
    target = others(cluster, leader)[1]
    cluster.send_admin(leader, TransferLeader(1, target if named else 0))
    cluster.run(0.2)
    (new,) = cluster.leaders()
    assert new == target if named else new != leader
    (answer,) = cluster.admin_responses()
    assert answer.status == Status.DONE
    assert f"n{new} takes over" in answer.text
    ballot = cluster.replicas[new].proposer.ballot
    cluster.run(3.0)  # and there it stays
    assert cluster.replicas[new].proposer.ballot == ballot


def test_write_during_a_leadership_transfer_is_decided() -> None:
    """The old leader serves until preempted, and the new one proposes what was in flight."""
    cluster, leader = started()
    target = others(cluster, leader)[0]
    cluster.send_admin(leader, TransferLeader(1, target))
    cluster.submit(leader, 7, OpenSession(1))
    assert cluster.leaders() == [leader]
    cluster.run(0.5)
    assert cluster.leaders() == [target]
    assert cluster.replicas[target].learner.decided_through == 1


def test_transfer_to_the_current_leader_succeeds_immediately() -> None:
    cluster, leader = started()
    cluster.send_admin(leader, TransferLeader(1, leader))
    assert [answer.status for answer in cluster.admin_responses()] == [Status.DONE]
    cluster.send_admin(others(cluster, leader)[0], TransferLeader(2, 0))
    assert cluster.replies[-1][2] == Redirect(leader)


def test_transfer_to_a_learner_nonmember_or_unreachable_node_is_rejected() -> None:
    cluster, leader = started()
    cluster.join(4)
    complete_change(cluster, member_roles((1, 2, 3), (4,)))
    down = others(cluster, leader)[0]
    cluster.stop(down)
    cluster.run(1.0)
    cluster.replies.clear()
    for number, node in enumerate((4, 9, down)):
        cluster.send_admin(leader, TransferLeader(number, node))
    answers = cluster.admin_responses()
    assert [answer.status for answer in answers] == [Status.REFUSED] * 3
    able = next(node for node in others(cluster, leader) if node != 4)
    assert f"n{down} cannot lead now" in answers[-1].text
    assert f"(at present: n{able})" in answers[-1].text
    cluster.stop(able)
    cluster.run(0.6, lambda t: True)
    assert cluster.leaders() == []


def test_transfer_without_an_eligible_target_is_rejected() -> None:
    cluster = SteppedCluster(voters=(1,))
    cluster.run(2.0)
    cluster.send_admin(1, TransferLeader(1, 0))
    (answer,) = cluster.admin_responses()
    assert "no other node can lead" in answer.text


def test_timed_out_transfer_fails_and_keeps_the_leader() -> None:
    cluster, leader = started()
    first, second = others(cluster, leader)
    cluster.send_admin(leader, TransferLeader(1, first))
    cluster.send_admin(leader, TransferLeader(2, second))
    cluster.send_admin(leader, TransferLeader(3, first), client=78)
    (refused,) = cluster.admin_responses()
    assert (refused.number, refused.status) == (2, Status.REFUSED)
    assert f"already being transferred to n{first}" in refused.text
    cluster.handle(leader, ClientGone(78))
    cluster.run(5.5, not_take_over)
    late = cluster.admin_responses()[1:]
    assert [(answer.number, answer.status) for answer in late] == [(1, Status.REFUSED)]
    assert cluster.leaders() == [leader]
    cluster.run(0.5)
    assert cluster.leaders() == [leader]


def test_pending_transfer_is_redirected_when_the_leader_steps_down() -> None:
    cluster, leader = started()
    cluster.send_admin(leader, TransferLeader(1, others(cluster, leader)[0]))
    cluster.messages.clear()
    cluster.handle(leader, DiskFull(True))
    assert [type(answer) for *_, answer in cluster.replies] == [Redirect]


def test_take_over_message_that_is_stale_or_not_from_the_leader_is_dropped() -> None:
    cluster, leader = started()
    target, other = others(cluster, leader)
    ballot = cluster.replicas[leader].proposer.ballot
    for sender, named in ((other, ballot), (leader, Ballot(0, leader))):
        take_over = Received(cluster.identity[sender], TakeOver(named))
        cluster.handle(target, take_over)
    cluster.handle(target, DiskFull(True))
    cluster.handle(target, Received(cluster.identity[leader], TakeOver(ballot)))
    cluster.handle(target, DiskFull(False))
    dropped = cluster.replicas[target].status(cluster.now).dropped
    assert dropped == {"not to take over now": 3}
    assert cluster.replicas[target].proposer.issued < ballot
    cluster.handle(target, Received(cluster.identity[leader], TakeOver(ballot)))
    assert cluster.replicas[target].proposer.issued > ballot
    cluster.handle(target, Received(cluster.identity[leader], TakeOver(ballot)))
    cluster.run(0.5)
    assert cluster.leaders() == [target]


# --- priorities -----------------------------------------------------------------------------------


def with_priorities(*priorities: int) -> Configuration:
    members = tuple(
        Member(node, 100 + node, Part.VOTER, "", priority)
        for node, priority in enumerate(priorities, 1)
    )
    return Configuration(1, Quorums.majority([m.voter for m in members]), members)


@pytest.mark.parametrize("seed", range(6))
def test_node_of_the_highest_priority_is_elected_first(seed: int) -> None:
    assert started(initial_configuration=with_priorities(0, 1, 2), seed=seed)[1] == 3


@pytest.mark.parametrize("seed", range(4))
def test_node_of_lower_priority_campaigns_when_the_higher_one_does_not(seed: int) -> None:
    """The preferred node is healthy but never campaigns, so the others wait for one timeout."""
    cluster, leader = started(initial_configuration=with_priorities(0, 0, 2), seed=seed)
    assert leader == 3
    cluster.handle(3, DiskFull(True))  # it steps down, and then its disk recovers
    cluster.handle(3, DiskFull(False))
    cluster.replicas[3].elector._may_campaign = False
    cluster.run(2.5)
    (new,) = cluster.leaders()
    assert new != 3


def test_leadership_moves_to_a_higher_priority_node_once_it_is_stable() -> None:
    cluster = SteppedCluster(initial_configuration=with_priorities(0, 0, 2))
    cluster.stop(3)
    cluster.run(2.0)
    (leader,) = cluster.leaders()
    for client in range(5):
        cluster.submit(leader, client, OpenSession(client))
        cluster.run(0.05)
    cluster.start(3)
    cluster.run(1.0)
    assert cluster.leaders() == [leader]  # not at once: it may be gone again
    cluster.run(2.5)
    assert cluster.leaders() == [3]
    ballot = cluster.replicas[3].proposer.ballot
    cluster.run(6.0)
    assert cluster.replicas[3].proposer.ballot == ballot


def test_priority_does_not_move_leadership_to_a_lagging_or_unhealthy_node() -> None:
    cluster = SteppedCluster(initial_configuration=with_priorities(0, 0, 2), alpha=2)
    cluster.stop(3)
    cluster.run(2.0)
    (leader,) = cluster.leaders()
    for client in range(5):
        cluster.submit(leader, client, OpenSession(client))
        cluster.run(0.05)
    cluster.start(3)
    cluster.run(4.0, lambda t: t.target != 3 or type(t.message).__name__ != "Decided")
    assert cluster.leaders() == [leader]
    cluster.handle(3, DiskFull(True))
    cluster.run(4.0)
    assert cluster.leaders() == [leader]


def prefer(cluster: SteppedCluster, leader: NodeId, target: NodeId) -> None:
    """Ask the leader to give one member alone a priority."""
    latest = cluster.configuration(leader)
    members = tuple(m._replace(priority=int(m.node == target)) for m in latest.members)
    cluster.send_admin(
        leader, Reconfigure(1, dataclasses.replace(latest, version=2, members=members))
    )


def test_priority_change_moves_leadership_during_steady_light_writes() -> None:
    """Each decision is announced by a heartbeat of its own, several times per interval."""
    cluster, leader = started()
    target = others(cluster, leader)[0]
    prefer(cluster, leader, target)
    for nonce in range(1, 100):
        cluster.submit(leader, 1, OpenSession(nonce))
        cluster.run(0.04)
    assert cluster.leaders() == [target]


def test_priority_change_moves_leadership() -> None:
    cluster, leader = started()
    target = others(cluster, leader)[0]
    prefer(cluster, leader, target)
    cluster.run(4.0)
    assert cluster.leaders() == [target]


def test_priority_change_does_not_move_leadership_until_it_completes() -> None:
    cluster, leader = started()
    target = others(cluster, leader)[0]
    prefer(cluster, leader, target)
    cluster.run(4.0, lambda t: type(t.message).__name__ != "Settled")
    assert cluster.leaders() == [leader]
