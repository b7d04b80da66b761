"""The executor switches rules at the slot where a feature level begins."""

from __future__ import annotations

import pytest

from paxos.core.acl import ACCESS, Grant, change
from paxos.core.consensus.value import Value
from paxos.core.messages import OpenSession, Proved, Status, Submit
from paxos.core.serving.executor import Executor
from paxos.core.state_machine import Ownership, RequiredPermission, SharedUse, StoredPathPermission


class Lockers:
    """A command names the owner of a locker; the result shows the stamp that it was given."""

    def apply(self, command, at):
        return f"{at.feature} {at.caller}".encode()

    def apply_all(self, commands, at):
        return [self.apply(command, at) for command in commands]

    def command_needs(self, command):
        if command == b"?":
            yield StoredPathPermission("write", "payroll")
        kind = SharedUse if command.startswith(b"+") else Ownership
        yield kind(
            command.decode().removeprefix("+"),
            "the locker",
            (RequiredPermission("write", "lockers"),),
        )

    def query_needs(self, query):
        yield RequiredPermission("read")

    def query(self, query):
        return b""

    def snapshot(self):
        return [b""]

    def restore(self, chunks):
        pass


def results(feature, name, commands, *grants):
    batch = []
    executor = Executor({"lockers": Lockers()}, lambda *_: batch, 10, 10)

    def submit(name, machine, commands):
        slot = executor.applied_through + 1
        batch[:] = Proved(name), OpenSession(1)
        session = executor.apply(slot, Value(1, b"x"), feature).opened[0][1]
        batch[:] = Proved(name), Submit(session, 1, 0, machine, tuple(commands))
        return executor.apply(slot + 1, Value(1, b"x"), feature).results_by_sender[session, name]

    if grants:
        submit("anna", ACCESS, [change("grant", [Grant("anna", "administer"), *grants])])
    return submit(name, "lockers", commands)


@pytest.mark.parametrize("count", [1, 2])
@pytest.mark.parametrize(
    ("feature", "grants", "shown"),
    [(4, [Grant("bob", "write")], b"1 "), (5, [], b"5 "), (5, [Grant("bob", "write")], b"5 bob")],
)
def test_command_metadata_includes_the_acl_caller_from_feature_level_5(
    feature, grants, shown, count
):
    found = results(feature, "bob", [b""] * count, *grants)
    assert [each.data for each in found] == [shown] * count


@pytest.mark.parametrize(
    ("feature", "name", "owner", "is_allowed"),
    [
        (5, "bob", b"bob", True),
        (5, "anna", b"bob", True),
        (5, "carol", b"bob", False),
        (5, "carol", b"", True),
        (5, "bob", b"", False),
        (4, "bob", b"", True),
        (5, "carol", b"+bob", False),
        (6, "carol", b"+bob", True),
        (6, "carol", b"bob", False),
        (6, "bob", b"+anna", False),
    ],
)
def test_ownership_check_allows_owner_administrators_or_fallback_permission(
    feature, name, owner, is_allowed
):
    grants = Grant("bob", "read"), Grant("carol", "write", "", "lockers")
    (result,) = results(feature, name, [owner], *grants)
    assert result.status is (Status.DONE if is_allowed else Status.FAILED)
    assert is_allowed or b"may not change the locker" in result.data


@pytest.mark.parametrize(
    ("feature", "readable", "is_named"), [(5, "x", True), (6, "x", False), (6, "payroll", True)]
)
def test_permission_error_omits_an_unreadable_path_from_feature_level_6(
    feature, readable, is_named
):
    (result,) = results(feature, "bob", [b"?"], Grant("bob", "read", "", readable))
    assert result.data.startswith(b"not allowed: ")
    assert (b"payroll" in result.data) == is_named
