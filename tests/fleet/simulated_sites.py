"""Programs at sites, which load the setting ``model`` and report with the real fleet client."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Literal
from unittest import mock

import trio

from paxos.fleet import fleet
from paxos.fleet.key_layout import report_key
from paxos.fleet.rollouts import Rollouts
from statemachines.edge_config.client import EdgeConfigClient
from statemachines.edge_config.format import TEXT
from tests.fleet.fake_store import EPOCH, FakeConnection, FakeStore

Reaction = Literal["works", "crashes", "restarts", "falls back", "is bad"]

Behavior = Callable[[str, str, float], Reaction]
"""What a program does, given its site, the configured model and the seconds since it saw that."""


@dataclass
class World:
    """A store, and clients of it."""

    store: FakeStore
    config: EdgeConfigClient
    rollouts: Rollouts
    nursery: trio.Nursery

    async def model(self, site: str) -> str:
        """Return the model that is configured for a site, or "" if there is none."""
        item = (await self.config.get(f"{site}/model")).item
        return item.value.decode() if item else ""

    async def run_program(self, site: str, behavior: Behavior, interval_s: float) -> None:
        """Report at every interval. A crashed program is back as soon as its reaction changes."""
        client = fleet.Fleet(FakeConnection(self.store))
        model, seen_at = "", 0.0
        while True:
            if (configured := await self.model(site)) != model:
                model, seen_at = configured, trio.current_time()
            match behavior(site, model, trio.current_time() - seen_at):
                case "works":
                    await client.report(site, runs={"model": model})
                case "restarts":
                    fleet._first_report_times.pop(report_key(site, "main", is_edge=False), None)
                    await client.report(site, runs={"model": model})
                case "falls back":
                    await client.report(site, runs={"model": "builtin"})
                case "is bad":
                    await client.report(site, health="bad", detail="no picture")
            await trio.sleep(interval_s)


@asynccontextmanager
async def running_sites(
    sites: Iterable[str], behavior: Behavior = lambda *_: "works", interval_s: float = 10.0
) -> AsyncIterator[World]:
    """Run one program at each site. All start with the model "v1", and have reported it."""
    store = FakeStore()
    # The rate limit of reports compares the wall clock with the store's time.
    clock = SimpleNamespace(
        time=lambda: EPOCH / 1e6 + trio.current_time(), monotonic=trio.current_time
    )
    with (
        mock.patch.object(fleet, "time", clock),
        mock.patch.object(fleet, "_first_report_times", {}),
    ):
        async with trio.open_nursery() as nursery:
            link = FakeConnection(store)
            world = World(store, EdgeConfigClient(link), Rollouts(link), nursery)
            for site in sites:
                await world.config.put(f"{site}/model", b"v1", TEXT)
                nursery.start_soon(world.run_program, site, behavior, interval_s)
            await trio.sleep(1)
            yield world
            nursery.cancel_scope.cancel()
