"""The ACL rules of feature level 7: paths with a leading slash, and impersonation by a gateway."""

from __future__ import annotations

import pytest

from paxos.core.acl import (
    PATH_CHARS_MAX,
    THROUGH,
    AccessControlList,
    Grant,
    NotAllowed,
    change,
    grant_fault,
    plain,
)
from paxos.core.serving.authorizer import Authorizer
from paxos.core.serving.sessions import SessionTable
from paxos.core.state_machine import (
    CommandFailed,
    Ownership,
    RequiredPermission,
    Stamp,
)

AT = Stamp(1, 0, 0)
ADMIN = Grant("admin", "administer")
ALICE = Grant("alice", "read", "", "a")


def table(*grants):
    acl = AccessControlList()
    acl.apply("admin", change("grant", (ADMIN, *grants)), AT)
    return acl


def may_read(acl, name, key):
    return acl.why(name, "config", RequiredPermission("read", key)) is not None


def via(name, gateway="gw"):
    return f"{name}{THROUGH}{gateway}"


def trust(callers, gateway="gw"):
    return Grant(gateway, "impersonate", "", callers)


@pytest.mark.parametrize(
    ("path", "covered", "others"),
    [
        (
            "/a",
            ["/a", "/a/", "/a/b", "/a//b", "/a/\0", "/a/\t\n", "/a/../b"],
            ["a", "a/b", "/", "//a", "/ab", "/a\0", "/a\n/b", "/b/../a"],
        ),
        ("a", ["a", "a/", "a//", "a/\x7f"], ["/a", "/a/b", "a\t", "/"]),
        ("a/b", ["a/b/", "a/b//c"], ["a//b", "a/", "a/b\0/c"]),
        ("", ["/", "//", "/a", "\0"], []),
    ],
)
def test_grant_covers_keys_below_its_path_and_no_sibling(path, covered, others):
    acl = table(Grant("alice", "read", "", path))
    assert [key for key in covered + others if may_read(acl, "alice", key)] == covered


def test_grant_on_a_maximum_length_path_covers_all_descendant_keys():
    path = "/" + "x" * (PATH_CHARS_MAX - 1)
    acl = table(Grant("alice", "read", "", path))
    assert may_read(acl, "alice", path + "/" * 1_000_000)
    assert not may_read(acl, "alice", path + "x/y")


@pytest.mark.parametrize("path", ["/", "//a", "/a/", "/a//b", "/a\x01"])
def test_path_with_an_empty_segment_or_control_character_is_invalid(path):
    assert grant_fault(Grant("alice", "read", "", path)).startswith("no right counts below")


@pytest.mark.parametrize("grant", [trust(""), trust("group:"), trust("a")._replace(machine="m")])
def test_impersonate_grant_without_callers_or_with_a_state_machine_is_invalid(grant):
    assert grant_fault(grant).startswith("impersonate takes a name")


@pytest.mark.parametrize(
    ("grants", "allowed"),
    [
        ([trust("alice")], True),
        ([trust("everyone")], True),
        ([trust("group:apps"), Grant("alice", "member", "", "apps")], True),
        ([trust("alice", "group:gateways"), Grant("gw", "member", "", "gateways")], True),
        ([], False),
        ([trust("bob"), trust("ali"), trust("group:apps")], False),
        ([trust("alice", "other")], False),
        ([Grant("gw", "administer")], False),
    ],
)
def test_gateway_needs_an_impersonate_grant_to_use_a_callers_permissions(grants, allowed):
    acl = table(ALICE, *grants)
    assert may_read(acl, via("alice"), "a") is allowed
    assert acl.is_known(via("alice")) is allowed


def test_caller_and_gateway_do_not_get_each_others_grants():
    acl = table(ALICE, trust("alice"), Grant("gw", "read", "", "b"))
    assert not may_read(acl, via("alice"), "b")
    assert not may_read(acl, "gw", "a")
    assert plain(via("alice")) == "alice"


def test_revoked_impersonate_grant_ends_the_callers_access():
    acl = table(ALICE, trust("alice"))
    acl.apply("admin", change("revoke", [trust("alice")]), AT)
    assert not may_read(acl, via("alice"), "a")


def test_impersonating_an_administrator_requires_an_explicit_grant():
    ops = [Grant("group:ops", "administer"), Grant("olga", "member", "", "ops")]
    acl = table(trust("everyone"), trust("group:ops"), *ops)
    assert not may_read(acl, via("admin"), "a")
    assert not may_read(acl, via("olga"), "a")
    acl.apply("admin", change("grant", [trust("olga")]), AT)
    assert acl.why(via("olga"), "config", RequiredPermission("administer")) == ops[0]


def test_impersonated_administrator_cannot_administer_the_cluster():
    acl = table(trust("admin"))
    assert not acl.administers(via("admin"))
    with pytest.raises(NotAllowed):
        acl.apply(via("admin"), change("grant", [Grant("gw", "administer")]), AT)
    with pytest.raises(NotAllowed):
        acl.query(via("admin"), b"all")


@pytest.mark.parametrize("who", ["admin", via("admin")])
def test_impersonated_user_cannot_create_the_first_grant(who):
    with pytest.raises(CommandFailed):
        AccessControlList().apply(via("admin"), change("grant", [Grant(who, "administer")]), AT)


def test_session_of_an_impersonated_user_survives_a_snapshot():
    assert AccessControlList().restore(table().capture([(5, via("alice"))])) == {5: via("alice")}


def test_gateway_can_query_one_token_or_impersonation_grant():
    acl = table(Grant("bob", "token", "", "0" * 64), trust("alice"))
    assert acl.query("gw", b"token\t" + b"0" * 64) == b"bob"
    assert acl.query("gw", b"token\t" + b"1" * 64) == b""
    assert acl.query("gw", b"impersonate\talice") == b""
    assert AccessControlList().query("gw", b"impersonate\tbob") == b""
    with pytest.raises(NotAllowed, match=r"paxos access grant gw impersonate bob$"):
        acl.query("gw", b"impersonate\tbob")


class Owned:
    """A state machine that requires nothing but ownership."""

    def command_needs(self, command):
        yield Ownership(command.decode(), "the lease")

    query_needs = command_needs


def test_caller_keeps_ownership_only_through_a_trusted_gateway():
    authorizer = Authorizer({"m": Owned()}, SessionTable(1), AccessControlList())
    grants = [ADMIN, trust("alice"), trust("admin")]
    authorizer.acl.apply("admin", change("grant", grants), AT)
    authorizer.check_command(via("alice"), "m", b"alice", AT)
    authorizer.check_command(via("admin"), "m", b"alice", AT)
    with pytest.raises(NotAllowed, match="alice may not change the lease"):
        authorizer.check_command(via("alice"), "m", b"gw", AT)
    with pytest.raises(NotAllowed, match="other may not impersonate alice"):
        authorizer.check_query(via("alice", "other"), "m", b"alice")


def test_retry_with_an_idempotency_key_needs_no_permission_but_a_trusted_gateway():
    machine = Owned()
    machine._repeats_key = lambda command, at: command == b"used key"
    authorizer = Authorizer({"m": machine}, SessionTable(1), AccessControlList())
    authorizer.acl.apply("admin", change("grant", [ADMIN, trust("alice")]), AT)
    authorizer.check_command(via("alice"), "m", b"used key", AT)
    for name, command in ((via("alice"), b"new key"), (via("bob"), b"used key")):
        with pytest.raises(NotAllowed):
            authorizer.check_command(name, "m", command, AT)
