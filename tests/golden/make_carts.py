"""Records the application in ``carts.py``; see ``make.py``.

| directory      | contents                                                                       |
|----------------|--------------------------------------------------------------------------------|
| ``disputed``   | three nodes: a disagreement that ``--keep`` resolved, and votes after it       |
| ``indexed``    | a snapshot with an index cache, and a log that changes the index               |
| ``dev``        | a development directory                                                        |
| ``shared``     | a replica with ``shared=True``                                                 |
| ``leak``       | a rejected item, and then carts that 0.10.0 leaked it into                     |
| ``stale-leak`` | the same with a snapshot in between, so 0.10.0 cannot reproduce its own log    |

``contents.json`` has the acknowledged carts of each. All are left as after a crash.
"""

from __future__ import annotations

import json
import shutil
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
import trio

import paxos
from paxos import cluster, typed
from paxos.testing.processes import free_base_port, replica_processes, serve_command
from tests.golden import carts, release
from tests.golden.carts import Add, Stock

Acknowledged = dict[str, list[str]]


def bootstrap(directory: Path, replicas: int) -> cluster.ClusterFile:
    machines = {"shop": "tests.golden.carts:machine"}
    return cluster.bootstrap_cluster(
        directory, replicas=replicas, machines=machines, base_port=free_base_port(replicas)
    )


async def fill_carts(client: paxos.Client, *users: str) -> Acknowledged:
    shop = typed.Client(client, "shop")
    return {user: await shop.submit(Add(user, "pen"), key=user) for user in users}


async def write_disputed(directory: Path, logs: Path) -> Acknowledged:
    made = bootstrap(directory, 3)
    original, config = made.path.read_text(), ("--config", str(made.path))
    async with (
        replica_processes(serve_command(made.path), logs) as processes,
        paxos.open_client(made, timeout=60) as client,
    ):
        await processes.start_all([1, 2, 3])
        await trio.run_process(release.command("policy", "--confirm", "always", *config))
        acknowledged = await fill_carts(client, "ann")
        for node in (2, 3):
            await processes.stop(node)
        made.path.write_text(original.replace("carts:machine", "carts:edited_machine"))
        await processes.start(2)
        made.path.write_text(original)
        acknowledged |= await fill_carts(client, "bob")
        with pytest.raises(paxos.OutcomeUnknown):
            await typed.Client(client, "shop").submit(Stock(10), timeout=5)
        await trio.run_process(release.command("snapshot", "--keep", "1", "--accept-loss", *config))
        await processes.start(3)
        acknowledged |= await fill_carts(client, "eve", "joe")
        await processes.kill(1, 2, 3)
    return acknowledged


async def write_indexed(client: paxos.Client) -> Acknowledged:
    await typed.Client(client, "shop").submit(Stock(10_000))
    await client.take_snapshot()
    await typed.Client(client, "shop").submit(Stock(10))
    return await fill_carts(client, "ann")


async def write_leak(client: paxos.Client) -> Acknowledged:
    with pytest.raises(paxos.CommandFailed):
        await typed.Client(client, "shop").submit(Add("ann", "piano"))
    return await fill_carts(client, "bob", "eve")


async def write_stale_leak(client: paxos.Client) -> Acknowledged:
    acknowledged = await write_leak(client)
    await client.take_snapshot()
    return acknowledged | await fill_carts(client, "joe")


async def write_single(
    directory: Path, logs: Path, scenario: Callable[[paxos.Client], Awaitable[Acknowledged]]
) -> Acknowledged:
    """Run the node in its own process, because a leak stays in the process's memory."""
    made = bootstrap(directory, 1)
    async with (
        replica_processes(serve_command(made.path), logs) as processes,
        paxos.open_client(made, timeout=60) as client,
    ):
        await processes.start(1)
        acknowledged = await scenario(client)
        await processes.kill(1)
    return acknowledged


async def write_embedded(directory: Path, live: Path, **options: bool) -> Acknowledged:
    url = f"tcp://127.0.0.1:{free_base_port(1)}"
    async with paxos.open_node(
        data=live, url=url, machines=carts.MACHINES, builtins=True, **options
    ) as node:
        await node.client.config.put("currency", "EUR")
        await typed.Client(node.client, "shop").submit(Stock(10))
        acknowledged = await fill_carts(node.client, "ann", "bob")
        shutil.copytree(live, directory)
    return acknowledged


async def write(directory: Path) -> None:
    """Create the directories and ``contents.json`` below ``directory``."""
    scratch = directory.parent
    contents = {
        "dev": await write_embedded(directory / "dev", scratch / "live-dev", dev=True),
        "shared": await write_embedded(directory / "shared", scratch / "live-shared", shared=True),
        "indexed": await write_single(directory / "indexed", scratch, write_indexed),
        "leak": await write_single(directory / "leak", scratch, write_leak),
        "stale-leak": await write_single(directory / "stale-leak", scratch, write_stale_leak),
        "disputed": await write_disputed(directory / "disputed", scratch),
        "time_us": time.time_ns() // 1000,
    }
    (directory / "contents.json").write_text(json.dumps(contents, indent=1) + "\n")
