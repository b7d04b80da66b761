"""A rolling upgrade under load from the latest release, which still serves an old feature level.

Only that release's clients can use such a cluster, so one of them is the load.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections import Counter
from functools import partial

import pytest
import trio

from paxos import service, typed
from paxos.core.config import FEATURE_MIN
from paxos.testing.processes import replica_processes
from paxos.testing.replay import check_replay
from statemachines.task_log.format import DONE, TaskChange
from tests.golden import quirks, release
from tests.upgrade.rolling import NODES, WAIT_S, bootstrap_with_old_release
from tests.waiting import until

pytestmark = pytest.mark.slow

OLD_CLIENT = """
import itertools, json, sys, trio, paxos
from paxos import typed
from paxos.client.access import Access
from paxos.core.acl import Grant
from statemachines.task_log.requests import micro, node_spec, task_spec
from statemachines.worker.worker import TaskWorker
from tests.golden import quirks

async def echo(work):
    return work.job.id.encode()

async def main():
    async with paxos.open_client(sys.argv[1], timeout=60) as client, trio.open_nursery() as nursery:
        await Access(client).grant(Grant("admin", "administer"))
        worker = node_spec("old", "cloud", lease=micro(600))
        nursery.start_soon(TaskWorker(client.tasks.log, worker, {"echo": echo}).run)
        for number in itertools.count():
            await client.config.put(f"rolled/{number}", number)
            await client.tasks.log.submit([task_spec(f"t{number}", "echo")])
            invoices = await typed.Client(client, "shop").submit(quirks.Bill(("ann", "bob")))
            print(json.dumps(invoices[-2:]), flush=True)
            await trio.sleep(0.02)  # its pace: nobody waits for anything by it

trio.run(main)
"""
"""Each round prints two invoice numbers. They are equal at levels 6 to 8, and else count on."""


@pytest.mark.parametrize(
    ("feature", "is_member_down"), [pytest.param(5, True, marks=pytest.mark.gate), (8, False)]
)
def test_first_upgraded_follower_raises_the_level_despite_acls_and_no_write_is_lost(
    tmp_path, unpacked, feature, is_member_down
):
    old, machines = unpacked(release.LATEST), [f"shop={quirks.__name__}:machine"]
    rolling = bootstrap_with_old_release(
        tmp_path, old, "segments", feature=feature, entries=500, secure=True, machines=machines
    )
    rounds: list[list[int]] = []

    async def run_old_client():
        command = [sys.executable, "-c", OLD_CLIENT, str(rolling.config)]
        variables = release.environment(old) | {"PYTHONPATH": f"{old}:{release.GOLDEN.parents[1]}"}
        async with trio.open_nursery() as nursery:
            start = partial(trio.run_process, command, env=variables, stdout=subprocess.PIPE)
            process = await nursery.start(start)
            printed = b""
            async with process.stdout:
                async for piece in process.stdout:
                    *lines, printed = (printed + piece).split(b"\n")
                    rounds.extend(map(json.loads, lines))

    async def step():
        wanted = len(rounds) + 10
        await until(lambda: len(rounds) >= wanted, "the old client's writes go on")

    async def roll():
        await step()
        leader = await rolling.leader()
        first, other = (node for node in NODES if node != leader)
        if is_member_down:
            await rolling.processes.kill(other)
        await rolling.upgrade(first)
        await rolling.wait_statuses(
            lambda seen: first in seen and seen[first]["level_raise"] is None, "it serves"
        )
        assert (await rolling.statuses())[first]["configuration"]["feature"] == FEATURE_MIN
        await until(lambda: "feature level raised" in rolling.log(first), "the raise is logged")
        await step()
        if is_member_down:
            await rolling.processes.start(other)  # it catches up with the release that it had
        await rolling.go_back(first)
        for node in NODES:
            await step()
            await rolling.upgrade(node)
        await step()

    async def check_writes(client):
        count = len(rounds)
        keys = {each.key for each in await client.config.list("rolled/")}
        assert keys >= {f"rolled/{number}" for number in range(count)}

        async def count_done():
            changes = (await client.tasks.log.watch_once("everything", "", 0)).changes
            done = Counter(c.id for c in changes if isinstance(c, TaskChange) and c.state == DONE)
            return done if all(f"t{number}" in done for number in range(20)) else None

        assert set((await until(count_done, "the tasks around the raise are done")).values()) == {1}
        invoices = await typed.Client(client, "shop").submit(quirks.Bill(("ann", "bob")))
        assert invoices[: 2 * count] == [number for each in rounds[:count] for number in each]

    async def main():
        async with (
            replica_processes(rolling.command_for, rolling.logs) as rolling.processes,
            service.open_client(rolling.config, timeout=WAIT_S) as rolling.client,
        ):
            await rolling.processes.start_all(NODES)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(run_old_client)
                await roll()
                await check_writes(rolling.client)
                nursery.cancel_scope.cancel()
            await rolling.wait_equal_states()
            for node in NODES:
                assert await rolling.processes.stop(node) == 0

    trio.run(main)
    steps = [second - first for first, second in rounds]
    assert (steps[0], steps[-1], steps) == (feature < 6, 1, sorted(steps))  # the rules switch once
    for node in NODES:
        check_replay(rolling.config.parent / f"node-{node}", {"shop": quirks.machine})
