"""In-process clusters with a monitoring port."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from typing import Any

import httpx

import paxos
from paxos.runtime.options import NodeOptions
from statemachines.edge_config.machine import EdgeConfig
from statemachines.task_log.machine import TaskLog
from tests.runtime.conftest import Ledger
from tests.waiting import until


def service_machines(_node: int) -> dict[str, Any]:
    return {"config": EdgeConfig(), "tasks": TaskLog()}


class DivergentLedger(Ledger):
    """Returns different results on each node."""

    def __init__(self, node: int) -> None:
        super().__init__()
        self.node = b"%d" % node

    def apply(self, command: bytes, at: paxos.Stamp) -> bytes:
        return super().apply(command, at) + self.node


@asynccontextmanager
async def cluster(
    port: int, machines: Callable[[int], dict[str, Any]] = service_machines, running: int = 3
) -> AsyncIterator[list[paxos.Node]]:
    """Run nodes of a three-node cluster; node 1 serves monitoring on ``port``."""
    plain = paxos.memory_cluster(3)
    shown = replace(plain, serving=NodeOptions(http=f"127.0.0.1:{port}", http_values="show"))
    async with AsyncExitStack() as stack:
        yield [
            await stack.enter_async_context(
                paxos.open_node(shown if node == 1 else plain, node, machines=machines(node))
            )
            for node in range(1, running + 1)
        ]


async def document(port: int, when: Callable[[dict[str, Any]], bool]) -> dict[str, Any]:
    """Poll ``/status.json`` until ``when`` accepts it, and return it."""
    async with httpx.AsyncClient() as client:

        async def accepted() -> dict[str, Any] | None:
            told = (await client.get(f"http://127.0.0.1:{port}/status.json")).json()
            return told if when(told) else None

        return await until(accepted)
