"""The ACL updates its indexes per change. They must match those of a table built from scratch."""

from __future__ import annotations

from itertools import product

import pytest

from paxos.core.acl import AccessControlList, Grant, change
from paxos.core.state_machine import CommandFailed, RequiredPermission, Stamp

AT = Stamp(1, 0, 0)
TOKEN = "0" * 64
GRANTS = [
    Grant("ann", "read", "", "a"),
    Grant("ann", "read", "", "b"),
    Grant("ann", "member", "", "ops"),
    Grant("ann", "member", "", "dev"),
    Grant("group:ops", "administer"),
    Grant("ann", "token", "", TOKEN),
    Grant("bob", "token", "", TOKEN),
]


def started() -> AccessControlList:
    acl = AccessControlList()
    acl.name_administrator("admin")
    return acl


def decisions(acl: AccessControlList) -> list[object]:
    return [
        (
            acl.is_known(name),
            acl.speaks_for(name),
            acl.why(name, "config", RequiredPermission("read", path)),
        )
        for name, path in product(("ann", f"ann\t{TOKEN}", f"bob\t{TOKEN}"), ("a", "b/1", "c"))
    ]


def test_incrementally_updated_acl_matches_one_built_from_scratch() -> None:
    for toggled in product(GRANTS, repeat=3):
        acl = started()
        acl.apply("admin", change("grant", [*GRANTS[::2], GRANTS[0]]), AT)
        for grant in toggled:
            acl.apply("admin", change("revoke" if grant in acl.grants else "grant", [grant]), AT)
        fresh = started()
        fresh.apply("admin", change("grant", acl.grants), AT)
        assert decisions(acl) == decisions(fresh), toggled


def test_command_that_revokes_a_grant_twice_changes_nothing() -> None:
    acl = started()
    acl.apply("admin", change("grant", GRANTS), AT)
    before = list(acl.capture(())), decisions(acl), acl.version
    with pytest.raises(CommandFailed, match="no such grant"):
        acl.apply("admin", change("revoke", [GRANTS[0], GRANTS[0]]), AT)
    assert (list(acl.capture(())), decisions(acl), acl.version) == before
