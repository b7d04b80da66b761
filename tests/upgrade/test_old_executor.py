"""``OldExecutor`` applies each slot by the rules of its level, on both sides of every change."""

from __future__ import annotations

import pytest

from paxos.core.acl import ACCESS, Grant, change
from paxos.core.config import FEATURE, Configuration, Governing
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.value import Value
from paxos.core.errors import ConfigurationInvalid
from paxos.core.ids import CLOSE_REQUEST, Voter
from paxos.core.messages import OpenSession, Proved, Status, Submit
from paxos.core.serving.policy import (
    ALWAYS_CONFIRM,
    ARCHIVE,
    KEPT,
    POLICY_MACHINE,
    Rule,
    policy_command,
)
from paxos.core.serving.purge import PURGE_COMMAND
from paxos.core.serving.sessions import EXPIRY_INTERVAL_US, RETAINED_BYTES_MAX
from paxos.core.state_machine import (
    CRASH_PREFIX,
    KV_FEATURE_GATE,
    CommandFailed,
    Ownership,
    RequiredPermission,
    SharedUse,
    StoredPathPermission,
)
from paxos.upgrade.executor import OldExecutor
from tests.core.serving.hook_helpers import machine_with, raising, returning

DONE, FAILED, REFUSED = Status.DONE, Status.FAILED, Status.REFUSED
LARGE = b"x" * RETAINED_BYTES_MAX
PROPOSAL = policy_command(propose=[Rule(ARCHIVE, "/archive")])
LOCKERS = (RequiredPermission("write", "lockers"),)


class Log:
    """An executor at a level that the test sets, with the machine "m" and the given grants."""

    def __init__(self, level, *grants, sessions_max=10, **methods):
        self.level, self.time, self.batch = level, 1, []
        machines = {"m": machine_with(**methods)}
        self.executor = OldExecutor(machines, lambda *_: self.batch, sessions_max, 100)
        if grants:
            self.run(change("grant", [Grant("anna", "administer"), *grants]), to=ACCESS)

    def apply(self, *batch):
        self.batch, slot = batch, self.executor.applied_through + 1
        return self.executor.apply(slot, Value(self.time, b"x"), self.level)

    def open(self, name="anna"):
        return self.apply(Proved(name), OpenSession(1)).opened[0][1]

    def submit(self, submit, name="anna"):
        results = self.apply(Proved(name), submit).results_for(submit.session, name)
        return [(each.status, each.data) for each in results]

    def run(self, *commands, name="anna", to="m"):
        return self.submit(Submit(self.open(name), 1, 0, to, commands), name)

    def snapshot(self):
        configuration = Configuration(1, Quorums.majority([Voter(1, 1)]), feature=self.level)
        return self.executor.snapshot((Governing(1, configuration),))


def needing(*requirements):
    return {"command_needs": returning(requirements), "query_needs": returning(requirements)}


# --- stamps and results ---


@pytest.mark.parametrize("count", [1, 2])
@pytest.mark.parametrize(
    ("level", "grants", "shown"),
    [
        (4, [], b"1 "),
        (4, [Grant("bob", "write")], b"1 "),
        (5, [], b"5 "),
        (5, [Grant("bob", "write")], b"5 bob"),
    ],
)
def test_stamp_has_the_level_and_the_caller_from_level_5(level, grants, shown, count):
    def apply(_self, _command, at):
        return f"{at.feature} {at.caller}".encode()

    def apply_all(self, commands, at):
        return [apply(self, each, at) for each in commands]

    log = Log(level, *grants, apply=apply, apply_all=apply_all)
    assert log.run(*[b""] * count, name="bob") == [(DONE, shown)] * count


@pytest.mark.parametrize(("level", "prefix"), [(5, ""), (6, CRASH_PREFIX)])
def test_crash_has_a_prefix_from_level_6(level, prefix):
    assert Log(level, apply=raising(KeyError)).run(b"") == [(FAILED, f"{prefix}KeyError".encode())]


@pytest.mark.parametrize(("level", "distinct"), [(5, 2), (6, 1)])
def test_digests_omit_error_texts_from_level_6(level, distinct):
    logs = [Log(level, apply=raising(CommandFailed(text))) for text in "ab"]
    for log in logs:
        log.run(b"")
        list(log.snapshot().parts())
    assert len({log.executor.results_digest for log in logs}) == distinct
    assert len({log.executor.digest() for log in logs}) == distinct
    assert (logs[0].executor.snapshot_digests.get(2) is None) == (level < 6)


@pytest.mark.parametrize("given", [[b"1", b"2", b"3"], {b"1": b"x", b"2": b"y"}])
def test_apply_all_may_return_extra_results_or_a_mapping_below_level_8(given):
    assert Log(7, apply_all=returning(given)).run(b"a", b"b") == [(DONE, b"1"), (DONE, b"2")]
    after = Log(8, apply_all=returning(given)).run(b"a", b"b")
    assert [status for status, _ in after] == [FAILED] * 2


def frames_left():
    try:
        return frames_left() + 1
    except RecursionError:
        return 0


@pytest.mark.parametrize("level", range(1, FEATURE + 1))
@pytest.mark.usefixtures("gc_disabled")
def test_users_code_has_the_same_stack_frames_at_every_level(level):
    frames = []

    def command_needs(*_):
        frames.append(frames_left())
        yield RequiredPermission("write")

    def apply(*_):
        frames.append(frames_left())
        return b""

    def apply_all(*_):
        frames.append(frames_left())
        return [b"", b""]

    methods = needing() | {"command_needs": command_needs, "apply": apply, "apply_all": apply_all}
    Log(level, Grant("bob", "write"), **methods).run(b"")
    Log(level, **methods).run(b"", b"")
    assert frames == [894, 896, 895]  # as in 1.1.0


# --- sessions ---


@pytest.mark.parametrize(("level", "kept"), [(6, "aby"), (7, "bzy")])
def test_session_eviction_breaks_ties_by_name_below_level_7(level, kept):
    log = Log(level, Grant("everyone", "read"), sessions_max=3)
    log.level = FEATURE
    log.submit(Submit(1, CLOSE_REQUEST, 1, "", (b"",)))
    log.level = level
    opened = {name: log.open(name) for name in "abzy"}
    assert "".join(name for name, each in opened.items() if log.executor.session(each)[0]) == kept


def test_close_request_only_acknowledges_below_level_9():
    log, close = Log(8), Submit(1, CLOSE_REQUEST, 1, "", (b"",))
    log.run(LARGE)
    assert log.submit(close) == [(REFUSED, b"too many requests open")]
    assert log.submit(Submit(1, 1, 0, "m", (LARGE,))) == []
    log.level = 9
    assert log.submit(Submit(1, 1, 0, "m", (LARGE,))) == [(REFUSED, b"its result has expired")]
    assert (log.submit(close), log.executor.sessions) == ([], 0)


@pytest.mark.parametrize(("level", "cached"), [(8, [1]), (9, [])])
def test_results_expire_from_level_9(level, cached):
    log = Log(level)
    log.run(LARGE)
    for _ in range(3):
        log.time += EXPIRY_INTERVAL_US
        log.apply()
    assert list(log.executor.session(1)[0].results) == cached


# --- permissions ---


@pytest.mark.parametrize(
    ("level", "name", "requirement", "status"),
    [
        (4, "bob", Ownership("", "it", LOCKERS), DONE),
        (4, "bob", Ownership("carol", "it", LOCKERS), FAILED),
        (5, "bob", Ownership("", "it", LOCKERS), FAILED),
        (5, "carol", Ownership("", "it", LOCKERS), DONE),
        (5, "carol", SharedUse("bob", "it", LOCKERS), FAILED),
        (6, "carol", SharedUse("bob", "it", LOCKERS), DONE),
        (4, "bob", RequiredPermission("read"), DONE),
        (5, "bob", RequiredPermission("read"), FAILED),
    ],
)
def test_requirement_is_checked_as_at_its_level(level, name, requirement, status):
    grants = Grant("bob", "submit"), Grant("carol", "write", "", "lockers")
    assert Log(level, *grants, **needing(requirement)).run(b"", name=name)[0][0] is status


@pytest.mark.parametrize(("level", "is_named"), [(5, True), (6, False)])
def test_refusal_names_an_unreadable_path_below_level_6(level, is_named):
    methods = needing(StoredPathPermission("write", "payroll"))
    ((_, text),) = Log(level, Grant("bob", "read", "", "x"), **methods).run(b"", name="bob")
    assert text.startswith(b"not allowed: ")
    assert (b"payroll" in text) == is_named


@pytest.mark.parametrize(("level", "status"), [(6, DONE), (7, FAILED), (FEATURE, FAILED)])
def test_needs_behind_a_gate_apply_only_to_queries_below_its_level(level, status):
    methods = needing(KV_FEATURE_GATE, RequiredPermission("write"))
    log = Log(level, Grant("bob", "read"), **methods)
    assert log.run(b"", name="bob")[0][0] is status
    assert log.executor.query("m", b"", "bob")[0] is FAILED


@pytest.mark.parametrize(
    ("grant", "text"),
    [
        (
            Grant("alice", "read", "", "/a"),
            b"no right counts below '/a': a path is segments between single slashes",
        ),
        (
            Grant("gateway", "impersonate", "", "alice"),
            b"there is no right 'impersonate': there are read, write, lease, submit, claim,"
            b" administer and member",
        ),
    ],
)
def test_grant_of_level_7_fails_below_it_with_the_old_text(grant, text):
    log = Log(6, Grant("bob", "token", "", "0" * 64))
    assert log.run(change("grant", [grant]), to=ACCESS) == [(FAILED, text)]
    log.level = 7
    assert log.run(change("grant", [grant]), to=ACCESS) == [(DONE, b"")]


# --- the policy and the purge ---


@pytest.mark.parametrize("command", [PROPOSAL, PURGE_COMMAND])
def test_policy_and_purge_are_an_unknown_machine_below_level_10(command):
    log = Log(9, Grant("bob", "write"))
    assert log.run(command, name="bob", to=POLICY_MACHINE)[0][1].startswith(b"no state machine")
    log.level = 10
    assert b"bob administer" in log.run(command, name="bob", to=POLICY_MACHINE)[0][1]
    assert log.run(command, to=POLICY_MACHINE) == [(DONE, b"")]


def test_node_without_grants_gets_no_session_below_level_10():
    log = Log(9, Grant("bob", "write"))
    assert b"no rights" in log.run(PROPOSAL, name="node 1", to=POLICY_MACHINE)[0][1]
    log.level = 10
    assert log.run(PROPOSAL, name="node 1", to=POLICY_MACHINE) == [(DONE, b"")]


@pytest.mark.parametrize("rule", [ALWAYS_CONFIRM, Rule(KEPT, f"1 {'ab' * 8}")])
def test_rule_about_results_is_malformed_at_level_10(rule):
    log, command = Log(10), policy_command(add=[rule])
    assert log.run(command, to=POLICY_MACHINE) == [
        (FAILED, b"malformed: not a change of the policy")
    ]
    assert log.run(b"not a " + command, to=POLICY_MACHINE) == [(DONE, b"")]  # it fills a slot
    log.level = 11
    assert log.run(command, to=POLICY_MACHINE) == [(DONE, b"")]


# --- snapshots ---


def test_snapshot_before_the_first_batch_may_have_other_machines_from_level_8():
    other = OldExecutor({}, lambda *_: [], 10, 100)
    assert other.restore(Log(8, snapshot=returning([b"state"])).snapshot())
    with pytest.raises(ConfigurationInvalid, match="holds state of 'm'"):
        other.restore(Log(7, snapshot=returning([b"state"])).snapshot())


def test_executor_of_a_current_cluster_continues_from_an_old_snapshot():
    old, new = (Log(level, apply=raising(KeyError)) for level in (5, FEATURE))
    old.run(b"")
    new.run(b"")
    new.executor.restore(old.snapshot())
    assert new.executor.digest() == old.executor.digest()
    new.level = 5
    assert new.run(b"") == old.run(b"") == [(FAILED, b"KeyError")]
    assert new.executor.results_digest == old.executor.results_digest
