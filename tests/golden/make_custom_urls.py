"""Records a cluster whose peer list has the URLs of a custom transport; see ``make.py``.

Release 1.0.0 lowercased the host of each URL, and dropped its query and its last slash. It stored
the result, and used it both to listen and to dial, so the cluster worked.

Each directory has a snapshot and a log after it. They are copied while they run, as in a crash.
"""

from __future__ import annotations

import json
import shutil
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest import mock

import trio

import paxos
import transports
from transports.memory import MemoryNetwork

URLS = {"a": "bus://Rack-1/a", "b": "bus://rack-2/b/", "c": "bus://rack-3/c?lane=Fast"}


class BusTransport:
    """An in-process transport on which two URLs are one address only if they are equal."""

    schemes = ("bus",)

    def __init__(self, network: MemoryNetwork) -> None:
        self._memory = network.transport("bus")

    async def connect(self, url: str, *arguments: Any) -> Any:
        return await self._memory.connect(f"memory://{url.encode().hex()}", *arguments)

    @asynccontextmanager
    async def listen(self, url: str, *arguments: Any) -> AsyncIterator[str]:
        async with self._memory.listen(f"memory://{url.encode().hex()}", *arguments):
            yield url


@asynccontextmanager
async def open_nodes(root: Path, names: Iterable[str]) -> AsyncIterator[dict[str, paxos.Node]]:
    """Run the nodes with these directory names, always with the same settings."""
    network, nodes = MemoryNetwork(), {}

    async def run(name: str, task_status: Any) -> None:
        async with paxos.open_node(
            data=root / name, url=URLS[name], peers=list(URLS.values())
        ) as nodes[name]:
            task_status.started()
            await trio.sleep_forever()

    with mock.patch.dict(transports._factories):  # other tests list the known schemes
        transports.register(lambda: BusTransport(network), "bus")
        async with trio.open_nursery() as running:
            async with trio.open_nursery() as starting:
                for name in names:
                    starting.start_soon(running.start, run, name)
            yield nodes
            running.cancel_scope.cancel()


async def take_inventory(client: paxos.Client) -> dict[str, Any]:
    """Read the cluster's identity and its keys."""
    members = (await client.latest_configuration()).configuration.members
    return {
        "members": [[each.node, each.incarnation] for each in members],
        "keys": {entry.key: entry.value for entry in await client.config.list()},
        "cluster": client.cluster,
    }


async def write(directory: Path) -> None:
    """Create the directories and ``contents.json`` below ``directory``."""
    live = directory.with_name("live-custom-urls")
    with trio.fail_after(120):
        async with open_nodes(live, URLS) as nodes:
            client = nodes["a"].client
            for name, node in nodes.items():
                await node.client.config.put(f"snapshot/{name}", 1)
            members = (await client.latest_configuration()).configuration.members
            for member in members:
                await client.take_snapshot(member.url)
            for name, node in nodes.items():
                await node.client.config.put(f"tail/{name}", 2)
            contents = {"state": await take_inventory(client), "urls": [m.url for m in members]}
            shutil.copytree(live, directory)
    (directory / "contents.json").write_text(json.dumps(contents, indent=1) + "\n")
