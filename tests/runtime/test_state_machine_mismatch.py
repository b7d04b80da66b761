"""Until the log has a roster, the handshake keeps apart nodes whose state machines differ."""

from __future__ import annotations

from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from paxos import cluster as cluster_file
from paxos import service
from paxos.core.state_machine import CommandFailed
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.requests import task_spec
from tests.operations.states import MACHINES, memory_urls
from tests.waiting import until

TASK_LOG = {"tasks": "statemachines.task_log:TaskLog"}


def test_node_with_an_extra_state_machine_is_rejected_until_the_log_has_a_roster(
    tmp_path: Path,
) -> None:
    file = cluster_file.bootstrap_cluster(tmp_path / "c", replicas=3, machines=MACHINES)
    nodes = zip(file.nodes, memory_urls(3), strict=True)
    file = replace(file, feature=7)
    file = replace(file, nodes=tuple(replace(node, url=url) for node, url in nodes))
    wider = replace(file, machines={**MACHINES, **TASK_LOG})

    async def scenario() -> None:
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(service.run_from_file(wider, 1))
            second = await stack.enter_async_context(service.run_from_file(file, 2))
            await until(lambda: "state machines" in str(second.status()["troubles"]), "a refusal")
            assert (second.status()["peers"], second.applied_through) == ([], 0)
            await stack.enter_async_context(service.run_from_file(file, 3))
            client = await stack.enter_async_context(service.open_client(file))
            for number in range(3):
                with pytest.raises(CommandFailed, match="no state machine is named 'tasks'"):
                    await TaskLogClient(client).submit([task_spec(f"t{number}", "work")])

    trio.run(scenario)
