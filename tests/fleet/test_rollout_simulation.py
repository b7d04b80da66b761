"""A seeded simulation of overlapping rollouts, whose sites break and whose drivers die.

The programs use the real fleet client, with its rate limit. The checks read only the history of
the sites' keys and the final states of the rollouts.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from random import Random

import pytest
import trio
from trio.testing import MockClock

from paxos.fleet.rollouts import Rollouts
from tests.fleet.fake_store import FakeConnection, lose_connection
from tests.fleet.simulated_sites import Reaction, World, running_sites

SITES = ["a", "b", "c", "d"]
SOAK_S = 100
INTERVAL_S = 10
FAULTS = ["crashes", "restarts", "falls back", "is bad", "loses power"]


@dataclass(frozen=True)
class Release:
    """A model, whose name is also that of its rollout.

    Attributes:
        fault: What happens at a site that runs it, or "" if it is healthy.
        victim: The one site at which that happens, or "" for all.
        after_s: How long it runs well. With the program's interval, this is within the soak time.
    """

    fault: str
    victim: str
    after_s: float


class Simulation:
    """The run of one seed."""

    def __init__(self, seed: int) -> None:
        self.rng = rng = Random(seed)
        self.releases = {
            f"r{number}": Release(
                rng.choice(["", "", "", *FAULTS]),
                rng.choice(["", *SITES]),
                rng.choice([0, rng.uniform(0, SOAK_S - 2 * INTERVAL_S)]),
            )
            for number in range(rng.randint(1, 4))
        }
        self.dead_sites: set[str] = set()

    def react(self, site: str, model: str, age_s: float) -> Reaction:
        release = self.releases.get(model)
        is_hit = release and release.victim in ("", site) and age_s >= release.after_s
        fault = release.fault if release and is_hit else ""
        if fault == "loses power":
            self.dead_sites.add(site)
        if site in self.dead_sites or fault == "crashes":
            return "crashes"
        if fault == "restarts":
            return "restarts"
        return "falls back" if fault == "falls back" else "is bad" if fault else "works"

    async def drive(self, world: World, name: str) -> None:
        """Run drivers that die, and lose requests and responses, until the rollout has ended."""

        def sometimes_lose(number: int) -> None:
            if self.rng.random() < 0.1:
                lose_connection(number)

        while True:
            link = FakeConnection(world.store)
            link.before = link.after = sometimes_lose
            with trio.move_on_after(self.rng.uniform(0, 600)):
                await Rollouts(link).drive(name)
                return
            await trio.sleep(self.rng.uniform(0, 60))

    async def run(self) -> Counter[str]:
        """Run all rollouts, check them, and count their outcomes."""
        async with running_sites(SITES, self.react, INTERVAL_S) as world:
            with trio.fail_after(50_000):
                async with trio.open_nursery() as drivers:
                    for name in self.releases:
                        canary = self.rng.choice(SITES)
                        await world.rollouts.start(
                            name, {"model": name}, canary=canary, stages=[50, 100], soak=SOAK_S
                        )
                        for _ in range(self.rng.randint(1, 2)):
                            drivers.start_soon(self.drive, world, name)
                        await trio.sleep(self.rng.choice([0, 50, 200, 600]) * self.rng.random())
            for site in SITES:
                events = (await world.config.history(f"{site}/model")).events[1:]
                models = [event.value or b"" for event in events]
                assert models == sorted(models), f"an earlier rollout overwrote a later at {site}"
            return Counter([await self.check(world, name) for name in self.releases])

    async def check(self, world: World, name: str) -> str:
        rollout, release = await world.rollouts.get(name), self.releases[name]
        if release.fault:
            first = rollout.sites.index(release.victim) if release.victim else 0
            limit = next(stage.sites for stage in rollout.stages if stage.sites > first)
            for site in rollout.sites[limit:]:
                events = (await world.config.history(f"{site}/model")).events
                assert name.encode() not in [event.value for event in events], (name, site)
            assert rollout.phase == "stopped", name
        if rollout.why.startswith("superseded"):
            assert name != max(self.releases)
            return "superseded"
        if release.fault:
            return release.fault
        if rollout.phase == "done":
            return "done"
        # A site that an earlier release broke is the only reason for a healthy one to stop.
        if self.dead_sites.isdisjoint(rollout.sites[: rollout.reached]):
            pytest.fail(f"the healthy rollout {name} stopped: {rollout.why}")
        return "blocked by a dead site"


def run_seed(seed: int) -> Counter[str]:
    try:
        return trio.run(Simulation(seed).run, clock=MockClock(autojump_threshold=0))
    except BaseException as error:
        error.add_note(f"seed {seed}")
        raise


@pytest.mark.slow
def test_no_bad_value_passes_its_stage_and_every_healthy_rollout_finishes() -> None:
    outcomes = sum(map(run_seed, range(40)), Counter[str]())
    assert {"done", "superseded", *FAULTS} <= set(outcomes), outcomes
