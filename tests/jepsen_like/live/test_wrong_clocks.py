"""Real processes whose clocks run a year ahead, as with a dead battery, and are then corrected."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
import trio

from jepsen_like.live.cluster import LiveCluster, open_cluster
from paxos.support.exception_groups import unwrap_groups
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.format import MICRO, STATE_NAMES
from statemachines.task_log.requests import task_spec
from tests.jepsen_like.live.clusters import HANG_TIMEOUT_S, LEADER_TIMEOUT_S
from tests.waiting import until

YEAR_S = 365 * 24 * 3600
HOUR = 3600 * MICRO


@pytest.mark.slow
def test_task_times_stay_valid_after_clocks_a_year_ahead_are_corrected(tmp_path: Path) -> None:
    async def act() -> None:
        machines = {"tasks": "statemachines.task_log:TaskLog"}
        with trio.fail_after(HANG_TIMEOUT_S):
            async with (
                open_cluster(tmp_path, machines=machines, program="node") as cluster,
                cluster.open_client(1, timeout=30.0) as client,
            ):
                await cluster.wait_for_leader(LEADER_TIMEOUT_S)
                await _check_task_times(cluster, TaskLogClient(client))

    with unwrap_groups():
        trio.run(act)


async def _check_task_times(cluster: LiveCluster, log: TaskLogClient) -> None:
    right = task_spec("meanwhile", "k", not_before_in=HOUR, deadline_in=2 * HOUR)
    await _set_clocks(cluster, YEAR_S)
    await _wait_date(log, YEAR_S)
    # The next leader continues from the wall clock, so a year has passed for every timer.
    leader = await cluster.leader()
    assert leader is not None
    await cluster.processes.kill(leader)
    await log.submit([right])
    await _set_clocks(cluster, -YEAR_S)
    await _wait_date(log, 0)
    now = time.time_ns() // 1000
    await log.submit(
        [
            task_spec("due", "k", deadline=now + HOUR),
            task_spec("later", "k", not_before=now + HOUR),
            task_spec("soon", "k", deadline_in=HOUR),
        ]
    )
    await log.submit([right])
    await log.tick()
    tasks = {task.spec.id: task async for task in log.tasks()}
    assert {name: STATE_NAMES[task.state] for name, task in tasks.items()} == {
        "meanwhile": "waiting",
        "due": "ready",
        "later": "waiting",
        "soon": "ready",
    }
    assert abs(tasks["soon"].submitted - now) < 60 * MICRO
    assert abs(tasks["meanwhile"].submitted - now - YEAR_S * MICRO) < 60 * MICRO


async def _set_clocks(cluster: LiveCluster, seconds: float) -> None:
    for node in cluster.processes.running:
        assert await cluster.processes.send_request(node, {"wall_jump_s": seconds}) is not None


async def _wait_date(log: TaskLogClient, ahead_s: float) -> None:
    """Wait until the log's wall clock is ``ahead_s`` ahead, within a minute."""

    async def has_date() -> bool:
        await log.tick()
        return abs((await log.stats()).time / MICRO - time.time() - ahead_s) < 60

    await until(has_date, f"the log's clock is {ahead_s} s ahead")
