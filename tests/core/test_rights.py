"""The access control list (ACL): permission checks, grants, revocations and snapshots."""

from __future__ import annotations

import pytest

from paxos.core.acl import (
    ADMINISTER,
    CHANGES_MAX,
    EVERYONE,
    GRANTS_MAX,
    AccessControlList,
    Did,
    Grant,
    NotAllowed,
    change,
    grant_fault,
    no_rights,
    read_answer,
    refusal,
)
from paxos.core.errors import InvariantBroken
from paxos.core.state_machine import CommandFailed, Need, Stamp

ANNA = Grant("anna", ADMINISTER)
AT = Stamp(7, 0, 1_000)


def table(*grants: Grant) -> AccessControlList:
    rights = AccessControlList()
    rights.apply("anna", change("grant", (ANNA, *grants)), AT)
    return rights


def may(
    rights: AccessControlList, name: str, right: str, path: str | None, machine: str = "config"
) -> bool:
    return rights.why(name, machine, Need(right, path)) is not None


def test_right_counts_at_its_path_and_below_by_whole_segments() -> None:
    rights = table(Grant("bob", "read", "config", "site-7"))
    assert may(rights, "bob", "read", "site-7")
    assert may(rights, "bob", "read", "site-7/cam-3/fps")
    assert may(rights, "bob", "read", None)
    for path in ("site-70", "site-70/fps", "site", ""):
        assert not may(rights, "bob", "read", path), path


def test_right_counts_for_its_name_and_machine_alone() -> None:
    rights = table(Grant("bob", "read", "config"))
    assert may(rights, "bob", "read", "")
    assert not may(rights, "bob", "read", "a", "other")
    assert not may(rights, "bob", "write", "a")
    assert not may(rights, "eve", "read", "a")
    assert not may(rights, "", "read", "a")


def test_right_that_names_no_machine_counts_in_all() -> None:
    rights = table(Grant("bob", "read", "", "a"))
    assert may(rights, "bob", "read", "a/b", "other")
    assert may(rights, "bob", "read", None)
    assert not may(rights, "bob", "read", "b", "other")


def test_administrator_may_do_everything_everywhere() -> None:
    assert may(table(), "anna", "write", "a", "whatever")


def test_who_may_submit_or_claim_may_see() -> None:
    rights = table(Grant("bob", "submit", "tasks", "resize"), Grant("cam", "claim", "tasks"))
    assert may(rights, "bob", "read", "resize", "tasks")
    assert not may(rights, "bob", "read", "print", "tasks")
    assert may(rights, "cam", "read", "print", "tasks")


def test_rights_of_a_group_are_those_of_its_members() -> None:
    cameras = Grant("group:cameras", "write", "config", "cams")
    rights = table(
        cameras, Grant("cam-1", "member", "", "cameras"), Grant("bob", "member", "", "b")
    )
    assert may(rights, "cam-1", "write", "cams/1")
    assert not may(rights, "bob", "write", "cams/1")
    assert not rights.is_known("bob")
    assert rights.is_known("cam-1")
    rights.apply("anna", change("revoke", [Grant("cam-1", "member", "", "cameras")]), AT)
    assert not may(rights, "cam-1", "write", "cams/1")


def test_rights_of_everyone_are_those_of_all_who_proved_a_name() -> None:
    rights = table(Grant(EVERYONE, "read", "config"))
    assert may(rights, "whoever", "read", "a")
    assert not may(rights, "", "read", "a")
    assert not rights.is_known("")


HASH = "5" * 64
CIS = Grant("ci", "token", "", HASH)


def test_name_proved_by_a_token_has_rights_until_that_is_revoked() -> None:
    rights = table(CIS, Grant("ci", "write", "config", "a"))
    assert rights.tokens == {HASH: "ci"}
    assert may(rights, f"ci\t{HASH}", "write", "a")
    assert not may(rights, f"ci\t{HASH[1:]}6", "write", "a")
    assert not may(rights, f"anna\t{HASH}", "write", "a")
    rights.apply("anna", change("revoke", [CIS]), AT)
    assert not rights.is_known(f"ci\t{HASH}")
    assert may(rights, "ci", "write", "a")


def test_token_alone_gives_no_right_and_its_hash_is_told_to_nobody_who_is_refused() -> None:
    rights, bearer = table(CIS), f"ci\t{HASH}"
    assert not rights.is_known(bearer)
    for refused in (refusal(bearer, Grant(bearer, "read")), no_rights(bearer)):
        assert "ci" in str(refused)
        assert HASH not in str(refused)
        assert "\t" not in str(refused)
    assert rights.query(bearer, b"mine").startswith(b"\tci\n")


def test_session_of_a_token_is_restored_as_its() -> None:
    (chunk,) = table(CIS).capture([(4, f"ci\t{HASH}"), (5, "anna")])
    assert AccessControlList().restore([chunk]) == {4: f"ci\t{HASH}", 5: "anna"}


def test_first_right_is_to_administer_for_who_grants_it() -> None:
    for first in (Grant("bob", ADMINISTER), Grant("anna", "read", "config")):
        with pytest.raises(CommandFailed, match="the first is your own to administer"):
            AccessControlList().apply("anna", change("grant", [first]), AT)


def test_last_administrator_stays() -> None:
    rights = table(Grant("group:admins", ADMINISTER))
    with pytest.raises(CommandFailed, match="grant another name to administer first"):
        rights.apply("anna", change("revoke", [ANNA]), AT)
    assert rights.administers("anna")
    rights.apply("anna", change("grant", [Grant("bob", ADMINISTER)]), AT)
    rights.apply("anna", change("revoke", [ANNA]), AT)
    assert not rights.administers("anna")


def test_rights_are_changed_by_administrators_alone() -> None:
    rights = table(Grant("bob", "read", "config"))
    with pytest.raises(NotAllowed, match="bob may not administer"):
        rights.apply("bob", change("grant", [Grant("bob", ADMINISTER)]), AT)


def test_changes_are_made_together_or_not_at_all() -> None:
    rights = table()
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
def test_change_that_makes_no_sense_is_refused(command: bytes) -> None:
    with pytest.raises(CommandFailed, match="malformed"):
        table().apply("anna", command, AT)


def test_change_over_a_limit_is_refused() -> None:
    rights = table()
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
def test_grant_that_cannot_be_says_why(grant: Grant, fault: str) -> None:
    assert fault in grant_fault(grant)
    with pytest.raises(CommandFailed, match=r"no|names|right"):
        table().apply("anna", change("grant", [grant]), AT)


def test_refusal_names_the_command_that_would_allow_it() -> None:
    lacking = Grant("node 3", "write", "stock", "it's")
    text = str(refusal("node 3", lacking))
    assert "node 3 may not write it's in stock" in text
    assert text.endswith(r"paxos access grant 'node 3' write 'it'\''s'")
    whole = str(refusal("bob", Grant("bob", "write", "stock")))
    assert whole.endswith("paxos access grant bob write --machine stock")
    assert "show a certificate" in str(refusal("", lacking))


def test_everything_is_shown_to_administrators_and_to_others_what_is_theirs() -> None:
    bobs = Grant("bob", "read", "config", "a")
    rights = table(bobs, Grant("eve", "read", "config"))
    assert rights.query("bob", b"mine") == b"\tbob\ngrant\tbob\tread\tconfig\ta"
    with pytest.raises(NotAllowed):
        rights.query("bob", b"all")
    lines = rights.query("anna", b"all").decode().split("\n")
    assert [line.split("\t")[0] for line in lines] == ["", *["grant"] * 3, *["did"] * 3]
    assert AccessControlList().query("bob", b"all") == b"\tbob"
    me, told = read_answer(rights.query("anna", b"all"))
    assert (me, told.grants.keys(), told.did) == ("anna", rights.grants.keys(), rights.did)


def test_cluster_that_begins_with_old_rights_has_an_administrator_of_its_own() -> None:
    rights = table()
    rights.name_administrator("admin")
    assert rights.administers("admin")
    assert rights.administers("anna")


def test_snapshot_is_of_its_moment_and_restores_all() -> None:
    rights = table(Grant("bob", "member", "", "cams"), Grant("group:cams", "read", "config"))
    chunks = rights.capture([(4, "bob"), (5, "anna")])
    rights.apply("anna", change("revoke", [Grant("bob", "member", "", "cams")]), AT)
    other = AccessControlList()
    assert other.restore(chunks) == {4: "bob", 5: "anna"}
    assert may(other, "bob", "read", "a")
    assert other.did[0] == Did(7, 1_000, "anna", "grant anna administer")
    assert b"".join(other.capture([])) != b"".join(rights.capture([]))
    assert other.restore([]) == {}
    assert not other.grants
    assert not other.did


def test_snapshot_that_holds_something_else_is_refused() -> None:
    with pytest.raises(InvariantBroken, match="unknown entry type 'what'"):
        AccessControlList().restore([b"what\tis\tthis"])
