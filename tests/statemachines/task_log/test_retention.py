"""Feature level 9: which finished tasks are discarded, and each kind's share of the quota."""

from __future__ import annotations

import pytest

from paxos.core.config import FEATURE_TASK_ISOLATION
from paxos.core.state_machine import CommandFailed
from statemachines.common.quota import ENTRY_OVERHEAD_BYTES, quota_command
from statemachines.task_log import requests
from statemachines.task_log.format import ID_RETENTION_US
from tests.statemachines.task_log.driver import Driver


@pytest.fixture
def log() -> Driver:
    return Driver(lead=0, feature=FEATURE_TASK_ISOLATION)


def run(log: Driver, task_id: str, *, keeps_id: bool = False, fails: bool = False) -> None:
    log.submit(requests.task_spec(task_id, "work")._replace(keeps_id=keeps_id))
    token = log.token("n", log.node("n"))
    if fails:
        log.fail(task_id, token, retry=False)
    else:
        log.complete(task_id, token)


@pytest.mark.parametrize(
    "limit", [requests.retain_command(2), quota_command(None, 8 * ENTRY_OVERHEAD_BYTES)]
)
def test_successes_evict_neither_dead_tasks_nor_kept_ids(log: Driver, limit: bytes) -> None:
    log.apply(limit)
    run(log, "dead", fails=True)
    for name in "abc":
        run(log, name, keeps_id=True)
    for number in range(20):
        run(log, f"t{number}")
    retained = log.ids()
    assert retained[:4] == ["dead", "a", "b", "c"]
    assert retained[-1] == "t19"
    assert len(retained) <= 8


@pytest.mark.parametrize("age", [0, 3 * ID_RETENTION_US])
def test_kept_id_is_discarded_only_after_the_retention_age(log: Driver, age: int) -> None:
    log.retain(0, age)
    run(log, "a", keeps_id=True)
    log.wait((age or ID_RETENTION_US) - 1)
    assert log.ids() == ["a"]
    log.wait(1)
    assert log.ids() == []


def test_kept_ids_that_fill_their_share_refuse_only_more_of_them(log: Driver) -> None:
    log.apply(quota_command(None, 4 * ENTRY_OVERHEAD_BYTES))
    for name in "abc":
        run(log, name, keeps_id=True)
    with pytest.raises(CommandFailed, match="paxos quota --history"):
        run(log, "d", keeps_id=True)
    run(log, "plain")
    assert log.ids() == ["a", "b", "c", "plain"]
    log.wait(ID_RETENTION_US)
    run(log, "d", keeps_id=True)


def test_kind_without_a_worker_leaves_room_for_other_kinds(log: Driver) -> None:
    log.apply(quota_command(8 * ENTRY_OVERHEAD_BYTES, None))
    for number in range(4):
        log.task(f"t{number}", "orphan")
    with pytest.raises(CommandFailed, match="kind orphan has no worker"):
        log.task("t4", "orphan")
    log.task("other")
    log.node("n")
    log.task("t4", "orphan")
