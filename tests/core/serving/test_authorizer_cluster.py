"""ACL enforcement in a cluster: identities in the log, reads, watches and admin requests."""

from __future__ import annotations

from paxos import codec
from paxos.core.acl import ACCESS, ADMINISTER, Grant, change
from paxos.core.consensus.value import Value
from paxos.core.events import ReadsRequested, WatchRequested
from paxos.core.ids import NodeId
from paxos.core.messages import (
    Accept,
    AdminAnswer,
    Level,
    Proved,
    Read,
    ReadAnswer,
    Reconfigure,
    Redirect,
    Results,
    Status,
    Submit,
    TakeSnapshot,
    TransferLeader,
    Watch,
)
from paxos.testing.stepped import SteppedCluster
from tests.core.consensus.membership_helpers import (
    member_roles,
    next_configuration,
    request_change,
)
from tests.core.replica_helpers import put, started
from tests.core.serving.acl_cluster import ANNA, ANONYMOUS, BOB, EVE, AclCluster


def submissions(value: Value | None) -> list[object]:
    assert value is not None
    return list(codec.unpack_batch(value.commands))


def test_log_records_identities_only_once_the_acl_is_enabled() -> None:
    world = AclCluster()
    asked = put(world.annas, 8, b"x")
    world.submit(ANNA, asked)
    assert submissions(world.last) == [asked]
    world.begin()
    assert submissions(world.last)[0] == Proved("anna")
    asked = put(world.annas, 9, b"y")
    world.submit(ANNA, asked)
    assert submissions(world.last) == [Proved("anna"), asked]
    world.submit(ANONYMOUS, asked)
    assert submissions(world.last) == [asked]


def test_results_go_only_to_the_session_owner() -> None:
    world = AclCluster()
    world.begin(Grant("bob", "write", "r"), Grant("eve", "write", "r"))
    bobs = world.cluster.open_session(world.leader, BOB)
    world.cluster.submit(world.leader, BOB, put(bobs, 1, b"x"))
    world.cluster.submit(world.leader, EVE, put(bobs, 1, b"y"))
    world.cluster.settle()
    (to_bob,), (to_eve,) = ([a for a in world.answers(c) if type(a) is Results] for c in (BOB, EVE))
    assert (to_bob.session, to_bob.results[0].status) == (bobs, Status.DONE)
    assert (to_eve.session, to_eve.results[0].status) == (bobs, Status.EXPIRED)


def read(cluster: SteppedCluster, node: NodeId, client: int, machine: str = "r") -> ReadAnswer:
    cluster.handle(node, ReadsRequested([(client, Read(1, Level.LOCAL, machine, b"", 0))]))
    answer = cluster.replies[-1][2]
    assert isinstance(answer, ReadAnswer)
    return answer


def test_every_replica_authorizes_reads_locally() -> None:
    world = AclCluster()
    other = next(node for node in (1, 2, 3) if node != world.leader)
    world.begin(Grant("bob", "read", "r"))
    for node in (world.leader, other):
        assert read(world.cluster, node, BOB).status == Status.DONE
        assert read(world.cluster, node, EVE).status == Status.FAILED
        assert read(world.cluster, node, ANONYMOUS).status == Status.FAILED
        assert read(world.cluster, node, ANNA, ACCESS).data.startswith(b"\tanna\ngrant\tanna")
        assert read(world.cluster, node, BOB, ACCESS).status == Status.FAILED


def test_pending_watch_fails_when_its_permission_is_revoked() -> None:
    world = AclCluster()
    right = Grant("bob", "read", "r")
    world.begin(right)
    cluster, leader = world.cluster, world.leader
    for client in (BOB, EVE):
        cluster.handle(leader, WatchRequested(client, Watch(5, "r", b"9", 0)))
    assert world.answers(BOB) == []
    assert world.answers(EVE)[-1].status == Status.FAILED
    ahead = cluster.replicas[leader].executor.applied_through + 1
    cluster.handle(leader, WatchRequested(EVE, Watch(6, "r", b"9", ahead)))
    assert len(world.answers(EVE)) == 1
    world.submit(ANNA, put(world.annas, 50, b"x"))
    assert len(world.answers(EVE)) == 2, "judged as soon as the state is there"
    assert world.answers(BOB) == []
    world.grant(right, verb="revoke")
    (refused,) = world.answers(BOB)
    assert b"bob may not read in r" in refused.data


def test_only_administrators_can_reconfigure_transfer_leadership_or_snapshot() -> None:
    world = AclCluster()
    world.begin(Grant("bob", "write", "r"))
    cluster, leader = world.cluster, world.leader
    other = next(node for node in (1, 2, 3) if node != leader)
    wanted = next_configuration(cluster.configuration(leader), member_roles((1, 2, 3)))
    for request in (Reconfigure(1, wanted), TransferLeader(1, 0), TakeSnapshot(1)):
        cluster.send_admin(leader, request, client=BOB)
        refused = world.answers(BOB)[-1]
        assert isinstance(refused, AdminAnswer)
        assert refused.status == Status.REFUSED
        assert "paxos access grant bob administer" in refused.text
    cluster.send_admin(other, Reconfigure(1, wanted), client=BOB)
    assert world.answers(BOB)[-1] == Redirect(leader)
    cluster.send_admin(leader, Reconfigure(2, wanted), client=ANNA)
    cluster.run(0.5)
    assert world.answers(ANNA)[-1].status == Status.DONE
    assert cluster.configuration(other).version == 2
    assert cluster.replicas[other].executor.acl.did[-1][2:] == (
        "anna",
        "change members to configuration 2",
    )


def test_membership_change_is_authorized_after_earlier_slots_are_applied() -> None:
    """The change is requested while the permission's revocation is still undecided."""
    world = AclCluster()
    world.begin(Grant("bob", ADMINISTER))
    cluster, leader = world.cluster, world.leader
    through = cluster.replicas[leader].learner.decided_through
    revoke = change("revoke", [Grant("bob", ADMINISTER)])
    cluster.submit(leader, ANNA, Submit(world.annas, 2, 0, ACCESS, (revoke,)))
    wanted = next_configuration(cluster.configuration(leader), member_roles((1, 2, 3)))
    cluster.send_admin(leader, Reconfigure(1, wanted), client=BOB)
    proposed = {t.message.slot for t in cluster.messages if isinstance(t.message, Accept)}
    assert proposed == {through + 1}, "nothing new is proposed above it"
    cluster.run(0.5)
    (refused,) = world.answers(BOB)
    assert refused.status == Status.REFUSED
    assert cluster.configuration(leader).version == 1
    assert world.submit(ANNA, put(world.annas, 3, b"x"))[0].status == Status.DONE


def test_change_waiting_for_new_voters_does_not_block_writes() -> None:
    world = AclCluster()
    world.begin()
    cluster, leader = world.cluster, world.leader
    wanted = next_configuration(cluster.configuration(leader), member_roles((1, 2, 3, 4)))
    cluster.send_admin(leader, Reconfigure(1, wanted), client=ANNA)  # node 4 is not there
    for number in (2, 3):
        cluster.submit(leader, ANNA, put(world.annas, number, b"x"))
    assert len(cluster.replicas[leader].proposer.in_flight) == 2


def test_pending_anonymous_change_is_rejected_once_the_acl_is_enabled() -> None:
    world = AclCluster()
    request_change(world.cluster, member_roles((1, 2, 3, 4)))
    world.begin()
    (refused,) = world.cluster.admin_responses()
    assert refused.status == Status.REFUSED
    assert "proved no name" in refused.text


def test_replica_tells_its_host_which_clients_may_administer():
    cluster, leader = started()
    cluster.authenticate(leader, 1, "admin")
    cluster.authenticate(leader, 2, "shop", has_admin_role=False)
    assert [cluster.replicas[leader].may_administer(client) for client in (1, 2)] == [True, False]
