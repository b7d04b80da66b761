"""The access control list (ACL): permission checks, grants, revocations and snapshots."""

from __future__ import annotations

import pytest

from paxos.core.acl import (
    ADMINISTER,
    CHANGES_MAX,
    EVERYONE,
    GRANTS_MAX,
    AccessControlList,
    AuditEntry,
    Grant,
    NotAllowed,
    change,
    grant_fault,
    no_rights,
    read_answer,
    refusal,
    without_token_hash,
)
from paxos.core.errors import InvariantBroken
from paxos.core.state_machine import CommandFailed, RequiredPermission, Stamp

ANNA = Grant("anna", ADMINISTER)
AT = Stamp(7, 0, 1_000)


def make_acl(*grants: Grant) -> AccessControlList:
    rights = AccessControlList()
    rights.apply("anna", change("grant", (ANNA, *grants)), AT)
    return rights


def may(
    rights: AccessControlList, name: str, right: str, path: str | None, machine: str = "config"
) -> bool:
    return rights.why(name, machine, RequiredPermission(right, path)) is not None


def test_grant_covers_its_path_and_descendants_by_whole_segments() -> None:
    rights = make_acl(Grant("bob", "read", "config", "site-7"))
    assert may(rights, "bob", "read", "site-7")
    assert may(rights, "bob", "read", "site-7/cam-3/fps")
    assert may(rights, "bob", "read", None)
    for path in ("site-70", "site-70/fps", "site", ""):
        assert not may(rights, "bob", "read", path), path


def test_grant_applies_only_to_its_user_permission_and_state_machine() -> None:
    rights = make_acl(Grant("bob", "read", "config"))
    assert may(rights, "bob", "read", "")
    assert not may(rights, "bob", "read", "a", "other")
    assert not may(rights, "bob", "write", "a")
    assert not may(rights, "eve", "read", "a")
    assert not may(rights, "", "read", "a")


def test_grant_without_a_state_machine_applies_to_all_state_machines() -> None:
    rights = make_acl(Grant("bob", "read", "", "a"))
    assert may(rights, "bob", "read", "a/b", "other")
    assert may(rights, "bob", "read", None)
    assert not may(rights, "bob", "read", "b", "other")


def test_administrator_has_all_permissions() -> None:
    assert may(make_acl(), "anna", "write", "a", "whatever")


def test_submit_or_claim_permission_implies_read() -> None:
    rights = make_acl(Grant("bob", "submit", "tasks", "resize"), Grant("cam", "claim", "tasks"))
    assert may(rights, "bob", "read", "resize", "tasks")
    assert not may(rights, "bob", "read", "print", "tasks")
    assert may(rights, "cam", "read", "print", "tasks")


def test_members_inherit_the_grants_of_their_group() -> None:
    cameras = Grant("group:cameras", "write", "config", "cams")
    rights = make_acl(
        cameras, Grant("cam-1", "member", "", "cameras"), Grant("bob", "member", "", "b")
    )
    assert may(rights, "cam-1", "write", "cams/1")
    assert not may(rights, "bob", "write", "cams/1")
    assert not rights.is_known("bob")
    assert rights.is_known("cam-1")
    rights.apply("anna", change("revoke", [Grant("cam-1", "member", "", "cameras")]), AT)
    assert not may(rights, "cam-1", "write", "cams/1")


def test_grant_to_everyone_applies_only_to_authenticated_users() -> None:
    rights = make_acl(Grant(EVERYONE, "read", "config"))
    assert may(rights, "whoever", "read", "a")
    assert not may(rights, "", "read", "a")
    assert not rights.is_known("")


HASH = "5" * 64
CI_TOKEN = Grant("ci", "token", "", HASH)


def test_token_has_the_permissions_of_its_user_until_revoked() -> None:
    rights = make_acl(CI_TOKEN, Grant("ci", "write", "config", "a"))
    assert rights.tokens == {HASH: "ci"}
    assert may(rights, f"ci\t{HASH}", "write", "a")
    assert not may(rights, f"ci\t{HASH[1:]}6", "write", "a")
    assert not may(rights, f"anna\t{HASH}", "write", "a")
    rights.apply("anna", change("revoke", [CI_TOKEN]), AT)
    assert not rights.is_known(f"ci\t{HASH}")
    assert may(rights, "ci", "write", "a")


def test_token_alone_grants_nothing_and_errors_hide_its_hash() -> None:
    rights, bearer = make_acl(CI_TOKEN), f"ci\t{HASH}"
    assert not rights.is_known(bearer)
    for refused in (refusal(bearer, Grant(bearer, "read")), no_rights(bearer)):
        assert "ci" in str(refused)
        assert HASH not in str(refused)
        assert "\t" not in str(refused)
    assert rights.query(bearer, b"mine").startswith(b"\tci\n")


def test_session_owned_by_a_token_survives_a_snapshot() -> None:
    (chunk,) = make_acl(CI_TOKEN).capture([(4, f"ci\t{HASH}"), (5, "anna")])
    assert AccessControlList().restore([chunk]) == {4: f"ci\t{HASH}", 5: "anna"}


def test_first_grant_must_make_the_caller_an_administrator() -> None:
    for first in (Grant("bob", ADMINISTER), Grant("anna", "read", "config")):
        with pytest.raises(CommandFailed, match="the first is your own to administer"):
            AccessControlList().apply("anna", change("grant", [first]), AT)


def test_last_administrator_cannot_be_revoked() -> None:
    rights = make_acl(Grant("group:admins", ADMINISTER))
    with pytest.raises(CommandFailed, match="grant another name to administer first"):
        rights.apply("anna", change("revoke", [ANNA]), AT)
    assert rights.administers("anna")
    rights.apply("anna", change("grant", [Grant("bob", ADMINISTER)]), AT)
    rights.apply("anna", change("revoke", [ANNA]), AT)
    assert not rights.administers("anna")


def test_only_administrators_can_change_the_acl() -> None:
    rights = make_acl(Grant("bob", "read", "config"))
    with pytest.raises(NotAllowed, match="bob may not administer"):
        rights.apply("bob", change("grant", [Grant("bob", ADMINISTER)]), AT)


def test_acl_changes_are_atomic() -> None:
    rights = make_acl()
    before = dict(rights.grants)
    changes = change("grant", [Grant("bob", "read", "config")])
    with pytest.raises(CommandFailed, match="there is no such grant: eve read"):
        rights.apply(
            "anna", changes + b"\n" + change("revoke", [Grant("eve", "read", "config")]), AT
        )
    assert rights.grants == before


@pytest.mark.parametrize(
    "command", [b"", b"grant", b"give\tbob\tread\tconfig\t", b"grant\tbob\tread", b"\xff"]
)
def test_malformed_acl_command_is_rejected(command: bytes) -> None:
    with pytest.raises(CommandFailed, match="malformed"):
        make_acl().apply("anna", command, AT)


def test_acl_change_that_exceeds_a_limit_is_rejected() -> None:
    rights = make_acl()
    names = [Grant(f"n{number}", "read", "config") for number in range(GRANTS_MAX)]
    with pytest.raises(CommandFailed, match="too many changes at once"):
        rights.apply("anna", change("grant", names[: CHANGES_MAX + 1]), AT)
    with pytest.raises(CommandFailed, match="too many grants"):
        for start in range(0, GRANTS_MAX, CHANGES_MAX):
            rights.apply("anna", change("grant", names[start : start + CHANGES_MAX]), AT)


@pytest.mark.parametrize(
    ("grant", "fault"),
    [
        (Grant("", "read", "config"), "is no name"),
        (Grant("group:", "read", "config"), "is no name"),
        (Grant("a\x85b", "read", "config"), "is no name"),
        (Grant("x" * 256, "read", "config"), "is no name"),
        (Grant("bob", "raed", "config"), "there is no right 'raed'"),
        (Grant("group:a", "member", "", "b"), "names are members of groups"),
        (Grant("bob", "member", "", ""), "names are members of groups"),
        (Grant("bob", "member", "config", "a"), "names are members of groups"),
        (Grant("bob", "token", "", "a"), "there is no right 'token'"),
        (Grant("bob", ADMINISTER, "", "a"), "is a right in the whole cluster"),
        (Grant("bob", "read", "config", "/a/"), "segments between single slashes"),
        (Grant("bob", "read", "config", "a//b"), "segments between single slashes"),
        (Grant("bob", "read", "config", "a\n"), "segments between single slashes"),
    ],
)
def test_invalid_grant_is_rejected_with_the_reason(grant: Grant, fault: str) -> None:
    assert fault in grant_fault(grant)
    with pytest.raises(CommandFailed, match=r"no|names|right"):
        make_acl().apply("anna", change("grant", [grant]), AT)


def test_denial_suggests_the_grant_command() -> None:
    lacking = Grant("node 3", "write", "stock", "it's")
    text = str(refusal("node 3", lacking))
    assert "node 3 may not write it's in stock" in text
    assert text.endswith(r"paxos access grant 'node 3' write 'it'\''s'")
    whole = str(refusal("bob", Grant("bob", "write", "stock")))
    assert whole.endswith("paxos access grant bob write --machine stock")
    assert "show a certificate" in str(refusal("", lacking))


def test_administrators_list_all_grants_and_other_users_only_their_own() -> None:
    bobs = Grant("bob", "read", "config", "a")
    rights = make_acl(bobs, Grant("eve", "read", "config"))
    assert rights.query("bob", b"mine") == b"\tbob\ngrant\tbob\tread\tconfig\ta"
    with pytest.raises(NotAllowed):
        rights.query("bob", b"all")
    lines = rights.query("anna", b"all").decode().split("\n")
    assert [line.split("\t")[0] for line in lines] == ["", *["grant"] * 3, *["did"] * 3]
    assert AccessControlList().query("bob", b"all") == b"\tbob"
    me, told = read_answer(rights.query("anna", b"all"))
    assert (me, told.grants.keys(), told.did) == ("anna", rights.grants.keys(), rights.did)


def test_administrator_can_be_added_to_an_inherited_acl() -> None:
    rights = make_acl()
    rights.name_administrator("admin")
    assert rights.administers("admin")
    assert rights.administers("anna")


def test_acl_snapshot_is_point_in_time_and_round_trips() -> None:
    rights = make_acl(Grant("bob", "member", "", "cams"), Grant("group:cams", "read", "config"))
    chunks = rights.capture([(4, "bob"), (5, "anna")])
    rights.apply("anna", change("revoke", [Grant("bob", "member", "", "cams")]), AT)
    other = AccessControlList()
    assert other.restore(chunks) == {4: "bob", 5: "anna"}
    assert may(other, "bob", "read", "a")
    assert other.did[0] == AuditEntry(7, 1_000, "anna", "grant anna administer")
    assert b"".join(other.capture([])) != b"".join(rights.capture([]))
    assert other.restore([]) == {}
    assert not other.grants
    assert not other.did


def test_snapshot_with_an_unknown_entry_type_is_rejected() -> None:
    with pytest.raises(InvariantBroken, match="unknown entry type 'what'"):
        AccessControlList().restore([b"what\tis\tthis"])


@pytest.mark.parametrize("kind", ["token", "site"])
def test_grant_for_output_loses_only_a_token_hash(kind):
    assert without_token_hash(Grant("job", kind, "", "0" * 64)) == Grant("job", kind)
    assert without_token_hash(grant := Grant("job", "read", "config", "a")) == grant
