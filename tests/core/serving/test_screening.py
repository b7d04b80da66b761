"""What the leader refuses to propose: administration without the role, and unscoped grants."""

from __future__ import annotations

from dataclasses import replace

import msgpack
import pytest

from paxos import codec
from paxos.core.acl import ACCESS, ADMINISTER, NOT_ALLOWED, Grant, change
from paxos.core.events import ClientProved, Submitted
from paxos.core.messages import (
    AdminAnswer,
    Overloaded,
    Reconfigure,
    Results,
    Status,
    Submit,
    TakeSnapshot,
    TransferLeader,
    UrgentSubmit,
)
from paxos.core.serving import screening
from paxos.core.serving.policy import POLICY_MACHINE, policy_command
from paxos.core.serving.purge import PURGE_COMMAND, PURGE_MACHINE
from paxos.core.state_machine import CommandFailed
from tests.core.replica_helpers import Register
from tests.core.serving.acl_cluster import ANNA, ANONYMOUS, AclCluster

WORKER = 21
UNSCOPED = Grant("bob", "read", "", "site-7")


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> AclCluster:
    """A cluster without an ACL, whose register has an administrative command."""

    def is_administration(_self: Register, command: bytes) -> bool:
        if command == b"malformed":
            raise CommandFailed("malformed")
        return command == b"quota"

    monkeypatch.setattr(Register, "_is_administration", is_administration, raising=False)
    world = AclCluster()
    world.cluster.authenticate(world.leader, WORKER, "resizer", has_admin_role=False)
    return world


def statuses(world: AclCluster, client: int, machine: str, *commands: bytes) -> list[Status]:
    session = world.cluster.open_session(world.leader, client)
    return [each.status for each in world.submit(client, Submit(session, 1, 0, machine, commands))]


@pytest.mark.parametrize(
    ("machine", "command"),
    [
        (ACCESS, change("grant", [Grant("resizer", ADMINISTER)])),
        (PURGE_MACHINE, PURGE_COMMAND),
        (POLICY_MACHINE, policy_command()),
        ("r", b"quota"),
    ],
)
@pytest.mark.parametrize("kind", [Submit, UrgentSubmit])
def test_administration_without_the_role_never_reaches_the_log(
    world: AclCluster, machine: str, command: bytes, kind: type[Submit]
) -> None:
    session = world.cluster.open_session(world.leader, WORKER)
    executor = world.cluster.replicas[world.leader].executor
    slot = executor.applied_through
    frame = codec.encode(kind(session, 1, 0, machine, (command,)))
    world.cluster.handle(world.leader, Submitted([codec.read_submission(WORKER, frame)]))
    world.cluster.settle()
    answer = world.answers(WORKER)[-1]
    assert isinstance(answer, Results)
    assert answer.results[0].status == Status.REFUSED
    assert answer.results[0].data.startswith(f"{NOT_ALLOWED}resizer may not administer".encode())
    assert executor.applied_through == slot


@pytest.mark.parametrize("client", [ANNA, ANONYMOUS])
def test_administrator_and_plaintext_client_may_purge(world: AclCluster, client: int) -> None:
    assert statuses(world, client, PURGE_MACHINE, PURGE_COMMAND) == [Status.DONE]


def test_other_commands_need_no_role(world: AclCluster) -> None:
    assert statuses(world, WORKER, "r", b"x", b"malformed") == [Status.DONE] * 2


def test_malformed_submission_without_the_role_never_reaches_the_log(world: AclCluster) -> None:
    frame = codec.encode(Submit(1, 1, 0, PURGE_MACHINE, (PURGE_COMMAND,)))[:-1]
    world.cluster.handle(world.leader, Submitted([codec.read_submission(WORKER, frame)]))
    assert world.answers(WORKER)[-1].results[0][1:] == (Status.REFUSED, 0, b"malformed submission")


def test_two_valid_looking_submissions_cannot_combine_to_a_purge_below_level_13() -> None:
    configuration = replace(AclCluster().cluster.initial_configuration, feature=12)
    world = AclCluster(initial_configuration=configuration)
    world.cluster.authenticate(world.leader, WORKER, "resizer", has_admin_role=False)
    session = world.cluster.open_session(world.leader, WORKER)
    # A nil and a truncated integer, which takes the next body up to the inside of its command.
    first = codec.encode(Submit(session, 1, 0, "r", (b"x",))) + b"\xc0\xcf\x00\x00"
    hidden = msgpack.packb(PURGE_MACHINE) + msgpack.packb(PURGE_COMMAND)
    second = codec.encode(Submit(session, 0xC000A172C400 + len(hidden) + 1, 0, "r", (hidden,)))
    submissions = [codec.read_submission(WORKER, frame) for frame in (first, second)]
    batch = codec.unpack_logged_batch(b"".join(each.payload for each in submissions))
    assert batch[1].machine == PURGE_MACHINE

    world.cluster.handle(world.leader, Submitted(submissions))
    world.cluster.run(0.05)
    logged = codec.unpack_logged_batch(world.last.commands)
    assert [each.machine for each in logged] == ["r"]


def test_commands_beside_a_refused_one_are_sent_again(world: AclCluster) -> None:
    assert statuses(world, WORKER, "r", b"x", b"quota") == [Status.REFUSED]
    refused, retry = world.answers(WORKER)[-2:]
    assert [each.request for each in refused.results] == [2]
    assert isinstance(retry, Overloaded)
    assert retry.first == 1


def test_admin_requests_need_the_role(world: AclCluster) -> None:
    configuration = world.cluster.configuration(world.leader)
    for request in (Reconfigure(1, configuration), TransferLeader(2, 0), TakeSnapshot(3)):
        world.cluster.send_admin(world.leader, request, WORKER)
        answer = world.answers(WORKER)[-1]
        assert isinstance(answer, AdminAnswer)
        assert (answer.number, answer.status) == (request.number, Status.REFUSED)
        assert "the role administrator" in answer.text


def test_certificate_without_a_usable_name_has_only_its_role(world: AclCluster) -> None:
    world.cluster.handle(world.leader, ClientProved(WORKER, "", b"", has_admin_role=False))
    assert statuses(world, WORKER, PURGE_MACHINE, PURGE_COMMAND) == [Status.REFUSED]
    world.begin(Grant("everyone", "write"))
    assert statuses(world, WORKER, "r", b"x") == [Status.REFUSED]


def test_acl_replaces_the_check_of_roles(world: AclCluster) -> None:
    world.begin(Grant("resizer", ADMINISTER))
    assert statuses(world, WORKER, PURGE_MACHINE, PURGE_COMMAND) == [Status.DONE]


def test_new_grant_with_a_path_needs_a_state_machine(world: AclCluster) -> None:
    world.begin(Grant("bob", "submit", "", "resize"), Grant("bob", "read"))
    (result,) = world.submit(
        ANNA, Submit(world.annas, 9, 0, ACCESS, (change("grant", [UNSCOPED]),))
    )
    assert result.status == Status.REFUSED
    assert b"`bob read site-7` has a path" in result.data


def test_unscoped_grant_of_an_earlier_release_applies_and_can_be_revoked(
    world: AclCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(screening, "unscoped_grant_error", lambda _: "")
        world.begin(UNSCOPED)
    acl = world.cluster.replicas[world.leader].executor.acl
    assert UNSCOPED in acl.grants
    world.grant(UNSCOPED, verb="revoke")
    assert UNSCOPED not in acl.grants
