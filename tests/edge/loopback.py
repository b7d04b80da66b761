"""Test support: a single-replica cluster and its edges on loopback."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import paxos
from paxos import cluster, service
from paxos.edge.site import open_edge
from statemachines.edge_config.json_client import Listing
from tests.waiting import until

ANY_PORT = "tcp://127.0.0.1:0"
SCOPE = ["site-7/"]


class Cluster:
    """One replica that can be stopped and restarted."""

    def __init__(self, directory: Path) -> None:
        machines = {"config": "statemachines.edge_config:EdgeConfig"}
        self.file = cluster.bootstrap_cluster(directory, replicas=1, machines=machines)
        self.url = ANY_PORT

    @asynccontextmanager
    async def up(self, **options: Any) -> AsyncIterator[paxos.Client]:
        async with service.run_from_file(
            self.file, 1, service.StartOptions(**options), url=self.url
        ) as node:
            self.url = node.url
            async with service.open_client([self.url]) as client:
                yield client


async def wait_for_value(
    client: paxos.Client, key: str, value: object, prefix: str = "site-7/"
) -> Listing:
    """Wait until a key has the value, and return the listing of the prefix."""

    async def listing_with_value() -> Listing | None:
        try:
            there = await client.config.list(prefix)
        except paxos.CommandFailed:
            return None
        return there if value in [each.value for each in there if each.key == key] else None

    return await until(listing_with_value, f"{key} is {value!r}")


@asynccontextmanager
async def edge_client(
    url: str, data: Path, scope: list[str] = SCOPE, via: str = "", **options: Any
) -> AsyncIterator[paxos.Client]:
    async with (
        open_edge([url], data, scope=scope, listen=ANY_PORT, via=via, **options) as edge,
        service.open_client([edge.url]) as client,
    ):
        yield client


async def has_value(client: paxos.Client, key: str, value: object) -> bool:
    try:
        return (await client.config.get(key)).value == value
    except paxos.CommandFailed:
        return False
