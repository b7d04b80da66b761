"""Commands know their caller, and the executor checks a resource's owner."""

from __future__ import annotations

import pytest

from paxos.core.acl import ACCESS, Grant, change
from paxos.core.consensus.value import Value
from paxos.core.messages import OpenSession, Proved, Status, Submit
from paxos.core.serving.executor import Executor
from paxos.core.state_machine import Ownership, RequiredPermission, SharedUse, StoredPathPermission


class Lockers:
    """A command names the owner of a locker; the result shows the caller."""

    def apply(self, command, at):
        return at.caller.encode()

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


def results(name, commands, *grants):
    batch = []
    executor = Executor({"lockers": Lockers()}, lambda *_: batch, 10, 10)

    def submit(name, machine, commands):
        slot = executor.applied_through + 1
        batch[:] = Proved(name), OpenSession(1)
        session = executor.apply(slot, Value(1, b"x")).opened[0][1]
        batch[:] = Proved(name), Submit(session, 1, 0, machine, tuple(commands))
        return executor.apply(slot + 1, Value(1, b"x")).results_by_sender[session, name]

    if grants:
        submit("anna", ACCESS, [change("grant", [Grant("anna", "administer"), *grants])])
    return submit(name, "lockers", commands)


@pytest.mark.parametrize("count", [1, 2])
@pytest.mark.parametrize(("grants", "shown"), [([], b""), ([Grant("bob", "write")], b"bob")])
def test_stamp_names_the_caller_if_there_is_an_acl(grants, shown, count):
    found = results("bob", [b""] * count, *grants)
    assert [each.data for each in found] == [shown] * count


@pytest.mark.parametrize(
    ("name", "owner", "is_allowed"),
    [
        ("bob", b"bob", True),
        ("anna", b"bob", True),
        ("carol", b"bob", False),
        ("carol", b"", True),
        ("bob", b"", False),
        ("carol", b"+bob", True),
        ("carol", b"bob", False),
        ("bob", b"+anna", False),
    ],
)
def test_ownership_check_allows_owner_administrators_or_fallback_permission(
    name, owner, is_allowed
):
    grants = Grant("bob", "read"), Grant("carol", "write", "", "lockers")
    (result,) = results(name, [owner], *grants)
    assert result.status is (Status.DONE if is_allowed else Status.FAILED)
    assert is_allowed or b"may not change the locker" in result.data


@pytest.mark.parametrize(("readable", "is_named"), [("x", False), ("payroll", True)])
def test_permission_error_omits_an_unreadable_path(readable, is_named):
    (result,) = results("bob", [b"?"], Grant("bob", "read", "", readable))
    assert result.data.startswith(b"not allowed: ")
    assert (b"payroll" in result.data) == is_named
