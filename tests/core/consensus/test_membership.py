"""Membership changes, end to end on a stepped cluster."""

from __future__ import annotations

import dataclasses

import pytest

from paxos.core.config import FEATURE, FEATURE_MIN, Configuration, Member, Part
from paxos.core.consensus.membership import WAITERS_MAX
from paxos.core.consensus.quorum import Quorums
from paxos.core.events import (
    ClientGone,
    PeerConnected,
    PeerDisconnected,
)
from paxos.core.ids import NodeId, Voter
from paxos.core.messages import (
    AdminAnswer,
    OpenSession,
    Reconfigure,
    Redirect,
    Settle,
    Settled,
    Status,
    TransferLeader,
)
from paxos.testing.stepped import InFlightMessage, SteppedCluster
from tests.core.consensus.membership_helpers import (
    RolesByNode,
    change,
    complete_change,
    member_roles,
    next_configuration,
    request_change,
    started,
)
from tests.core.replica_helpers import put

# --- supported changes ----------------------------------------------------------------------------


def test_member_is_added_as_learner_and_promoted_and_another_removed() -> None:
    cluster, leader = started()
    session = cluster.open_session(leader, 7)
    cluster.submit(leader, 7, put(session, 1, b"x"))
    cluster.settle()
    cluster.join(4)
    complete_change(cluster, member_roles((1, 2, 3), (4,)))
    cluster.run(0.5)
    assert cluster.replicas[4].digest() == cluster.replicas[leader].digest()
    complete_change(cluster, member_roles((1, 2, 3, 4)))
    gone = next(node for node in (1, 2, 3) if node != leader)
    kept = [node for node in (1, 2, 3, 4) if node != gone]
    complete_change(cluster, member_roles(kept, (gone,)))
    complete_change(cluster, member_roles(kept))
    cluster.wipe(gone)
    cluster.submit(leader, 7, put(session, 2, b"y"))
    cluster.run(0.5)
    assert {cluster.configuration(node).version for node in kept} == {5}
    assert len({cluster.replicas[node].digest() for node in kept}) == 1
    assert cluster.replicas[leader].status(cluster.now).settled


@pytest.mark.parametrize("alpha", [1, 2, 16])
def test_replacing_all_members_at_once_preserves_the_state(alpha: int) -> None:
    """The old and new voters may be disjoint, and no data is lost."""
    cluster, leader = started(alpha=alpha)
    session = cluster.open_session(leader, 7)
    cluster.submit(leader, 7, put(session, 1, b"x"))
    cluster.settle()
    for node in (4, 5, 6):
        cluster.join(node)
    complete_change(cluster, member_roles((1, 2, 3), (4, 5, 6)))
    cluster.run(0.5)
    complete_change(cluster, member_roles((4, 5, 6)))
    for node in (1, 2, 3):
        cluster.wipe(node)
    cluster.run(3.0)
    (new,) = cluster.leaders()
    assert new in (4, 5, 6)
    cluster.submit(new, 7, put(session, 2, b"y"))
    cluster.run(0.5)
    assert {cluster.replicas[n].executor.query("r", b"")[1] for n in (4, 5, 6)} == {b"y"}


def test_removed_leader_transfers_leadership_and_becomes_a_follower() -> None:
    cluster, leader = started()
    others = [node for node in (1, 2, 3) if node != leader]
    complete_change(cluster, member_roles(others))
    cluster.run(0.3)
    (new,) = cluster.leaders()
    assert new in others
    status = cluster.replicas[leader].status(cluster.now)
    assert status.removed
    assert status.role == "follower"
    before = cluster.replicas[new].proposer.ballot
    cluster.run(4.0)  # the removed node keeps running without disrupting the leader
    assert cluster.leaders() == [new]
    assert cluster.replicas[new].proposer.ballot == before


def test_removed_leader_keeps_leading_until_a_successor_takes_over() -> None:
    cluster, leader = started()
    others = [node for node in (1, 2, 3) if node != leader]
    request_change(cluster, member_roles(others))
    cluster.run(1.0, lambda t: type(t.message).__name__ != "TakeOver")
    assert cluster.admin_responses()[-1].status == Status.DONE
    assert cluster.leaders() == [leader]
    cluster.submit(leader, 7, OpenSession(1))
    cluster.run(0.3)
    assert cluster.leaders() != [leader]


def test_members_can_be_demoted_and_change_their_urls() -> None:
    cluster, leader = started()
    other = next(node for node in (1, 2, 3) if node != leader)
    complete_change(cluster, member_roles([n for n in (1, 2, 3) if n != other], (other,)))
    latest = cluster.configuration(leader)
    moved = tuple(m._replace(url=f"tcp://h{m.node}:1", priority=0) for m in latest.members)
    wanted = dataclasses.replace(latest, version=latest.version + 1, members=moved)
    cluster.send_admin(leader, Reconfigure(9, wanted))
    cluster.run(0.5)
    assert cluster.admin_responses()[-1].status == Status.DONE
    assert cluster.configuration(other) == wanted


# --- what "done" means ----------------------------------------------------------------------------


def test_change_completes_only_after_a_quorum_has_persisted_the_earlier_log() -> None:
    cluster, leader = started()
    others = [node for node in (1, 2, 3) if node != leader]
    request_change(cluster, member_roles((1, 2, 3)))
    cluster.run(1.0, lambda t: not isinstance(t.message, Settled))
    assert cluster.configuration(leader).version == 2
    assert cluster.admin_responses() == []
    assert not cluster.replicas[leader].status(cluster.now).settled
    for node in others:
        cluster.pause_sync(node)
    cluster.run(0.3)
    assert cluster.admin_responses() == []
    cluster.sync(others[0])
    cluster.run(0.2)
    (answer,) = cluster.admin_responses()
    assert answer.status == Status.DONE
    below = cluster.replicas[leader].status(cluster.now).governing[-1].first - 1
    assert answer.slot == below


@pytest.mark.parametrize("alpha", [1, 16])
@pytest.mark.parametrize("voters", [3, 4, 5])
def test_delayed_messages_of_earlier_changes_do_not_settle_a_removal(voters, alpha) -> None:
    """With an alpha of 1, the slots that consecutive changes confirm differ by only one."""
    cluster, leader = started(voters=range(1, voters + 1), alpha=alpha)
    nodes = sorted(cluster.replicas)
    sent: list[InFlightMessage] = []

    def record(each: InFlightMessage) -> bool:
        sent.append(each)
        return True

    request_change(cluster, member_roles(nodes))
    cluster.run(0.2, record)
    while len(nodes) > 2:
        assert cluster.replicas[leader].status(cluster.now).settled
        responses = cluster.admin_responses()
        nodes.remove(next(node for node in nodes if node != leader))
        wanted = request_change(cluster, member_roles(nodes))
        cluster.run(0.1, lambda t: not isinstance(t.message, Settled))
        assert cluster.configuration(leader) == wanted
        assert any(isinstance(t.message, Settled) and t.source != leader for t in sent)
        cluster.messages.extend(sent)
        cluster.deliver()
        assert not cluster.replicas[leader].status(cluster.now).settled
        assert cluster.admin_responses() == responses
        cluster.run(0.3, record)
    assert [each.status for each in cluster.admin_responses()] == [Status.DONE] * (voters - 1)


def test_settled_message_is_sent_only_for_durably_decided_slots() -> None:
    cluster, leader = started()
    other = next(node for node in (1, 2, 3) if node != leader)
    cluster.open_session(leader, 7)
    cluster.run(0.3)
    cluster.pause_sync(other)
    for through in (1, 2):
        transit = InFlightMessage(leader, other, Settle(through))
        cluster.messages.append(transit)
    cluster.settle(lambda t: isinstance(t.message, Settle))
    assert not [t for t in cluster.messages if isinstance(t.message, Settled)]
    cluster.sync(other)
    settled = [t.message for t in cluster.messages if isinstance(t.message, Settled)]
    assert settled == [Settled(1)]


def test_follower_ignores_a_settled_message() -> None:
    cluster, leader = started()
    other = next(node for node in (1, 2, 3) if node != leader)
    sender = cluster.replicas[leader].status(cluster.now).node
    before = cluster.replicas[other].status(cluster.now)
    cluster.messages.append(InFlightMessage(sender, other, Settled(1)))
    cluster.settle(lambda t: isinstance(t.message, Settled))
    assert cluster.replicas[other].status(cluster.now) == before


def test_idle_log_is_filled_with_noops_until_the_change_takes_effect() -> None:
    cluster, leader = started(alpha=5)
    complete_change(cluster, member_roles((1, 2, 3)))
    replica = cluster.replicas[leader]
    assert replica.learner.decided_through == 5  # the change at 1, and no-ops through 1 + 5 - 1
    values = [replica.acceptor.entry_at(slot) for slot in range(1, 6)]
    assert [held is not None and held.value.is_noop for held in values] == [False] + [True] * 4
    cluster.run(1.0)
    assert replica.learner.decided_through == 5


def test_repeated_change_request_is_idempotent() -> None:
    cluster, leader = started()
    wanted = request_change(cluster, member_roles((1, 2, 3)), number=1)
    cluster.send_admin(leader, Reconfigure(2, wanted), client=78)
    cluster.run(0.5)
    cluster.send_admin(leader, Reconfigure(3, wanted), client=79)
    done_by = [
        (client, answer.number, answer.status)
        for _, client, answer in cluster.replies
        if isinstance(answer, AdminAnswer)
    ]
    assert done_by == [(77, 1, Status.DONE), (78, 2, Status.DONE), (79, 3, Status.DONE)]
    assert cluster.configuration(leader).version == 2


def test_repeated_request_waits_for_the_pending_change() -> None:
    cluster, leader = started()
    wanted = request_change(cluster, member_roles((1, 2, 3)), number=1)
    cluster.run(0.5, lambda t: not isinstance(t.message, Settled))
    cluster.send_admin(leader, Reconfigure(2, wanted), client=78)
    assert cluster.admin_responses() == []
    cluster.run(0.5)
    assert [answer.number for answer in cluster.admin_responses()] == [1, 2]


def test_membership_change_completes_after_the_administrator_disconnects() -> None:
    cluster, leader = started()
    request_change(cluster, member_roles((1, 2, 3)))
    cluster.handle(leader, ClientGone(77))
    cluster.run(0.5)
    assert cluster.admin_responses() == []
    assert cluster.configuration(leader).version == 2


# --- what is refused ------------------------------------------------------------------------------


def test_follower_redirects_a_change_request() -> None:
    cluster, leader = started()
    other = next(node for node in (1, 2, 3) if node != leader)
    wanted = next_configuration(cluster.configuration(leader), member_roles((1, 2, 3)))
    cluster.send_admin(other, Reconfigure(1, wanted))
    assert cluster.replies == [(other, 77, Redirect(leader))]


def test_adding_an_unreachable_voter_is_rejected_with_its_name() -> None:
    """A mistyped new member must not take the quorum of a small cluster with it."""
    cluster, leader = started()
    request_change(cluster, member_roles((1, 2, 3, 4)))
    cluster.run(0.2)
    assert "n4 does not answer" in cluster.replicas[leader].status(cluster.now).change
    cluster.run(5.5)
    (answer,) = cluster.admin_responses()
    assert answer.status == Status.REFUSED
    assert "n4 does not answer" in answer.text
    assert cluster.configuration(leader).version == 1
    assert cluster.leaders() == [leader]
    cluster.join(4)
    complete_change(cluster, member_roles((1, 2, 3, 4)))


def test_membership_change_waits_for_a_lagging_new_voter_and_reports_the_lag() -> None:
    cluster, leader = started(alpha=2)
    for client in range(10):
        cluster.submit(leader, client, OpenSession(client))
        cluster.settle()
    cluster.run(0.5)
    cluster.join(4)

    def starving(transit: InFlightMessage) -> bool:
        return type(transit.message).__name__ not in ("Decided", "SnapshotOffer")

    request_change(cluster, member_roles((1, 2, 3, 4)))
    cluster.run(0.4, starving)
    assert "n4 is 10 slots behind" in cluster.replicas[leader].status(cluster.now).change
    assert cluster.configuration(leader).version == 1
    cluster.run(1.0)
    assert cluster.admin_responses()[-1].status == Status.DONE


def test_membership_change_is_rejected_if_the_new_quorum_is_unreachable() -> None:
    """A quorum can be unreachable even if the change adds no member."""
    cluster, leader = started(voters=(1, 2, 3, 4, 5))
    down = [node for node in (1, 2, 3, 4, 5) if node != leader][:2]
    for node in down:
        cluster.stop(node)
    cluster.run(1.0)
    refused = change(cluster, member_roles((leader, *down)), seconds=6.0)
    assert refused.status == Status.REFUSED
    assert all(f"n{node} does not answer" in refused.text for node in down)
    rest = [node for node in (1, 2, 3, 4, 5) if node not in down]
    complete_change(cluster, member_roles(rest, down))
    complete_change(cluster, member_roles(rest))


def test_unreachable_learner_does_not_block_changes() -> None:
    cluster, _ = started()
    complete_change(cluster, member_roles((1, 2, 3), (4,)))
    complete_change(cluster, member_roles((1, 2, 3), (4, 5)))


def test_concurrent_second_change_is_rejected() -> None:
    cluster, leader = started()
    request_change(cluster, member_roles((1, 2, 3), (4,)))
    answer = change(cluster, member_roles((1, 2, 3), (5,)), seconds=0.001)
    assert answer.status == Status.REFUSED
    assert "another change is in progress" in answer.text
    cluster.run(0.5)
    assert cluster.admin_responses()[-1].status == Status.DONE
    assert [m.node for m in cluster.configuration(leader).members] == [1, 2, 3, 4]


def test_membership_change_waits_for_the_previous_change_to_complete() -> None:
    cluster, leader = started()
    request_change(cluster, member_roles((1, 2, 3), (4,)), number=1)
    cluster.run(0.5, lambda t: not isinstance(t.message, Settled))
    request_change(cluster, member_roles((1, 2, 3)), number=2)
    cluster.run(0.5, lambda t: not isinstance(t.message, Settled))
    assert cluster.admin_responses() == []
    assert "configuration 2 is not settled" in cluster.replicas[leader].status(cluster.now).change
    cluster.run(0.5)
    assert [(a.number, a.status) for a in cluster.admin_responses()] == [
        (1, Status.DONE),
        (2, Status.DONE),
    ]


# --- who may campaign -----------------------------------------------------------------------------


@pytest.mark.parametrize("part", [Part.LEARNER, Part.WITNESS])
def test_learner_or_witness_alone_never_campaigns(part: Part) -> None:
    cluster, _ = started()
    cluster.join(4)
    complete_change(cluster, member_roles((1, 2, 3)) | {4: part})
    cluster.run(0.5)
    for node in (1, 2, 3):
        cluster.stop(node)
    cluster.run(5.0)
    assert cluster.replicas[4].proposer.issued.round == 0


def test_node_not_yet_added_catches_up_without_campaigning() -> None:
    cluster, leader = started()
    cluster.open_session(leader, 7)
    cluster.join(4)
    ballot = cluster.replicas[leader].proposer.ballot
    cluster.run(4.0)
    replica = cluster.replicas[4]
    assert replica.proposer.issued.round == 0
    assert not replica.status(cluster.now).removed
    assert replica.learner.decided_through == 1  # it asks by itself
    assert cluster.leaders() == [leader]
    assert cluster.replicas[leader].proposer.ballot == ballot


# --- features -------------------------------------------------------------------------------------


def old_cluster() -> tuple[SteppedCluster, NodeId]:
    """Return a cluster that was bootstrapped at the previous release's feature level."""
    voters = [Voter(node, 100 + node) for node in (1, 2, 3)]
    return started(
        initial_configuration=Configuration(1, Quorums.majority(voters), feature=FEATURE_MIN)
    )


def test_feature_level_is_raised_only_when_all_members_support_it() -> None:
    cluster, leader = old_cluster()
    latest = cluster.configuration(leader)
    wanted = dataclasses.replace(latest, version=2, feature=FEATURE)
    others = [node for node in (1, 2, 3) if node != leader]
    cluster.handle(leader, PeerConnected(cluster.identity[others[0]], FEATURE))
    cluster.handle(leader, PeerConnected(cluster.identity[others[1]], FEATURE_MIN))
    cluster.send_admin(leader, Reconfigure(1, wanted))
    (refused,) = cluster.admin_responses()
    assert refused.status == Status.REFUSED
    assert f"n{others[1]}" in refused.text
    assert f"n{others[0]}" not in refused.text
    cluster.handle(leader, PeerConnected(cluster.identity[others[1]], FEATURE))
    cluster.send_admin(leader, Reconfigure(2, wanted))
    cluster.run(0.5)
    assert cluster.admin_responses()[-1].status == Status.DONE
    complete_change(cluster, member_roles((1, 2, 3), (4,)))


def roles_of(configuration: Configuration) -> RolesByNode:
    return {member.node: member.part for member in configuration.members}


def test_members_get_the_requested_roles() -> None:
    cluster, leader = started()
    parts: RolesByNode = member_roles((1, 2, 3), (4,))
    complete_change(cluster, parts)
    assert roles_of(cluster.configuration(leader)) == parts
    assert cluster.configuration(leader).member(4) == Member(4, 104, Part.LEARNER)


@pytest.mark.parametrize("alpha", [1, 16])
def test_cluster_of_one_grows_to_three_and_shrinks_again(alpha: int) -> None:
    cluster, _ = started(voters=(1,), alpha=alpha)
    for node in (2, 3):
        cluster.join(node)
    complete_change(cluster, member_roles((1,), (2, 3)))
    cluster.run(0.5)
    complete_change(cluster, member_roles((1, 2, 3)))
    cluster.stop(2)
    cluster.open_session(1, 7)
    cluster.start(2)
    cluster.run(0.5)
    complete_change(cluster, member_roles((3,)))
    for node in (1, 2):
        cluster.wipe(node)
    cluster.run(2.0)
    assert cluster.leaders() == [3]
    assert cluster.replicas[3].executor.sessions == 1


def test_pending_admin_requests_are_limited() -> None:
    cluster, leader = started()
    wanted = next_configuration(cluster.configuration(leader), member_roles((1, 2, 3, 4)))
    target = next(node for node in (1, 2, 3) if node != leader)
    for number in range(WAITERS_MAX + 1):
        cluster.send_admin(leader, Reconfigure(number, wanted))
        cluster.send_admin(leader, TransferLeader(1000 + number, target))
    answers = [(a.number, a.status, a.text[:13]) for a in cluster.admin_responses()]
    assert answers == [
        (WAITERS_MAX, Status.REFUSED, "too many wait"),
        (1000 + WAITERS_MAX, Status.REFUSED, "too many wait"),
    ]


def test_feature_level_of_a_disconnected_peer_is_kept_only_for_members() -> None:
    cluster, leader = old_cluster()
    latest = cluster.configuration(leader)
    wanted = dataclasses.replace(latest, version=2, feature=FEATURE)
    stranger = Voter(9, 9)
    for voter in (*latest.voters, stranger):
        if voter.node != leader:
            cluster.handle(leader, PeerConnected(voter, FEATURE))
            cluster.handle(leader, PeerDisconnected(voter))
    assert stranger not in cluster.replicas[leader].administration._feature_levels
    cluster.send_admin(leader, Reconfigure(1, wanted))
    assert cluster.admin_responses() == []
