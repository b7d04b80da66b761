"""A watch without ``after`` starts when it is created, not at its first iteration."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

import paxos
from statemachines.edge_config.client import EdgeConfigClient
from statemachines.edge_config.json_client import ConfigStore
from statemachines.task_log import TaskLog
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.requests import task_spec
from tests.client.flavors import FLAVORS, MACHINES


@pytest.mark.parametrize("run", FLAVORS.values(), ids=FLAVORS)
@pytest.mark.parametrize("replicas", [1, 3])
def test_watch_reports_only_writes_made_after_the_call(run: Any, replicas: int) -> None:
    async def scenario(client: Any) -> None:
        for number in range(5):
            await client.config.put("jobs/before", number)
            changes = client.config.watch("jobs/")
            await client.config.put("jobs/first", number)
            await client.config.put("jobs/second", number)
            assert (await anext(changes)).key == "jobs/first"

    run(scenario, lambda module: module.open_local(MACHINES, replicas=replicas))


@pytest.mark.parametrize("way", ["trio", "asyncio"])
def test_task_watch_reports_a_submission_just_after_the_call(way: str) -> None:
    async def scenario(client: Any) -> None:
        log = TaskLogClient(client)
        changes = log.watch()
        for name in ("first", "second"):
            await log.submit([task_spec(name, "kind")])
        assert (await anext(changes)).revision == 1

    FLAVORS[way](scenario, lambda module: module.open_local({"tasks": TaskLog}, replicas=1))


@pytest.mark.parametrize("way", ["trio", "asyncio"])
def test_awaited_watch_reports_the_next_write_of_another_client(way: str) -> None:
    async def scenario(client: Any) -> None:
        # This client sends a query only when it is awaited, so it loses every race with a writer.
        slow: Any = SimpleNamespace(query=client.query, watch_once=client.watch_once)
        await client.config.put("before", 0)
        watches = [
            await client.config.watch(),
            await ConfigStore(slow).watch(),
            await ConfigStore(slow).watch(after=1),
            await EdgeConfigClient(slow).watch(),
            await EdgeConfigClient(slow).watch_batches(),
        ]
        tasks = await TaskLogClient(slow).watch()
        slow.query = None  # a watch that has not started fails instead of waiting forever
        written = await client.config.put("reply", 1)
        await TaskLogClient(client).submit([task_spec("first", "kind")])
        for watch in watches:
            assert await watch is watch  # does not start it again
            assert (await anext(watch)).revision == written.revision
        assert (await anext(tasks)).revision == 1

    machines = {**MACHINES, "tasks": TaskLog}
    FLAVORS[way](scenario, lambda module: module.open_local(machines, replicas=1))


@pytest.mark.slow
def test_failed_watch_start_raises_on_iteration_and_can_be_retried() -> None:
    async def main() -> None:
        cluster = paxos.memory_cluster(1)
        async with paxos.open_client(cluster) as client:
            changes = client.config.watch()
            with pytest.raises(paxos.NoReplicaReachable):
                await anext(changes)
            with pytest.raises(paxos.NoReplicaReachable):
                await changes
            async with paxos.open_node(cluster, 1, machines={"config": MACHINES["config"]()}):
                with trio.move_on_after(60):
                    await anext(changes)
                await client.config.put("key", 1)
                assert (await anext(changes)).key == "key"

    trio.run(main, clock=MockClock(autojump_threshold=0.01))
