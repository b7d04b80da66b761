"""Records copies of the state of the application in ``hotel.py``; see ``make.py``.

| path              | contents                                                                    |
|-------------------|-----------------------------------------------------------------------------|
| ``hotel.backup``  | rounds 1 and 2, a key, a queued task, and enqueued tasks                    |
| ``hotel.db``      | what ``paxos inspect --state --export`` made of that backup                 |
| ``unused``        | what ``paxos restore --dev`` made of it                                     |
| ``used``          | the same after round 3 in development mode, left as after a crash           |
| ``contents.json`` | what the release reported in each development copy, and what it did next    |
"""

from __future__ import annotations

import json
import shutil
import time
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any

import trio

import paxos
from paxos import cluster
from paxos.testing.processes import free_base_port
from tests.golden import hotel, release
from tests.golden.make_hotel import MACHINES


def open_copy(directory: Path, **options: Any) -> AbstractAsyncContextManager[paxos.Node]:
    url = f"tcp://127.0.0.1:{free_base_port(1)}"
    return paxos.open_node(
        data=directory, url=url, machines=hotel.MACHINES, builtins=True, dev=True, **options
    )


async def export(directory: Path, name: str) -> None:
    """Export the backup in ``directory`` to the file ``name`` beside it."""
    machines = [f"--machine={machine}={MACHINES[machine]}" for machine in hotel.MACHINES]
    command = release.command("inspect", "hotel.backup", "--state", "hotel", "--export", name)
    await trio.run_process([*command, *machines], cwd=directory)


async def take_inventory(client: paxos.Client) -> dict[str, Any]:
    keys = {entry.key: entry.value for entry in await client.config.list()}
    return await hotel.take_inventory(client) | {"keys": keys}


async def write(directory: Path) -> None:
    """Create the files below ``directory``."""
    live = directory.with_name("live-copies")
    made = cluster.bootstrap_cluster(
        live / "cluster", replicas=1, machines=MACHINES, base_port=free_base_port(1)
    )
    await trio.Path(directory).mkdir()
    async with paxos.open_node(made, 1) as node:
        rounds = [await hotel.run_round(node.client, number) for number in (1, 2)]
        await node.client.config.put("currency", "EUR")
        await node.client.tasks.submit(hotel.bill.options(id="queued", wait_for_node=True), "ann")
        backup = release.command("backup", "hotel.backup", "--config", str(made.path))
        await trio.run_process(backup, cwd=directory)
    await export(directory, "hotel.db")
    restore = release.command("restore", "hotel.backup", "unused", "--dev")
    await trio.run_process(restore, cwd=directory)

    shutil.copytree(directory / "unused", live / "copy")
    async with open_copy(live / "copy") as node:
        states = {"unused": await take_inventory(node.client)}
        rounds.append(await hotel.run_round(node.client, 3))
        states["used"] = await take_inventory(node.client)
        shutil.copytree(live / "copy", directory / "used")
        rounds.append(await hotel.run_round(node.client, 4))
    contents = {"time_us": time.time_ns() // 1000, "states": states, "rounds": rounds}
    (directory / "contents.json").write_text(json.dumps(contents, indent=1) + "\n")
