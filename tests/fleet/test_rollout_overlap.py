"""A later rollout supersedes an earlier one that changes the same key."""

from __future__ import annotations

from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio
from trio.testing import MockClock, trio_test

from paxos.core.state_machine import CommandFailed
from paxos.errors import OutcomeUnknown
from paxos.fleet.rollouts import Rollouts
from statemachines.edge_config.format import TEXT
from tests.fleet.fake_store import FakeConnection, lose_connection
from tests.fleet.simulated_sites import running_sites

SITES = ["a", "b", "c"]
SUPERSEDED = "superseded by hotfix, which changes the same settings"


@pytest.mark.parametrize("model", ["v1", "v2", "v3"])
@trio_test
async def test_hotfix_stops_a_soaking_rollout_and_survives_its_rollback(
    model: str, autojump_clock: MockClock
) -> None:
    async with running_sites(SITES) as world:
        rollouts = world.rollouts
        await rollouts.start("feature", {"model": "v2"}, canary=["a"], stages=[100], soak=100)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Rollouts(FakeConnection(world.store)).drive, "feature")
            await trio.sleep(20)
            await rollouts.start("hotfix", {"model": model}, stages=[100], soak=0)
        assert (await rollouts.drive("hotfix")).phase == "done"
        stopped = await rollouts.get("feature")
        assert (stopped.phase, stopped.why, stopped.reached) == ("stopped", SUPERSEDED, 1)
        await rollouts.forget("hotfix")
        with pytest.raises(CommandFailed, match=f"feature was {SUPERSEDED}: start a new rollout"):
            await rollouts.resume("feature", skip=True)
        await rollouts.rollback("feature")
        await rollouts.drive("feature")
        assert [await world.model(site) for site in SITES] == [model] * 3
        assert [each.key for each in await rollouts.kept("feature")] == ["a/model"]


@pytest.mark.parametrize("first", [{"put": {"model": "v2"}}, {"put": {}, "delete": "model"}])
@trio_test
async def test_earlier_rollout_does_not_revive_a_setting_that_a_later_one_deleted(
    first: dict[str, Any], autojump_clock: MockClock
) -> None:
    async with running_sites(SITES) as world:
        rollouts = world.rollouts
        await rollouts.start("feature", canary=["a"], by_hand=True, **first)
        assert (await rollouts.drive("feature")).phase == "paused"
        await rollouts.start("hotfix", {}, delete="model", soak=0)
        await rollouts.drive("hotfix")
        assert (await rollouts.drive("feature")).why == SUPERSEDED
        await rollouts.rollback("feature")
        await rollouts.drive("feature")
        assert [await world.model(site) for site in SITES] == [""] * 3


@pytest.mark.parametrize(
    ("site", "setting", "phase"),
    [
        ("eu/a", "cam/fps", "stopped"),
        ("eu", "a/cam/fps", "stopped"),
        ("eu/a/cam", "fps", "stopped"),
        ("eu/b", "cam/fps", "running"),
        ("eu/a", "fps", "running"),
        ("eu/a", "cam/codec", "running"),
    ],
)
@trio_test
async def test_only_a_shared_key_supersedes(
    site: str, setting: str, phase: str, autojump_clock: MockClock
) -> None:
    async with running_sites([]) as world:
        await world.rollouts.start("feature", {"cam/fps": 1}, sites=["eu/a"])
        await world.rollouts.start("hotfix", {setting: 2}, sites=[site])
        assert [each.phase for each in await world.rollouts.list()] == [phase, "running"]


@trio_test
async def test_of_rollouts_that_start_at_once_exactly_one_keeps_running(
    autojump_clock: MockClock,
) -> None:
    async with running_sites(SITES) as world:
        async with trio.open_nursery() as nursery:
            for name in "pqrs":
                nursery.start_soon(
                    Rollouts(FakeConnection(world.store)).start, name, {"model": name}
                )
        phases = sorted(each.phase for each in await world.rollouts.list())
        assert phases == ["running", "stopped", "stopped", "stopped"]


@trio_test
async def test_driver_supersedes_if_the_client_that_started_the_rollout_did_not(
    autojump_clock: MockClock,
) -> None:
    async with running_sites(SITES) as world:
        await world.rollouts.start("feature", {"model": "v2"})
        link = FakeConnection(world.store)
        link.after = lose_connection
        with pytest.raises(OutcomeUnknown):
            await Rollouts(link).start("hotfix", {"model": "v3"}, soak=0)
        assert (await world.rollouts.drive("hotfix")).phase == "done"
        assert (await world.rollouts.drive("feature")).why == SUPERSEDED


@trio_test
async def test_corrupt_rollout_does_not_block_a_hotfix(autojump_clock: MockClock) -> None:
    async with running_sites(SITES) as world:
        await world.rollouts.start("feature", {"model": "v2"})
        await world.config.put(".rollouts/feature/state", b"{")
        await world.rollouts.start("hotfix", {"model": "v3"}, soak=0)
        assert (await world.rollouts.drive("hotfix")).phase == "done"


@trio_test
async def test_rollback_of_a_retry_with_the_same_value_restores_the_canary(autojump_clock):
    async with running_sites(SITES) as world:
        rollouts = world.rollouts
        await rollouts.start("first", {"model": "v2"}, canary=["a"], by_hand=True)
        await rollouts.drive("first")
        await rollouts.start("retry", {"model": "v2"}, soak=0)
        await rollouts.drive("retry")
        await rollouts.rollback("retry")
        await rollouts.drive("retry")
        assert [await world.model(site) for site in SITES] == ["v1"] * 3


@trio_test
async def test_rollout_that_a_hotfix_of_release_1_1_did_not_stop_stops_itself(
    autojump_clock, monkeypatch
):
    async with running_sites(SITES) as world:
        rollouts = world.rollouts
        await rollouts.start("feature", {"model": "v2"}, canary=["a"], by_hand=True)
        await rollouts.drive("feature")
        with monkeypatch.context() as old_client:
            old_client.setattr(Rollouts, "_stop_for", AsyncMock())
            await rollouts.start("hotfix", {"model": "v3"}, soak=0)
            await rollouts.drive("hotfix")
        await rollouts.resume("feature")
        assert (await rollouts.drive("feature")).why == SUPERSEDED
        assert [await world.model(site) for site in SITES] == ["v3"] * 3


@pytest.mark.parametrize("models", [["v2", "v3"], ["v2", "v3", "v4"], ["", "v3"], ["v2", "", "v4"]])
@trio_test
async def test_superseded_rollouts_roll_back_in_reverse_order(models, autojump_clock):
    sites = [f"s{number}" for number in range(70)]  # more than one step
    async with running_sites([]) as world:
        rollouts = world.rollouts
        for site in sites:
            await world.config.put(f"{site}/model", b"v1", TEXT)
        for model in models:
            put, delete = ({"model": model}, []) if model else ({}, ["model"])
            await rollouts.start(
                f"r{model}", put, delete=delete, sites=[*sites, "z"], canary=sites, by_hand=True
            )
            await rollouts.drive(f"r{model}")
        for model, previous in reversed(list(zip(models, ["v1", *models], strict=False))):
            await rollouts.rollback(f"r{model}")
            await rollouts.drive(f"r{model}")
            assert {await world.model(site) for site in sites} == {previous}
            assert await rollouts.kept(f"r{model}") == ()


@trio_test
async def test_rollback_of_a_hotfix_does_not_hand_an_operators_write_to_the_earlier_rollout(
    autojump_clock,
):
    async with running_sites(SITES) as world:
        rollouts = world.rollouts
        await rollouts.start("feature", {"model": "v2"}, canary=["a", "b"], by_hand=True)
        await rollouts.drive("feature")
        await world.config.put("a/model", b"v2", TEXT)
        await rollouts.start("hotfix", {"model": "v3"}, soak=0)
        await rollouts.drive("hotfix")
        for name in ("hotfix", "feature"):
            await rollouts.rollback(name)
            await rollouts.drive(name)
        assert [await world.model(site) for site in SITES] == ["v2", "v1", "v1"]


@trio_test
async def test_hotfix_rolls_back_although_the_history_is_gone(autojump_clock):
    async with running_sites(SITES) as world:
        rollouts = world.rollouts
        await rollouts.start("feature", {"model": "v2"}, canary=["a"], by_hand=True)
        await rollouts.drive("feature")
        await rollouts.start("hotfix", {"model": "v3"}, soak=0)
        await rollouts.drive("hotfix")
        await world.config.compact((await world.config.stats()).revision)
        for name in ("hotfix", "feature"):
            await rollouts.rollback(name)
            assert (await rollouts.drive(name)).phase == "rolled back"
        assert [await world.model(site) for site in SITES] == ["v2", "v1", "v1"]
        assert [each.key for each in await rollouts.kept("feature")] == ["a/model"]
