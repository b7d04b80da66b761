"""A stage of a rollout passes only on positive, recent evidence from its sites."""

from __future__ import annotations

from typing import Any

import pytest
import trio
from trio.testing import MockClock, trio_test

from paxos.fleet import fleet as fleet_module
from paxos.fleet.fleet import Fleet
from paxos.fleet.key_layout import probe_key, report_key
from paxos.fleet.reports import DEADLINE_MIN_S, EdgeReport, ProgramReport
from paxos.fleet.rollouts import Rollout
from paxos.fleet.sync_status import SyncStatus
from statemachines.edge_config.format import JSON, TEXT
from tests.fleet.fake_store import FakeConnection
from tests.fleet.simulated_sites import Behavior, Reaction, World, running_sites

SITES = ["a", "b"]
SOAK_S = 100


async def roll_out(world: World, model: str = "v2", name: str = "x", **options: Any) -> Rollout:
    defaults: dict[str, Any] = {"canary": ["a"], "stages": [100], "soak": SOAK_S}
    await world.rollouts.start(name, {"model": model}, **(defaults | options))
    return await world.rollouts.drive(name)


def breaks(reaction: Reaction, after_s: float = 0) -> Behavior:
    """Return the behavior of site a, which works only with "v1"."""
    return lambda site, model, age: (
        reaction if site == "a" and model != "v1" and age >= after_s else "works"
    )


@pytest.mark.parametrize("after_s", [0, SOAK_S - 20])
@pytest.mark.parametrize(
    ("reaction", "why"),
    [
        ("falls back", "another value runs at a"),
        ("is bad", "bad health at a (no picture)"),
        ("restarts", "a program restarts at a"),
        ("crashes", " a"),  # it drifts if it never reported the new value, or else it is silent
    ],
)
@trio_test
async def test_broken_canary_stops_the_rollout_and_is_named(
    reaction: Reaction, why: str, after_s: float, autojump_clock: MockClock
) -> None:
    async with running_sites(SITES, breaks(reaction, after_s)) as world:
        stopped = await roll_out(world)
        health = await world.rollouts.health("x")
        assert (stopped.phase, await world.model("b")) == ("stopped", "v1")
        assert stopped.why.endswith(why)
        assert not health
        assert health.told() == stopped.why


@trio_test
async def test_healthy_program_writes_one_answer_for_each_stage(autojump_clock: MockClock) -> None:
    async with running_sites(SITES) as world:
        assert (await roll_out(world)).phase == "done"
        assert await world.rollouts.health("x")
        await trio.sleep(600)
        reports = await world.config.history(report_key("a", "main", is_edge=False))
        assert len(reports.events) == 4  # v1, v2 and two answers


@pytest.mark.parametrize("retried", ["v2", "v3"])
@pytest.mark.parametrize("soak", [0, SOAK_S])
@trio_test
async def test_canary_that_is_still_bad_stops_the_next_rollout(
    retried: str, soak: float, autojump_clock: MockClock
) -> None:
    async with running_sites(SITES, breaks("is bad")) as world:
        await roll_out(world)
        stopped = await roll_out(world, retried, "y", soak=soak)
        assert (stopped.why, await world.model("b")) == ("bad health at a (no picture)", "v1")


@trio_test
async def test_soak_time_starts_when_a_bad_canary_recovers(autojump_clock: MockClock) -> None:
    def behavior(site: str, model: str, age: float) -> Reaction:
        return "is bad" if site == "a" and (model == "v1" or age < 120) else "works"

    async with running_sites(SITES, behavior) as world:
        done = await roll_out(world, stages=[], partial=True)
        assert done.phase == "done"
        assert trio.current_time() > 120 + SOAK_S


@pytest.mark.parametrize(
    ("options", "why"),
    [
        ({}, "no sign of life from a"),
        ({"allow_silent": ["b", "other/*"]}, "no sign of life from a"),
        ({"allow_silent": "a"}, ""),
        ({"allow_silent": "[a-c]*"}, ""),
        ({"soak": 0}, ""),
    ],
)
@pytest.mark.parametrize("value", [ProgramReport().encode(), b"[]"])
@trio_test
async def test_one_silent_program_among_live_ones_needs_an_explicit_choice(
    value: bytes, options: dict[str, Any], why: str, autojump_clock: MockClock
) -> None:
    async with running_sites(SITES) as world:
        await world.config.put(report_key("a", "old", is_edge=False), value, JSON)
        ended = await roll_out(world, **options)
        assert (ended.phase, ended.why) == ("stopped" if why else "done", why)


@pytest.mark.parametrize(("tolerate", "why"), [(0.25, "no sign of life from c, d"), (0.5, "")])
@trio_test
async def test_sites_that_never_reported_count_against_tolerate_after_the_deadline(
    tolerate: float, why: str, autojump_clock: MockClock
) -> None:
    async with running_sites(SITES) as world:
        sites = ["a", "b", "c", "d"]
        ended = await roll_out(world, sites=sites, canary=sites, tolerate=tolerate)
        assert ended.why == why
        assert (trio.current_time() > SOAK_S + DEADLINE_MIN_S) == bool(why)


@trio_test
async def test_different_problems_count_against_tolerate_together(
    autojump_clock: MockClock,
) -> None:
    async with running_sites(SITES, breaks("is bad")) as world:
        stopped = await roll_out(world, sites=["a", "c"], canary=["a", "c"], tolerate=0.5)
        assert stopped.why == "bad health at a (no picture); no sign of life from c"


@pytest.mark.parametrize("kind", ["program", "edge", "stopped edge"])
@trio_test
async def test_report_that_arrives_after_the_probe_is_no_answer_by_itself(
    kind: str, autojump_clock: MockClock
) -> None:
    async def upload_late(world: World) -> None:
        await trio.sleep(5)
        through = (await world.config.stats()).revision
        while True:
            if kind == "stopped edge":
                through = (await world.config.stats()).revision
            edge = EdgeReport(SyncStatus(), through, ("a/",), 0, 0, stopped=kind == "stopped edge")
            report = ProgramReport() if kind == "program" else edge
            key = report_key("a", "late", is_edge=kind != "program")
            await world.config.put(key, report.encode(), JSON)
            await trio.sleep(20)

    async with running_sites(SITES) as world:
        world.nursery.start_soon(upload_late, world)
        assert (await roll_out(world)).why == "no sign of life from a"


@trio_test
async def test_canary_that_is_healthy_because_its_key_was_reverted_does_not_pass(
    autojump_clock: MockClock,
) -> None:
    async def revert(world: World) -> None:
        await trio.sleep(20)
        await world.config.put("a/model", b"v1", TEXT)

    async with running_sites([]) as world:
        world.nursery.start_soon(revert, world)
        stopped = await roll_out(world, sites=SITES, allow_silent="*")
        assert (stopped.why, await world.model("b")) == ("the change is missing at a", "")


@trio_test
async def test_key_that_is_rewritten_throughout_the_soak_time_does_not_hang_the_rollout(
    autojump_clock: MockClock,
) -> None:
    async def rewrite(world: World) -> None:
        while True:
            await trio.sleep(30)
            await world.config.put("a/model", b"v2", TEXT)

    async with running_sites(SITES) as world:
        world.nursery.start_soon(rewrite, world)
        assert (await roll_out(world)).why == "the change is missing at a"


@pytest.mark.parametrize(
    ("change", "runs", "is_drifting"),
    [
        ({"put": {"cam/fps": 30}}, {"cam/fps": "30", "cam/codec": "other"}, False),
        ({"put": {"cam/fps": 30}}, {"cam/fps": 25}, True),
        ({"put": {"defaults/codec": "av1"}}, {"door/codec": "h264"}, True),
        ({"put": {"defaults/codec": "av1"}}, {"door/codec": "av1", "cam/codec": "other"}, False),
        ({"put": {}, "delete": "cam/fps"}, {"cam/fps": 25}, True),
        ({"put": {}, "delete": "cam/fps"}, {"cam/fps": 10}, False),
        ({"put": {}, "delete": "cam/codec"}, {"cam/codec": "its own default"}, False),
    ],
)
@trio_test
async def test_only_drift_in_the_settings_of_the_rollout_counts_including_inherited_ones(
    change: dict[str, Any], runs: dict[str, Any], is_drifting: bool, autojump_clock: MockClock
) -> None:
    async with running_sites([]) as world:
        for key, value in {
            "defaults/fps": b"10",
            "a/cam/fps": b"25",
            "a/cam/codec": b"vp9",
        }.items():
            await world.config.put(key, value, TEXT)
        await Fleet(FakeConnection(world.store)).report("a", runs=runs)
        await world.rollouts.start("x", soak=0, **change)
        ended = await world.rollouts.drive("x")
        assert ended.why == ("another value runs at a" if is_drifting else "")


@trio_test
async def test_bad_report_beyond_the_first_page_of_reports_counts(
    autojump_clock: MockClock,
) -> None:
    async with running_sites([]) as world:
        fleet = Fleet(FakeConnection(world.store))
        for number in range(70):
            await fleet.report("a", detail="x" * 16_000, program=f"p{number}")
        await world.rollouts.start("x", {"fps": 1}, by_hand=True)
        await world.rollouts.drive("x")
        await fleet.report("a", health="bad", program="z")
        assert (await world.rollouts.health("x")).ill == {"a": ""}


@trio_test
async def test_resume_after_a_pause_acknowledges_nothing(autojump_clock: MockClock) -> None:
    async with running_sites(SITES, breaks("is bad", after_s=30)) as world:
        with trio.move_on_after(10):
            await roll_out(world)
        await world.rollouts.pause("x")
        await trio.sleep(60)
        await world.rollouts.resume("x")
        assert (await world.rollouts.drive("x")).why == "bad health at a (no picture)"
        await world.rollouts.resume("x")
        assert (await world.rollouts.drive("x")).phase == "done"


@trio_test
async def test_resume_does_not_excuse_silence_but_forgetting_a_retired_program_does(
    autojump_clock: MockClock,
) -> None:
    async with running_sites(SITES) as world:
        fleet = Fleet(FakeConnection(world.store))
        await fleet.report("a", program="retired")
        await roll_out(world)
        await world.rollouts.resume("x")
        assert (await world.rollouts.drive("x")).why == "no sign of life from a"
        assert await fleet.forget("a") == 2
        assert (await world.config.get(probe_key("a"))).item is None
        await world.rollouts.resume("x")
        assert (await world.rollouts.drive("x")).phase == "done"


@trio_test
async def test_canary_that_has_reported_is_known_although_it_is_not_among_the_sites(
    autojump_clock: MockClock,
) -> None:
    async with running_sites(SITES) as world:
        assert (await roll_out(world, sites=["b"], canary=["a/"])).sites == ("a", "b")


@trio_test
async def test_resume_does_not_pass_a_bad_canary_that_runs_the_old_value(autojump_clock):
    async with running_sites(["b"]) as world:
        fleet = Fleet(FakeConnection(world.store))
        await fleet.report("a", health="bad", detail="disk", runs={"model": "v1"})
        assert (await roll_out(world)).phase == "stopped"
        await world.rollouts.resume("x")
        assert (await world.rollouts.drive("x")).phase == "stopped"
        assert await world.model("b") == "v1"


@trio_test
async def test_resume_does_not_pass_a_canary_whose_old_value_was_put_back(autojump_clock):
    async with running_sites(["b"]) as world:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: roll_out(world, sites=SITES))
            await trio.sleep(20)
            await Fleet(FakeConnection(world.store)).report("a", health="bad")
        await world.config.put("a/model", b"v1", TEXT)
        await world.rollouts.resume("x")
        assert (await world.rollouts.drive("x")).phase == "stopped"
        assert await world.model("b") == "v1"


@trio_test
async def test_full_tolerance_still_waits_for_the_soak_time(autojump_clock):
    async with running_sites(SITES) as world:
        assert (await roll_out(world, tolerate=1)).phase == "done"
        assert trio.current_time() >= SOAK_S


@trio_test
async def test_soak_time_starts_again_after_a_single_restart(autojump_clock):
    def behavior(site: str, model: str, age: float) -> Reaction:
        return "restarts" if model == "v2" and 55 <= age < 65 else "works"

    async with running_sites(SITES, behavior) as world:
        assert (await roll_out(world, stages=[], partial=True)).phase == "done"
        assert trio.current_time() > 60 + SOAK_S


@pytest.mark.parametrize("is_command", [False, True])
@trio_test
async def test_new_client_or_command_for_each_report_is_no_restart(is_command, autojump_clock):
    async def report(world: World) -> None:
        while True:
            if is_command:
                fleet_module._first_report_times.clear()
            await Fleet(FakeConnection(world.store), reports_uptime=not is_command).report("a")
            await trio.sleep(10)

    async with running_sites([]) as world:
        world.nursery.start_soon(report, world)
        assert (await roll_out(world, sites=["a"])).phase == "done"


@trio_test
async def test_bad_canary_is_not_blamed_for_the_delay_of_its_edge_report(autojump_clock):
    async with running_sites(SITES, breaks("is bad")) as world:
        edge = EdgeReport(SyncStatus(), 1, ("a/",), 0, 0)
        await world.config.put(report_key("a", "e", is_edge=True), edge.encode(), JSON)
        assert (await roll_out(world)).why == "bad health at a (no picture)"
