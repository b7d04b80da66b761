"""The permissions that each command and query of the built-in state machines requires."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos.core.state_machine import (
    CommandFailed,
    FeatureGate,
    Guarded,
    Ownership,
    RequiredPermission,
    Stamp,
    WorkerPermission,
)
from statemachines.common.requests import request
from statemachines.edge_config import client as config
from statemachines.edge_config import format as config_form
from statemachines.edge_config import lease_requests as leases
from statemachines.edge_config.machine import EdgeConfig
from statemachines.recipes.counter import add_command
from statemachines.task_log import format as task_form
from statemachines.task_log import requests as tasks
from statemachines.task_log.machine import TaskLog

FPS, CODEC = "site-7/cam-3/fps", "site-7/codec"
READ, WRITE = RequiredPermission("read", FPS), RequiredPermission("write", FPS)


def at(slot: int) -> Stamp:
    return Stamp(slot, 0, slot * 1_000_000, slot * 1_000_000)


def store() -> EdgeConfig:
    """A store with one key attached to lease 1."""
    made = EdgeConfig()
    made.apply(leases.grant_command(10.0), at(1))
    made.apply(config.transaction_command([], [config.Put(FPS, b"25", lease=1)]), at(2))
    return made


BRANCHES = config.transaction_command(
    [config.Condition(CODEC, "version", "==", 0)],
    [config.Put(FPS, b"1", lease=1), config.Get("a")],
    [config.Delete("b")],
)


@pytest.mark.parametrize(
    ("command", "needs"),
    [
        (config.put_command(FPS, b"25"), [WRITE]),
        (config.delete_command(FPS), [WRITE]),
        (config.compare_and_set_command(FPS, b"25", b"30"), [READ, WRITE]),
        (
            BRANCHES,
            [
                *(RequiredPermission("read", CODEC), WRITE, RequiredPermission("lease", FPS)),
                *(RequiredPermission("read", "a"), RequiredPermission("write", "b")),
                Ownership("", "lease 1", (RequiredPermission("lease", FPS),)),
            ],
        ),
        (request(1, config_form.COMPACT, 1), [RequiredPermission("administer")]),
        (request(1, config_form.RETAIN, 1), [RequiredPermission("administer")]),
        (leases.grant_command(1.0), [RequiredPermission("lease", None)]),
        (add_command(FPS, 1), [RequiredPermission("read", FPS), RequiredPermission("write", FPS)]),
        (
            leases.renew_command(1),
            [RequiredPermission("lease", None), RequiredPermission("lease", FPS)],
        ),
        (leases.revoke_command(1), [RequiredPermission("lease", None), WRITE]),
        (leases.revoke_command(2), [RequiredPermission("lease", None)]),
    ],
)
def test_config_command_requires_permissions_for_conditions_and_both_branches(
    command: bytes, needs: list[RequiredPermission]
) -> None:
    assert list(store().command_needs(command)) == needs


@pytest.mark.parametrize(
    ("query", "needs"),
    [
        (request(1, config_form.GET, FPS, None), [READ]),
        (request(1, config_form.HISTORY, FPS, 0, 1), [READ]),
        (request(1, config_form.STATS), [RequiredPermission("read", None)]),
        (leases.lease_query(1), [RequiredPermission("lease", None), READ]),
        (
            request(1, config_form.LIST_KEYS, "site-7/", "", 9, None),
            [RequiredPermission("read", "site-7")],
        ),
        (
            request(1, config_form.DIGEST, "site-7/", "", None, None),
            [RequiredPermission("read", "site-7")],
        ),
        (
            request(1, config_form.CHANGES_SINCE, ["site-7/", "b/"], 0),
            [RequiredPermission("read", "site-7"), RequiredPermission("read", "b")],
        ),
        (
            request(1, config_form.RANGE, "site-7/cam", "", None, 1, None, False),
            [RequiredPermission("read", "site-7")],
        ),
        (
            request(1, config_form.RANGE, "site-7", "", None, 1, None, False),
            [RequiredPermission("read", "")],
        ),
        (
            request(1, config_form.WATCH, "site-7/", False, 0),
            [RequiredPermission("read", "site-7")],
        ),
        (request(1, config_form.WATCH, FPS, True, 0), [READ]),
    ],
)
def test_config_query_requires_read_permission_on_the_enclosing_path(
    query: bytes, needs: list[RequiredPermission]
) -> None:
    assert list(store().query_needs(query)) == needs


def spec(name: str, kind: str, *depends_on: str) -> task_form.TaskSpec:
    return tasks.task_spec(name, kind, depends_on=depends_on)


def log() -> TaskLog:
    """A task log with one task of kind ``resize``."""
    made = TaskLog()
    made.apply(tasks.submit_command([spec("t1", "resize")]), at(1))
    return made


CLAIM, ADMINISTER, ANYWHERE = (
    RequiredPermission("claim"),
    RequiredPermission("administer"),
    RequiredPermission("read", None),
)
RESIZE = RequiredPermission("read", "resize")


@pytest.mark.parametrize(
    ("command", "needs"),
    [
        (
            tasks.submit_command([spec("t2", "print", "t1")]),
            [RequiredPermission("submit", "print"), RESIZE],
        ),
        (request(1, task_form.CANCEL, "t1"), [RequiredPermission("submit", "resize")]),
        (request(1, task_form.RETRY, "none"), [RequiredPermission("submit", None)]),
        (request(1, task_form.CLAIM, "n", 1, 1, 1), [CLAIM]),
        (request(1, task_form.COMPLETE, "t1", 1, b""), [CLAIM]),
        (request(1, task_form.TICK), [ANYWHERE]),
        (request(1, task_form.DRAIN, "n", True), [ADMINISTER]),
        (request(1, task_form.RETAIN, 1, 1), [ADMINISTER]),
    ],
)
def test_task_log_command_requires_permissions_by_task_kind(
    command: bytes, needs: list[RequiredPermission]
) -> None:
    assert list(log().command_needs(command)) == needs


@pytest.mark.parametrize(
    ("query", "needs"),
    [
        (request(1, task_form.GET, "t1"), [RESIZE]),
        (request(1, task_form.EXPLAIN, "none"), [WorkerPermission("read")]),
        (request(1, task_form.LIST, 0, "resize", "", 0, 1), [RESIZE]),
        (request(1, task_form.LIST, 0, "", "", 0, 1), [RequiredPermission("read")]),
        (request(1, task_form.LIST_NODES), [WorkerPermission("read")]),
        (request(1, task_form.STATS), [ANYWHERE]),
        (request(1, task_form.WATCH, task_form.SCOPE_TASK, "t1", 0), [RESIZE]),
        (request(1, task_form.WATCH, task_form.SCOPE_WORK, "n", 1), [CLAIM]),
        (request(1, task_form.WATCH, task_form.SCOPE_NODE, "n", 1), [RequiredPermission("read")]),
        (request(1, task_form.WATCH, task_form.SCOPE_ALL, "", 1), [RequiredPermission("read")]),
    ],
)
def test_task_log_query_requires_permissions_by_task_kind(
    query: bytes, needs: list[RequiredPermission]
) -> None:
    assert list(log().query_needs(query)) == needs


fields = st.recursive(
    st.none() | st.booleans() | st.integers(-1, 9) | st.sampled_from(["", "a", "t1"]) | st.binary(),
    lambda inner: st.lists(inner, max_size=5),
    max_leaves=8,
)


@pytest.mark.slow
@pytest.mark.parametrize("machine", [store(), log()], ids=["edge configuration", "task log"])
@given(kind=st.integers(0, 40), rest=st.lists(fields, max_size=6))
def test_arbitrary_request_is_rejected_or_declares_its_permissions(
    machine: Guarded, kind: int, rest: list[object]
) -> None:
    for ask in (machine.command_needs, machine.query_needs):
        try:
            needs = list(ask(request(1, kind, *rest)))
        except CommandFailed:
            continue
        assert needs or (kind, rest) == (config_form.TRANSACTION, [[], [], []])  # touches nothing
        needs = [each for each in needs if not isinstance(each, FeatureGate)]  # only a marker
        assert all(each.path is None or type(each.path) is str for each in needs)
