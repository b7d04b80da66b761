"""The rules of ``FEATURE_SITES``: tokens that do not inherit ``everyone``, and grants to roles."""

from __future__ import annotations

import pytest

from paxos import codec
from paxos.core.acl import (
    ACCESS,
    ADMIN_ROLE_SUFFIX,
    ADMINISTER,
    ADMINISTRATORS,
    BEARER,
    EVERYONE,
    NODES,
    SITE,
    AccessControlList,
    Grant,
    change,
    grant_fault,
    read_answer,
)
from paxos.core.config import FEATURE_SITES, Configuration
from paxos.core.consensus.quorum import Quorums
from paxos.core.events import ClientProved, ReadsRequested
from paxos.core.ids import Voter
from paxos.core.messages import Level, Proved, Read, Reconfigure, Status, Submit
from paxos.core.serving.policy import POLICY_MACHINE
from paxos.core.state_machine import RequiredPermission
from tests.core.consensus.membership_helpers import member_roles, next_configuration
from tests.core.serving.acl_cluster import AclCluster

HASH, OTHER_HASH = "5" * 64, "6" * 64
SITE_7 = f"site-7\t{HASH}"
SITE_TOKEN = Grant("site-7", SITE, "", HASH)
OPS, EDGE = 21, 22


def table(*grants: Grant, feature: int = FEATURE_SITES) -> AccessControlList:
    acl = AccessControlList()
    acl.restore([change("grant", grants)])
    acl.feature = feature
    return acl


def may_read(acl: AccessControlList, name: str, path: str) -> bool:
    return acl.why(name, "config", RequiredPermission("read", path)) is not None


def test_site_token_has_its_own_grants_but_not_those_of_everyone() -> None:
    acl = table(SITE_TOKEN, Grant("site-7", "read", "config", "site-7"), Grant(EVERYONE, "read"))
    assert may_read(acl, SITE_7, "site-7/fps")
    assert not may_read(acl, SITE_7, "db/password")
    assert may_read(acl, "site-7", "db/password"), "a certificate of that name is unaffected"


@pytest.mark.parametrize("feature", [FEATURE_SITES - 1, FEATURE_SITES])
def test_token_has_the_grants_of_everyone_only_below_the_feature_level(feature: int) -> None:
    token, own = Grant("ci", BEARER, "", HASH), Grant("ci", "read", "config", "builds")
    acl = table(token, own, Grant(EVERYONE, "read"), feature=feature)
    assert may_read(acl, f"ci\t{HASH}", "builds/7")
    assert may_read(acl, f"ci\t{HASH}", "db/password") == (feature < FEATURE_SITES)


def test_site_token_needs_its_feature_level() -> None:
    assert not grant_fault(SITE_TOKEN, FEATURE_SITES)
    assert grant_fault(SITE_TOKEN, FEATURE_SITES - 1).startswith("there is no right 'site'")


def test_only_site_tokens_and_revoked_tokens_are_outsiders() -> None:
    acl = table(SITE_TOKEN, Grant("ci", BEARER, "", OTHER_HASH))
    names = [SITE_7, f"gone\t{HASH}", f"ci\t{OTHER_HASH}", "", "a\t\tgw", f"a{ADMIN_ROLE_SUFFIX}"]
    assert [name for name in names if acl.is_outsider(name)] == names[:2]


@pytest.mark.parametrize("feature", [FEATURE_SITES - 1, FEATURE_SITES])
def test_grants_to_roles_apply_from_their_feature_level(feature: int) -> None:
    acl = table(Grant(ADMINISTRATORS, ADMINISTER), Grant(NODES, ADMINISTER), feature=feature)
    for name in (f"ops{ADMIN_ROLE_SUFFIX}", "node 3", "node any"):
        assert acl.administers(name) == (feature == FEATURE_SITES)
    assert not acl.administers("ops")


def test_token_named_like_a_node_has_no_role() -> None:
    acl = table(Grant(NODES, ADMINISTER), Grant("node 3", BEARER, "", HASH))
    assert not acl.administers(f"node 3\t{HASH}")


def test_own_grants_show_no_hash_of_another_token() -> None:
    acl = table(SITE_TOKEN, Grant("site-7", BEARER, "", OTHER_HASH))
    assert list(read_answer(acl.query(SITE_7, b"mine"))[1].grants) == [SITE_TOKEN]
    assert not read_answer(acl.query("site-7", b"mine"))[1].grants


def test_snapshot_opens_if_an_audit_entry_has_the_hash_of_its_author() -> None:
    snapshot = f"did\t7\t8\tci\t{HASH}\tchange members to configuration 2".encode()
    acl = AccessControlList()
    acl.restore([snapshot])
    assert b"".join(acl.capture([])) == snapshot


def connect_administrator(world: AclCluster) -> int:
    """Connect a client with the role administrator, and return its session."""
    marks = codec.encode_sender("ops"), True, codec.encode_sender(ADMIN_ROLE_SUFFIX)
    world.cluster.handle(world.leader, ClientProved(OPS, "ops", *marks))
    return world.cluster.open_session(world.leader, OPS)


def test_role_administers_without_a_grant_to_its_name() -> None:
    world = AclCluster()
    world.begin(Grant(ADMINISTRATORS, ADMINISTER))
    session = connect_administrator(world)
    (result,) = world.submit(OPS, Submit(session, 1, 0, ACCESS, (change("grant", [SITE_TOKEN]),)))
    assert result.status == Status.DONE
    world.cluster.handle(
        world.leader,
        ReadsRequested(
            [(OPS, Read(number=1, machine="r", query=b"", level=Level.LOCAL, at_least=0))]
        ),
    )
    assert world.answers(OPS)[-1].status == Status.DONE
    wanted = next_configuration(
        world.cluster.configuration(world.leader), member_roles([1, 2, 3], [4])
    )
    world.cluster.send_admin(world.leader, Reconfigure(1, wanted), OPS)
    world.cluster.run(2.0)
    for replica in world.cluster.replicas.values():
        assert [each.by for each in replica.executor.acl.did][-2:] == ["ops", "ops"]


@pytest.mark.parametrize("feature", [FEATURE_SITES - 1, FEATURE_SITES])
def test_role_is_logged_only_from_its_feature_level(feature: int) -> None:
    voters = Quorums.majority([Voter(node, 100 + node) for node in (1, 2, 3)])
    world = AclCluster(initial_configuration=Configuration(1, voters, feature=feature))
    session = connect_administrator(world)
    first = Submit(session, 1, 0, ACCESS, (change("grant", [Grant("ops", ADMINISTER)]),))
    (result,) = world.submit(OPS, first)
    value = world.value(result.slot)
    assert result.status == Status.DONE and value is not None
    has_role = Proved(ADMIN_ROLE_SUFFIX) in codec.unpack_batch(value.commands)
    assert has_role == (feature == FEATURE_SITES)
    assert world.submit(OPS, first) == [result], "the session keeps its owner"


def test_site_sees_neither_the_status_nor_the_policy() -> None:
    world = AclCluster()
    world.begin(SITE_TOKEN)
    world.cluster.authenticate(world.leader, EDGE, SITE_7, has_admin_role=False)
    replica = world.cluster.replicas[world.leader]
    assert not replica.may_see_status(EDGE)
    assert replica.executor.query(POLICY_MACHINE, b"0", SITE_7)[0] == Status.FAILED
    assert replica.executor.query(POLICY_MACHINE, b"0", "bob")[0] == Status.DONE
