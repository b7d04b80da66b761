"""Authorization in the executor: ACL checks at apply time, and session ownership."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import pytest

from paxos.core.acl import ACCESS, ADMINISTER, AccessControlList, Grant, NotAllowed, change
from paxos.core.config import FEATURE, Change, Configuration, Governing
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.value import Value
from paxos.core.errors import InvariantBroken
from paxos.core.ids import Voter
from paxos.core.messages import Malformed, OpenSession, Proved, Result, Status, Submit
from paxos.core.serving.authorizer import Authorizer
from paxos.core.serving.executor import Executor
from paxos.core.serving.results import Applied
from paxos.core.serving.sessions import SessionTable
from paxos.core.snapshot import SESSIONS_SECTION
from paxos.core.state_machine import CommandFailed, FeatureGate, RequiredPermission, Stamp

INITIAL_CONFIGURATION = Configuration(1, Quorums.majority([Voter(1, 1)]))


class PathStore:
    """Keeps texts under paths: ``path=text`` puts one, ``path`` alone asks for it."""

    def __init__(self) -> None:
        self.texts: dict[bytes, bytes] = {}

    def apply(self, command: bytes, at: Stamp) -> bytes:
        path, _, text = command.partition(b"=")
        self.texts[path] = text
        return b"put"

    def query(self, query: bytes) -> bytes:
        return self.texts.get(query, b"")

    def watch(self, query: bytes) -> bytes | None:
        return self.texts.get(query)

    def command_needs(self, command: bytes) -> Iterator[RequiredPermission]:
        if b"=" not in command:
            raise CommandFailed("malformed: no text")
        yield RequiredPermission("write", command.partition(b"=")[0].decode())

    def query_needs(self, query: bytes) -> Iterator[RequiredPermission]:
        yield RequiredPermission("read", query.decode())

    def snapshot(self) -> Iterable[bytes]:
        return [repr(sorted(self.texts.items())).encode()]

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.texts = {}


class Plain:
    """A state machine without permission hooks."""

    apply, query = PathStore.apply, PathStore.query
    snapshot, restore = PathStore.snapshot, PathStore.restore

    def __init__(self) -> None:
        self.texts: dict[bytes, bytes] = {}


Item = Submit | OpenSession | Malformed | Proved


class ExecutorDriver:
    """An executor, and batches by number instead of by bytes."""

    def __init__(self, sessions: int = 10) -> None:
        self.batches: list[list[Item]] = []
        self.shelf = PathStore()
        machines = {"shelf": self.shelf, "plain": Plain()}
        self.executor = Executor(machines, self._unpack, sessions, 10)
        self.noted: list[str] = []
        self.executor.on_error = lambda machine, slot, error: self.noted.append(str(error))

    def _unpack(self, commands: bytes, _feature: int) -> list[Item]:
        return self.batches[int(commands)]

    def apply(self, *batch: Item) -> Applied:
        self.batches.append(list(batch))
        value = Value(1, b"%d" % (len(self.batches) - 1))
        return self.executor.apply(self.executor.applied_through + 1, value)

    def open(self, name: str = "") -> int:
        named = [Proved(name)] if name else []
        return self.apply(*named, OpenSession(77)).opened[0][1]

    def send(
        self, name: str, session: int, first: int, command: bytes, machine: str = "shelf"
    ) -> Result:
        """Submit one command as ``name`` and return its result."""
        submit = Submit(session, first, 0, machine, (command,))
        if not name:
            return self.apply(submit).results[session][0]
        applied = self.apply(Proved(name), submit)
        assert applied.results_by_sender is not None
        return applied.results_by_sender[session, name][0]

    def begin(self, *grants: Grant) -> int:
        """Make anna the administrator, add ``grants``, and return her session."""
        session = self.open()
        first = self.send(
            "anna", session, 1, change("grant", [Grant("anna", ADMINISTER), *grants]), ACCESS
        )
        assert (first.status, first.data) == (Status.DONE, b"")
        return session


BOB = Grant("bob", "write", "shelf", "bobs")
REFUSED = b"not allowed: bob may not write annas in shelf; an administrator can allow it:"


def test_command_is_authorized_by_the_acl_at_its_log_position() -> None:
    log = ExecutorDriver()
    annas = log.begin(BOB)
    bobs = log.open("bob")
    assert log.send("bob", bobs, 1, b"bobs/a=1").status == Status.DONE
    refused = log.send("bob", bobs, 2, b"annas=1")
    assert refused.status == Status.FAILED
    assert refused.data.startswith(REFUSED)
    assert log.noted == [refused.data.decode()]
    log.send("anna", annas, 2, change("revoke", [BOB]), ACCESS)
    log.send("anna", annas, 3, change("grant", [Grant("bob", "read", "shelf")]), ACCESS)
    assert log.send("bob", bobs, 3, b"bobs/a=2").status == Status.FAILED
    assert log.shelf.texts == {b"bobs/a": b"1"}


def test_retry_returns_the_original_result_after_an_acl_change() -> None:
    log = ExecutorDriver()
    annas = log.begin(BOB)
    bobs = log.open("bob")
    done, refused = log.send("bob", bobs, 1, b"bobs=1"), log.send("bob", bobs, 2, b"annas=1")
    more = Grant("bob", "write", "shelf", "annas")
    swapped = change("revoke", [BOB]) + b"\n" + change("grant", [more])
    log.send("anna", annas, 2, swapped, ACCESS)
    assert log.send("bob", bobs, 1, b"bobs=1") == done
    assert log.send("bob", bobs, 2, b"annas=1") == refused
    assert log.send("bob", bobs, 3, b"annas=1").status == Status.DONE


def test_session_of_another_user_appears_expired_and_is_unaffected() -> None:
    log = ExecutorDriver(sessions=3)
    log.begin(BOB, Grant("eve", "read", "shelf"))
    bobs, eves = log.open("bob"), log.open("eve")
    done = log.send("bob", bobs, 1, b"bobs=1")
    stolen = log.apply(Proved("eve"), Submit(bobs, 1, 1, "shelf", (b"eves=1",)))
    slot = log.executor.applied_through
    expired = [Result(1, Status.EXPIRED, slot, b"session expired")]
    assert (stolen.results, stolen.results_by_sender) == ({}, {(bobs, "eve"): expired})
    assert log.send("bob", bobs, 1, b"bobs=1") == done
    assert log.send("eve", eves + 1, 1, b"a=1").status == Status.EXPIRED


def test_user_without_permissions_gets_an_error_and_no_session() -> None:
    log = ExecutorDriver()
    annas = log.begin(BOB)
    count = log.executor.sessions
    for name, text in (("eve", b"eve has no rights in this cluster"), ("", b"proved no name")):
        none = log.open(name)
        refused = log.send(name, none, 1, b"a=1")
        assert refused.status == Status.REFUSED
        assert text in refused.data
    assert log.executor.sessions == count
    log.send("anna", annas, 2, change("grant", [Grant("eve", "read", "shelf")]), ACCESS)
    assert log.send("eve", none, 1, b"a=1").status == Status.EXPIRED


def test_enabling_the_acl_expires_all_sessions_except_the_administrators() -> None:
    log = ExecutorDriver()
    old = log.open()
    annas = log.begin(BOB)
    again = change("grant", [Grant("anna", ADMINISTER), BOB])
    assert log.send("anna", annas, 1, again, ACCESS).status == Status.DONE
    assert log.send("bob", old, 1, b"bobs=1").status == Status.EXPIRED
    assert log.send("anna", old, 1, b"a=1").status == Status.EXPIRED
    # A request in flight when the ACL was enabled has no identity, so it must be retried.
    assert log.send("", old, 1, b"a=1").status == Status.EXPIRED


def test_full_session_table_evicts_from_the_user_with_the_most_sessions() -> None:
    log = ExecutorDriver(sessions=5)
    log.begin(BOB, Grant("eve", "read", "shelf"))
    old = log.open("")
    assert log.executor.sessions == 1, "nobody opens one"
    bobs = log.open("bob")
    eves = [log.open("eve") for _ in range(4)]
    assert log.send("bob", bobs, 1, b"bobs=1").status == Status.DONE
    statuses = [log.send("eve", each, 1, b"a=1").status for each in eves]
    assert statuses == [Status.EXPIRED, Status.FAILED, Status.FAILED, Status.FAILED]
    assert log.send("", old, 1, b"a=1").status == Status.REFUSED


def test_full_session_table_evicts_anonymous_sessions_first() -> None:
    table = SessionTable(2)
    annas, _old = table.open("anna"), table.open()
    assert table.owner(table.open("bob")) == "bob"
    assert table.owner(annas) == "anna"


def test_state_machine_without_permission_hooks_requires_an_unscoped_grant() -> None:
    log = ExecutorDriver()
    log.begin(Grant("bob", "write", "plain"), Grant("eve", "read", "plain"), BOB)
    bobs, eves = log.open("bob"), log.open("eve")
    assert log.send("bob", bobs, 1, b"a=1", "plain").status == Status.DONE
    assert log.send("eve", eves, 1, b"a=1", "plain").status == Status.FAILED
    assert log.executor.query("plain", b"a", "eve") == (Status.DONE, b"1")
    assert log.executor.query("plain", b"a", "bob")[0] == Status.FAILED


def test_malformed_command_fails_without_being_applied() -> None:
    log = ExecutorDriver()
    log.begin(BOB)
    malformed = log.send("bob", log.open("bob"), 1, b"bobs")
    assert (malformed.status, malformed.data) == (Status.FAILED, b"malformed: no text")
    assert log.shelf.texts == {}


def test_queries_and_watch_events_are_authorized_by_the_current_acl() -> None:
    log = ExecutorDriver()
    annas = log.begin(Grant("eve", "read", "shelf", "a"))
    query, watch = log.executor.query, log.executor.watch
    assert query("shelf", b"a", "eve") == (Status.DONE, b"")
    assert query("shelf", b"b", "eve")[0] == Status.FAILED
    assert watch("shelf", b"a", "eve") is None
    assert watch("shelf", b"b", "eve") is not None, "refused at once"
    revoked = change("revoke", [Grant("eve", "read", "shelf", "a")])
    log.send("anna", annas, 2, revoked, ACCESS)
    assert watch("shelf", b"a", "eve", is_new=False) is None
    log.send("anna", annas, 3, b"a=1")
    answer = watch("shelf", b"a", "eve", is_new=False)
    assert answer is not None
    assert answer[0] == Status.FAILED
    assert b"eve may not read a in shelf" in answer[1]


def test_acl_is_hidden_from_unauthenticated_clients() -> None:
    log = ExecutorDriver()
    assert log.executor.query(ACCESS, b"mine", "bob") == (Status.DONE, b"\tbob")
    assert b"no state machine is named '.access'" in log.executor.query(ACCESS, b"mine")[1]
    nobody = log.send("", log.open(), 1, change("grant", [Grant("x", ADMINISTER)]), ACCESS)
    assert b"no state machine is named '.access'" in nobody.data
    assert not log.executor.acl.grants


def test_error_for_a_malformed_submission_is_routed_to_its_sender() -> None:
    log = ExecutorDriver()
    nonsense = Malformed(4, 1)
    applied = log.apply(Proved("eve"), nonsense, nonsense, Proved("bob"), nonsense)
    assert list(applied.results) == [4]
    assert applied.results_by_sender is not None
    assert list(applied.results_by_sender) == [(4, "eve"), (4, "bob")]


def test_snapshot_has_an_acl_section_only_if_grants_exist() -> None:
    log, other = ExecutorDriver(), ExecutorDriver()
    governing = (Governing(1, INITIAL_CONFIGURATION),)

    def sections(taken: ExecutorDriver) -> list[str]:
        return [part.section for part in taken.executor.snapshot(governing).parts()]

    assert sections(log) == [SESSIONS_SECTION, "plain", "shelf"]
    log.begin(BOB)
    bobs = log.open("bob")
    assert sections(log) == [SESSIONS_SECTION, ACCESS, "plain", "shelf"]
    before = log.executor.digest()
    assert before != other.executor.digest()
    assert other.executor.restore(log.executor.snapshot(governing))
    assert other.executor.digest() == before
    assert other.send("bob", bobs, 1, b"bobs=1").status == Status.DONE
    assert other.send("eve", bobs, 1, b"bobs=1").status == Status.EXPIRED
    assert other.executor.restore(ExecutorDriver().executor.snapshot(governing)) is True
    assert not other.executor.acl.grants


def test_membership_change_is_audited_with_its_requester() -> None:
    log = ExecutorDriver()
    log.begin()
    log.executor.apply(3, Value(None, b"anna", Change(INITIAL_CONFIGURATION)))
    assert log.executor.acl.did[-1][2:] == ("anna", "change members to configuration 1")


def test_reserved_acl_state_machine_name_is_rejected() -> None:
    with pytest.raises(InvariantBroken, match="can be named"):
        Executor({ACCESS: PathStore()}, lambda *_: [], 1, 1)


class NewestGate(FeatureGate):
    feature = FEATURE


class Gated:
    """Needs ``write`` for a command that only the newest feature level knows."""

    def command_needs(self, command: bytes) -> list[object]:
        return [NewestGate("", ""), RequiredPermission("write")]

    query_needs = command_needs


def test_needs_behind_a_gate_apply_only_to_queries_at_the_previous_level() -> None:
    authorizer = Authorizer({"m": Gated()}, SessionTable(1), AccessControlList())
    with pytest.raises(NotAllowed):
        authorizer.check_command("ann", "m", b"", Stamp(1, 0, 0))
    authorizer.acl.feature = FEATURE - 1
    authorizer.check_command("ann", "m", b"", Stamp(1, 0, 0))
    with pytest.raises(NotAllowed):
        authorizer.check_query("ann", "m", b"")
