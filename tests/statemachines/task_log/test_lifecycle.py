"""Deferrals, reactions, subtasks and logs, their permissions, and their refusal at level 12."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from paxos.core.acl import AccessControlList, NotAllowed
from paxos.core.serving.authorizer import Authorizer
from paxos.core.serving.sessions import SessionTable
from paxos.core.state_machine import CommandFailed, RequiredPermission, Stamp
from statemachines.task_log import format as fmt
from statemachines.task_log import requests, responses
from statemachines.task_log.format import LOG_BYTES_MAX, MICRO, TaskLogLimits, TaskSpec
from tests.statemachines.task_log.driver import LEASE, Driver


@pytest.fixture
def log() -> Driver:
    return Driver(lead=3600 * MICRO)


def start(log: Driver, task_id: str = "t", **fields: Any) -> int:
    log.task(task_id, **fields)
    return log.token(task_id, log.node(task_id))


def subtask(task_id: str, parent: str, token: int) -> TaskSpec:
    return requests.task_spec(task_id, "step")._replace(parent=parent, parent_token=token)


def start_subtask(log: Driver, task_id: str, parent: str) -> int:
    log.drain(parent)  # or the subtask would be reserved for the parent's node
    log.submit(subtask(task_id, parent, log.get(parent).token))
    return log.token(task_id, log.node(task_id))


def get_full(log: Driver, task_id: str) -> fmt.Task:
    task = responses.decode_get(log.log.query(requests.full_get_query(task_id))).task
    assert task is not None
    return task


def read(log: Driver, task_id: str = "t", offset: int = 0) -> tuple[int, bytes]:
    result = responses.decode_read_log(log.log.query(requests.read_log_query(task_id, offset)))
    return result.first, result.text


@pytest.mark.parametrize("not_before", [0, 1])
def test_deferral_waits_its_whole_delay_and_uses_no_attempt(log: Driver, not_before: int) -> None:
    token = start(log, attempts=1, not_before=not_before)
    log.apply(requests.defer_command("t", token, 30 * MICRO))
    log.wait(30 * MICRO - 1)
    assert log.state("t") == "waiting"
    log.wait(1)
    assert (log.state("t"), log.get("t").attempt) == ("ready", 0)


def test_deferred_task_keeps_its_place_and_its_deadline(log: Driver) -> None:
    token = start(log, group="a", deadline_in=5 * MICRO)
    log.task("next", group="a")
    log.apply(requests.defer_command("t", token, 30 * MICRO))
    assert log.state("next") == "blocked"
    log.wait(5 * MICRO)
    assert (log.state("t"), log.state("next")) == ("dead", "ready")


ENDINGS: dict[str, Callable[[Driver, int], object]] = {
    "failure": lambda log, token: log.fail("t", token),
    "cancellation": lambda log, _: (log.cancel("t"), log.cancel("t")),
    "lost worker": lambda log, _: log.wait(LEASE),
    "deadline": lambda log, _: log.wait(2 * LEASE),
}


@pytest.mark.parametrize("ending", ENDINGS)
def test_each_ending_but_success_creates_one_reaction_even_with_a_full_log(ending: str) -> None:
    log = Driver(TaskLogLimits(tasks_max=1), lead=0)
    fields = {"priority": 7, "attempts": 1, "group": "a", "deadline_in": 2 * LEASE}
    ENDINGS[ending](log, start(log, payload=b"x", on_failure="undo", **fields))
    (name,) = log.ids(kind="undo")
    assert log.get(name).spec == requests.task_spec(name, "undo", b"x", priority=7, attempts=1)
    log.cancel(name)
    assert len(log.ids()) == 2
    with pytest.raises(CommandFailed, match=r"full|deadline"):
        log.retry("t")


def test_repeated_submission_succeeds_although_a_reaction_has_overfilled_the_log() -> None:
    log = Driver(TaskLogLimits(tasks_max=1), lead=0)
    log.task("t", on_failure="undo")
    log.cancel("t")
    log.task("t", on_failure="undo")
    assert len(log.ids()) == 2
    with pytest.raises(CommandFailed, match="full"):
        log.task("new")


def test_retried_task_has_a_reaction_for_each_death_and_none_for_its_success(log: Driver) -> None:
    log.task("first")
    log.task("t", depends_on=["first"], on_failure="undo", priority=1)
    log.cancel("first")
    log.retry("first")
    log.retry("t")
    log.cancel("t")
    log.retry("t")
    node = "n", log.node("n")
    while claims := log.claim(*node):
        log.complete(claims[0].task.id, claims[0].token)
    assert (log.state("t"), len(log.ids(kind="undo"))) == ("done", 2)


def test_cancellation_reaches_all_descendants_in_bounded_steps() -> None:
    log = Driver(TaskLogLimits(steps_max=4, keep_finished=0), lead=0)
    token = start(log, "root")
    step_token = start_subtask(log, "step", "root")
    log.task("unrelated")
    log.submit(*(subtask(f"s{n}", "root", token) for n in range(20)))
    log.submit(subtask("leaf", "step", step_token))
    log.cancel("root")
    assert len(log.ids(state="cancelled")) == 1 + 4
    with pytest.raises(CommandFailed, match="detached=True"):
        log.submit(subtask("late", "root", token))
    log = log.restored()
    for _ in range(5):  # for the other 18, four at a time
        log.idle(1)
    assert log.ids(state="ready") == ["unrelated"]


def test_subtask_is_retried_after_its_parent_and_stays_its_subtask(log: Driver) -> None:
    log.submit(subtask("s", "root", start(log, "root")))
    log.cancel("root")
    with pytest.raises(CommandFailed, match="retry that first"):
        log.retry("s")
    log.retry("root")
    log.retry("s")
    assert log.state("s") == "ready"
    log.cancel("root")
    assert log.get("s").reason == "it was cancelled with task root"


@pytest.mark.parametrize("steps", [1, 3 * fmt.ANCESTORS_MAX])
@pytest.mark.parametrize("keep_finished", [0, 100])
def test_cancellation_passes_through_finished_steps(steps: int, keep_finished: int) -> None:
    log = Driver(TaskLogLimits(keep_finished=keep_finished), lead=0)
    start(log, "root")
    node = "n", log.node("n")
    log.submit(subtask("s0", "root", log.get("root").token))
    log.drain("root")
    for number in range(steps):
        token = log.token(*node)
        log.submit(subtask(f"s{number + 1}", f"s{number}", token))
        log.complete(f"s{number}", token)
    log = log.restored()
    assert log.ids(state="ready") == [f"s{steps}"]
    log.cancel("root")
    assert log.ids(state="ready") == []


def test_cancelled_ancestor_refuses_a_retry_and_a_late_subtask_of_a_done_step(log: Driver) -> None:
    start(log, "root")
    token = start_subtask(log, "step", "root")
    log.submit(subtask("deploy", "step", token))
    log.complete("step", token)
    log.cancel("root")
    with pytest.raises(CommandFailed, match="subtask of root, which is cancelled"):
        log.retry("deploy")
    with pytest.raises(CommandFailed, match="subtask of root, which is cancelled"):
        log.submit(subtask("late", "step", token))


def test_deep_recursion_records_few_ancestors_and_is_cancelled_whole(log: Driver) -> None:
    start(log, "s0")
    for number in range(2 * fmt.ANCESTORS_MAX):
        start_subtask(log, f"s{number + 1}", f"s{number}")
    assert len(get_full(log, f"s{2 * fmt.ANCESTORS_MAX}").ancestors) == fmt.ANCESTORS_MAX
    log.cancel("s0")
    assert log.ids(state="cancelled") == log.ids()


def test_subtask_of_an_earlier_attempt_is_cancelled_too(log: Driver) -> None:
    token = start(log, backoff=0)
    log.fail("t", token)
    log.token("t", log.node("t"))
    log.submit(subtask("s", "t", token))
    log.cancel("t")
    assert log.state("s") == "cancelled"


@pytest.mark.parametrize("token", [1, 1000])
def test_subtask_from_another_task_log_has_no_parent_here(log: Driver, token: int) -> None:
    start(log)
    log.submit(subtask("early", "t", token))
    log.cancel("t")
    log.submit(subtask("late", "t", token))
    assert log.ids(state="ready") == ["early", "late"]
    assert not get_full(log, "early").spec.parent


def test_task_that_reuses_a_parents_id_has_none_of_its_subtasks(log: Driver) -> None:
    log.retain(0)
    token = start(log)
    log.submit(subtask("s", "t", token))
    log.complete("t", token)
    log.task("t")
    log.cancel("t")
    assert log.state("s") == "ready"


def test_log_has_each_line_once_and_the_error_of_each_attempt(log: Driver) -> None:
    token = start(log, backoff=0)
    for offset, text in [(0, b"a\n"), (0, b"a\nb\n"), (0, b"a\n"), (4, b"c\n")]:
        log.apply(requests.append_log_command("t", token, offset, text))
    log.fail("t", token, "boom")
    with pytest.raises(responses.TokenInvalid):
        log.apply(requests.append_log_command("t", token, 6, b"late\n"))
    log.apply(requests.append_log_command("t", log.token("t", log.node("t")), 0, b"d\n"))
    log.wait(LEASE)
    assert read(log.restored())[1].decode().splitlines() == [
        *"abc",
        "[attempt 1 failed: boom]",
        "d",
        "[attempt 2 was lost: the lease of node t ran out]",
    ]


def test_log_keeps_its_last_whole_lines_and_counts_the_rest(log: Driver) -> None:
    token, line = start(log), b"x" * 9999 + b"\n"
    for offset in (0, 10_000):
        log.apply(requests.append_log_command("t", token, offset, line))
    assert 10_000 < LOG_BYTES_MAX < 20_000
    assert read(log) == (10_000, line)
    log.apply(requests.append_log_command("t", token, 50_000, b"end\n"))
    assert read(log, offset=20_000) == (50_000, b"end\n")


def test_oldest_log_is_dropped_first_and_a_log_goes_with_its_task(
    log: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fmt, "ALL_LOGS_BYTES_MAX", 20)
    node = "n", log.node("n")
    for name in "abc":
        log.task(name)
        log.apply(requests.append_log_command(name, log.token(*node), 0, b"a secret\n"))
    assert [read(log, name)[0] for name in "abc"] == [9, 0, 0]
    log.cancel("b")
    log.cancel("c")
    log.retain(0)
    assert b"a secret" not in b"".join(log.log.snapshot())


def test_log_watch_responds_to_an_append_and_to_the_end(log: Driver) -> None:
    token = start(log)
    watches = [requests.watch_log_query("t", offset, token) for offset in (0, 2)]
    assert [log.log.watch(each) for each in watches] == [None, None]
    log.apply(requests.append_log_command("t", token, 0, b"a\n"))
    assert [log.log.watch(each) is None for each in watches] == [False, True]
    log.complete("t", token)
    assert log.log.watch(watches[1])


WITH_REACTION = requests.task_spec("new", "work", on_failure="undo")
SUBMIT_BOTH = [("submit", "work"), ("submit", "undo")]
NEW_COMMANDS = {
    requests.submit_command([WITH_REACTION]): SUBMIT_BOTH,
    requests.submit_command([requests.task_spec("new", "work", group="a")]): [("submit", "work")],
    requests.submit_command([subtask("new", "t", 3)]): [("submit", "step")],
    requests.relay_command("shop", {1: WITH_REACTION}): [("claim", ""), *SUBMIT_BOTH],
    requests.schedule_command(fmt.ScheduleSpec(WITH_REACTION, MICRO, "latest", "allow")): [
        *SUBMIT_BOTH,
        ("submit", None),
    ],
    requests.limit_command("work", 2): [("administer", "")],
    requests.defer_command("t", 3, 1): [("claim", "")],
    requests.append_log_command("t", 3, 0, b"a\n"): [("claim", "")],
}


@pytest.mark.parametrize("command", NEW_COMMANDS, ids=range(len(NEW_COMMANDS)))
def test_new_command_needs_its_permissions_and_level_13(log: Driver, command: bytes) -> None:
    log.feature = 12
    assert start(log) == 3
    needs = log.log.command_needs(command)
    assert [tuple(n) for n in needs if isinstance(n, RequiredPermission)] == NEW_COMMANDS[command]
    before = list(log.log.snapshot())
    with pytest.raises(CommandFailed, match="malformed"):
        log.apply(command)
    assert list(log.log.snapshot()) == before
    log.feature = 13
    log.apply(command)


@pytest.mark.parametrize("command", NEW_COMMANDS, ids=range(len(NEW_COMMANDS)))
def test_new_command_is_malformed_at_level_12_even_without_its_permissions(
    log: Driver, command: bytes
) -> None:
    """The previous release cannot parse it, and its replicas must get the same result."""
    authorizer = Authorizer({"tasks": log.log}, SessionTable(1), AccessControlList())
    with pytest.raises(NotAllowed):
        authorizer.check_command("ann", "tasks", command, Stamp(1, 0, 0))
    authorizer.acl.feature = log.feature = 12
    is_relay = command[2] == fmt.RELAY  # that release checks ``claim`` before it parses the tasks
    with pytest.raises(CommandFailed, match="not allowed" if is_relay else "malformed"):
        authorizer.check_command("ann", "tasks", command, Stamp(1, 0, 0))
        log.apply(command)


def test_log_is_read_with_the_permission_on_its_tasks_kind(log: Driver) -> None:
    log.task("t")
    for query in (requests.read_log_query("t", 0), requests.watch_log_query("t", 0, 0)):
        assert list(map(tuple, log.log.query_needs(query))) == [("read", "work")]


def test_failure_at_level_12_leaves_no_log_that_the_previous_release_cannot_restore() -> None:
    log = Driver(lead=0, feature=12)
    log.fail("t", start(log))
    assert b"attempt 1 failed" not in b"".join(log.log.snapshot())
