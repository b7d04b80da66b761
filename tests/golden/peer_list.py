"""The application of the recorded peer-list cluster: its nodes, state machines and task functions.

The recording and the tests share this code. Nodes store their URLs in the log, so the cluster uses
an in-process network, where they are always free.
"""

from __future__ import annotations

import time
from dataclasses import dataclass
from datetime import date
from pathlib import Path
from typing import Any

import trio

import paxos
from paxos import typed
from paxos.tasks import TaskLog, current_task, task
from statemachines.edge_config import EdgeConfig
from tests.golden import quirks
from transports.memory import MemoryNetwork


@dataclass(frozen=True)
class Purge:
    account: str
    dry_run: bool = True


@task
def purge(request: Purge, keep_days: int = 30) -> Purge:
    return Purge(f"{request.account} after {keep_days} days", request.dry_run)


@task(kind="reports.send", attempts=5)
async def send_report(team: str, days: dict[str, date]) -> str:
    return f"{current_task().id}: {team} {sorted(days.items())}"


class Nodes:
    """Nodes that are named after their directories, each in a task of ``nursery``.

    Attributes:
        running: The nodes that have started.
        clock_offset_us: How far the nodes' wall clocks are ahead.
    """

    def __init__(self, root: Path, nursery: trio.Nursery, clock_offset_us: int = 0) -> None:
        self._root, self._nursery = root, nursery
        self._network = MemoryNetwork()
        self._tasks: dict[str, tuple[trio.CancelScope, trio.Event]] = {}
        self.running: dict[str, paxos.Node] = {}
        self.clock_offset_us = clock_offset_us

    async def start(self, names: str, peers: str = "abc") -> None:
        """Start nodes, and wait until they vote."""
        async with trio.open_nursery() as starting:
            for name in names:
                starting.start_soon(self._nursery.start, self._run, name, peers)

    def start_soon(self, name: str, peers: str = "abc") -> None:
        """Start a node that may wait for its peers."""
        self._nursery.start_soon(self._run, name, peers)

    async def stop(self, names: str) -> None:
        for name in names:
            scope, stopped = self._tasks.pop(name)
            scope.cancel()
            await stopped.wait()
            self.running.pop(name, None)

    async def _run(
        self, name: str, peers: str, *, task_status: Any = trio.TASK_STATUS_IGNORED
    ) -> None:
        scope, stopped = self._tasks[name] = trio.CancelScope(), trio.Event()
        with scope:
            async with paxos.open_node(
                data=self._root / name,
                url=f"memory://{name}",
                peers=[f"memory://{peer}" for peer in peers],
                machines={"config": EdgeConfig(), "tasks": TaskLog(), "shop": quirks.machine()},
                transport_for=lambda _: self._network.transport(name),
                wall_clock_us=lambda: time.time_ns() // 1000 + self.clock_offset_us,
            ) as self.running[name]:
                task_status.started()
                await trio.sleep_forever()
        stopped.set()


async def read_shop(client: paxos.Client) -> dict[str, list[str]]:
    return await typed.Client(client, "shop").read(quirks.Dump())


async def take_inventory(client: paxos.Client) -> dict[str, Any]:
    """Read the keys, the typed state, the tasks and the schedules, in a form that JSON stores."""
    log = client.tasks.log
    tasks = [(await log.get(each.spec.id)).task async for each in log.tasks()]
    return {
        "keys": {entry.key: entry.value for entry in await client.config.list()},
        "shop": await read_shop(client),
        "tasks": [
            f"{each.spec.id} {each.spec.kind} {each.spec.payload!r} {each.spec.priority}"
            f" {each.spec.depends_on} state={each.state} attempt={each.attempt} {each.result!r}"
            for each in tasks
        ],
        "schedules": [
            f"{each.name} {each.kind} {each.when} {each.missed} {each.overlap} next={each.next}"
            for each in await log.schedules()
        ],
    }
