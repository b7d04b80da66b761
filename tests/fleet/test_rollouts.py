"""Rollouts: a few sites first, stopped by bad health, and undone exactly."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import count
from random import Random
from typing import Any

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from trio.testing import MockClock, trio_test

from paxos.core.state_machine import CommandFailed
from paxos.errors import OutcomeUnknown
from paxos.fleet.fleet import Fleet
from paxos.fleet.key_layout import report_key
from paxos.fleet.reports import EdgeReport, ProgramReport
from paxos.fleet.rollout_plan import SITES_MAX, Stage, build_stages, order_sites
from paxos.fleet.rollouts import Kept, Rollout, Rollouts
from paxos.fleet.schemas import Schemas
from paxos.fleet.sync_status import SyncStatus
from statemachines.edge_config.client import (
    EdgeConfigClient,
    RequestInvalid,
    decode_delete,
    delete_command,
    put_command,
)
from statemachines.edge_config.format import JSON, TEXT
from tests.client.flavors import FLAVORS
from tests.fleet.fake_store import FakeConnection, FakeStore, lose_connection

SITES = [f"site-{number:03}" for number in range(100)]
CANARY = ["site-042", "site-007"]
UNMONITORED: dict[str, Any] = {"sites": SITES, "allow_silent": "*"}
"""The options for sites at which no program runs. ``test_rollout_gate.py`` has programs."""

Settings = dict[str, tuple[bytes, str]]


async def settings(store: FakeStore) -> Settings:
    """Return all user keys with their values and content types."""
    items = [item async for item in EdgeConfigClient(FakeConnection(store)).items()]
    return {item.key: (item.value, item.content_type) for item in items if item.key[0] != "."}


async def populate_sites(store: FakeStore, sites: list[str] = SITES) -> Settings:
    """Give every second site the setting ``fps``, and return all settings."""
    config = EdgeConfigClient(FakeConnection(store))
    for site in sites[::2]:
        await config.put(f"{site}/fps", site.encode(), "text/x-any")
    return await settings(store)


async def report(store: FakeStore, site: str, health: Any, detail: str = "") -> None:
    value = ProgramReport(health, detail).encode()
    await EdgeConfigClient(FakeConnection(store)).put(
        report_key(site, "main", is_edge=False), value, JSON
    )


def user_settings(there: Settings) -> Settings:
    return {key: value for key, value in there.items() if "/.edge/" not in key}


@trio_test
async def test_unhealthy_rollout_stops_at_10_percent_and_rolls_back_exactly(
    autojump_clock: MockClock,
) -> None:
    store = FakeStore()
    before = await populate_sites(store)
    rollouts = Rollouts(FakeConnection(store))
    await rollouts.start("faster", {"fps": 30}, canary=CANARY, soak=600, **UNMONITORED)
    stages: list[tuple[str, int]] = []
    is_written = trio.Event()

    def tell(rollout: Rollout) -> None:
        stages.append((rollout.stage.name, rollout.reached))
        if rollout.reached == 10:
            is_written.set()

    async def fall_ill() -> None:
        await is_written.wait()
        await report(store, rollout_sites[8], "bad", "too hot")

    rollout_sites = (await rollouts.get("faster")).sites
    async with trio.open_nursery() as nursery:
        nursery.start_soon(fall_ill)
        stopped = await rollouts.drive("faster", tell)
    assert (stopped.phase, stopped.reached) == ("stopped", 10)
    assert stopped.why == f"bad health at {rollout_sites[8]} (too hot)"
    assert stages[0] == ("canary", 0)
    assert 600 <= trio.current_time() < 700  # the soak time of the canary sites
    now = user_settings(await settings(store))
    changed = {key for key in now if now[key] != before.get(key)}
    assert changed == {f"{site}/fps" for site in rollout_sites[:10]}
    assert all(now[key] == (b"30", JSON) for key in changed)

    await rollouts.rollback("faster")
    assert (await rollouts.drive("faster")).phase == "rolled back"
    assert user_settings(await settings(store)) == before
    assert await rollouts.kept("faster") == ()
    await rollouts.forget("faster")
    assert await rollouts.list() == ()


@trio_test
async def test_healthy_rollout_reaches_all_sites(autojump_clock: MockClock) -> None:
    store = FakeStore()
    await populate_sites(store)
    rollouts = Rollouts(FakeConnection(store))
    await rollouts.start(
        "faster", {"fps": 30, "codec": "av1"}, delete=["old"], soak=60, **UNMONITORED
    )
    done = await rollouts.drive("faster")
    assert (done.phase, done.reached, done.stage.name) == ("done", 100, "100%")
    now = await settings(store)
    assert now == {
        f"{site}/{name}": value
        for site in SITES
        for name, value in {"fps": (b"30", JSON), "codec": (b"av1", TEXT)}.items()
    }
    assert trio.current_time() >= 180


def crash_at(at: int) -> Callable[[int], None]:
    """Return a ``before`` or ``after`` hook that kills the driver at command number ``at``."""

    def die(number: int) -> None:
        if number == at:
            raise KeyboardInterrupt

    return die


@pytest.mark.parametrize(("when", "at"), [("after", 1), ("before", 2)])
@trio_test
async def test_rollout_and_rollback_finish_when_the_driver_crashes_after_every_step(
    when: str, at: int, autojump_clock: MockClock
) -> None:
    store = FakeStore()
    before = await populate_sites(store)
    await Rollouts(FakeConnection(store)).start(
        "x", {"a": 1, "b": 2, "fps": 3}, soak=1, **UNMONITORED
    )

    async def relay() -> tuple[str, int]:
        """Crash each driver after one step. Return the final phase and the number of crashes."""
        deaths = 0
        while True:
            link = FakeConnection(store)
            setattr(link, when, crash_at(at))
            try:
                return (await Rollouts(link).drive("x")).phase, deaths
            except KeyboardInterrupt:
                deaths += 1

    phase, deaths = await relay()
    assert phase == "done"
    assert deaths > 5
    now = await settings(store)
    assert len(now) == 300
    assert {now[f"{site}/fps"] for site in SITES} == {(b"3", JSON)}
    await Rollouts(FakeConnection(store)).rollback("x")
    phase, deaths = await relay()
    assert phase == "rolled back"
    assert deaths > 3
    assert await settings(store) == before


@trio_test
async def test_rollout_and_rollback_tolerate_lost_requests_and_responses(
    autojump_clock: MockClock,
) -> None:
    store = FakeStore()
    before = await populate_sites(store)
    await Rollouts(FakeConnection(store)).start("x", {"fps": 3}, soak=1, **UNMONITORED)
    link = FakeConnection(store)
    link.after = lambda number: lose_connection(number) if number % 2 else None
    link.before = lambda number: lose_connection(number) if number % 3 == 0 else None
    assert (await Rollouts(link).drive("x")).phase == "done"
    assert len(await settings(store)) == 100
    with pytest.raises(OutcomeUnknown):
        while True:
            await Rollouts(link).rollback("x")
    assert (await Rollouts(link).drive("x")).phase == "rolled back"
    assert await settings(store) == before


@trio_test
async def test_concurrent_drivers_give_the_same_result_as_one(autojump_clock: MockClock) -> None:
    store = FakeStore()
    before = await populate_sites(store)
    await Rollouts(FakeConnection(store)).start("x", {"fps": 3}, soak=1, **UNMONITORED)
    for phase in ("done", "rolled back"):
        ends = []

        async def drive(ends: list[str] = ends) -> None:
            ends.append((await Rollouts(FakeConnection(store)).drive("x")).phase)

        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(drive)
        assert ends == [phase] * 3
        if phase == "done":
            await Rollouts(FakeConnection(store)).rollback("x")
    assert await settings(store) == before


class SuspendedConnection(FakeConnection):
    """The connection of a driver whose machine sleeps before its first command arrives."""

    def __init__(self, store: FakeStore) -> None:
        super().__init__(store)
        self.woken = trio.Event()

    async def execute(self, machine: str, command: bytes) -> tuple[int, bytes]:
        await self.woken.wait()
        return await super().execute(machine, command)


@trio_test
async def test_stale_driver_that_resumes_after_a_rollback_changes_nothing(
    autojump_clock: MockClock,
) -> None:
    store = FakeStore()
    before = await populate_sites(store)
    clean = Rollouts(FakeConnection(store))
    await clean.start("x", {"fps": 3}, sites=SITES, soak=0)
    link = SuspendedConnection(store)
    ends = []

    async def drive() -> None:
        ends.append((await Rollouts(link).drive("x")).phase)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(drive)
        await trio.sleep(1)
        await clean.rollback("x")
        await clean.drive("x")
        link.woken.set()
    assert ends == ["rolled back"]
    assert await settings(store) == before


@trio_test
async def test_rollback_preserves_and_reports_keys_changed_by_other_writers(
    autojump_clock: MockClock,
) -> None:
    store = FakeStore()
    await populate_sites(store)
    config = EdgeConfigClient(FakeConnection(store))
    rollouts = Rollouts(FakeConnection(store))
    await config.put("site-001/old", b"1", TEXT)
    await config.put("site-002/old", b"2", TEXT)
    await rollouts.start("x", {"fps": 3}, delete=["old"], sites=SITES[:4], stages=[100], soak=0)
    await rollouts.drive("x")
    await config.put("site-000/fps", b"40", TEXT)
    await config.put("site-001/fps", b"3", JSON)  # the same value, but from another writer
    await config.delete("site-002/fps")
    await config.put("site-001/old", b"7", TEXT)
    await config.put("site-002/old", b"7", TEXT)
    await config.delete("site-002/old")
    await rollouts.rollback("x")
    await rollouts.drive("x")
    assert {each.key: (each.was, each.now) for each in await rollouts.kept("x")} == {
        "site-000/fps": (b"site-000", "40"),
        "site-001/fps": (None, 3),
        "site-001/old": ("1", "7"),
        "site-002/fps": (b"site-002", None),
        "site-002/old": ("2", None),
    }
    now = await settings(store)
    assert "site-003/fps" not in now
    assert now["site-000/fps"] == (b"40", TEXT)
    assert "site-002/fps" not in now


@pytest.mark.parametrize("is_recreated", [False, True])
@trio_test
async def test_rollback_skips_and_reports_a_deleted_key_whose_history_is_gone(
    is_recreated: bool, autojump_clock: MockClock
) -> None:
    store = FakeStore()
    config, rollouts = EdgeConfigClient(FakeConnection(store)), Rollouts(FakeConnection(store))
    await config.put("a/old", b"1", TEXT)
    await config.put("a/fps", b"25", TEXT)
    await rollouts.start("x", {"fps": 30}, delete=["old"], sites=["a"], soak=0)
    await rollouts.drive("x")
    if is_recreated:
        await config.put("a/old", b"2", TEXT)
        await config.delete("a/old")
    await config.compact((await config.stats()).revision)
    await rollouts.rollback("x")
    assert (await rollouts.drive("x")).phase == "rolled back"
    assert await settings(store) == {"a/fps": (b"25", TEXT)}
    assert await rollouts.kept("x") == (Kept("a/old", "1", None),)


@trio_test
async def test_partial_rollout_ends_at_its_last_stage(autojump_clock: MockClock) -> None:
    rollouts = Rollouts(FakeConnection(FakeStore()))
    await rollouts.start("x", {"fps": 3}, sites=SITES, stages=[5], soak=0, partial=True)
    done = await rollouts.drive("x")
    assert (done.phase, done.reached) == ("done", 5)


@pytest.mark.slow
@trio_test
async def test_sites_whose_names_exceed_one_value_survive_an_interrupted_start(
    autojump_clock: MockClock,
) -> None:
    store = FakeStore()
    sites = [f"{number}" + '"' * 900 for number in range(1200)]  # JSON doubles each quote
    link = FakeConnection(store)
    link.before = crash_at(3)
    with pytest.raises(KeyboardInterrupt):
        await Rollouts(link).start("x", {"fps": 3}, sites=sites[::-1][:1100], soak=0)
    assert await Rollouts(link).list() == ()
    await Rollouts(link).start("x", {"fps": 3}, sites=sites, soak=0)
    rollouts = Rollouts(FakeConnection(store))
    done = await rollouts.drive("x")
    assert (done.phase, done.sites) == ("done", order_sites("x", sites, ()))
    assert len(await settings(store)) == len(sites)
    await rollouts.forget("x")
    assert (await EdgeConfigClient(link).page(".rollouts")).items == ()


@trio_test
async def test_plan_and_state_have_only_the_fields_that_release_1_1_0_reads() -> None:
    link = FakeConnection(FakeStore())
    await Rollouts(link).start("x", {"fps": 3}, **UNMONITORED)
    await Rollouts(link).start("y", {"fps": 4}, **UNMONITORED)
    config = EdgeConfigClient(link)
    plan, state = [(await config.get(key)).item for key in (".rollouts/x", ".rollouts/x/state")]
    assert plan and state
    assert {*plan.json()} == {"put", "delete", "sites", "stages", "by_hand", "soak", "tolerate"}
    assert {*state.json()} == {"phase", "stage", "reached", "why", "known"}


@trio_test
async def test_manual_rollout_pauses_after_each_stage(
    autojump_clock: MockClock,
) -> None:
    store = FakeStore()
    rollouts = Rollouts(FakeConnection(store))
    await rollouts.start("x", {"fps": 3}, sites=SITES, canary=CANARY, by_hand=True)
    reached = []
    while (rollout := await rollouts.drive("x")).phase == "paused":
        reached.append((rollout.why, rollout.reached))
        await report(store, CANARY[0], "bad")  # a manual rollout ignores health reports
        await rollouts.resume("x")
    assert reached == [("canary is written", 2), ("10% is written", 10)]
    assert rollout.phase == "done"


@pytest.mark.slow
@trio_test
async def test_rollout_waits_for_lagging_edges_unless_skipped_or_tolerated(
    autojump_clock: MockClock,
) -> None:
    store = FakeStore()
    config = EdgeConfigClient(FakeConnection(store))

    async def edge(site: str, name: str = "e") -> None:
        through = (await config.stats()).revision
        value = EdgeReport(SyncStatus(1, 1), through, (f"{site}/",), 0, 0).encode()
        await config.put(report_key(site, name, is_edge=True), value, JSON)

    await edge(CANARY[0])
    rollouts = Rollouts(FakeConnection(store))
    await rollouts.start("x", {"fps": 3}, sites=SITES, canary=CANARY, stages=[100], soak=0)
    assert (await rollouts.drive("x")).why == f"the change is missing at {CANARY[0]}"
    assert (await rollouts.get("x")).reached == 2
    assert (await rollouts.health("x")).lacking == (CANARY[0],)
    await edge(CANARY[0])
    await rollouts.resume("x")
    assert (await rollouts.drive("x")).phase == "done"
    await rollouts.start("y", {"fps": 4}, sites=SITES, canary=CANARY, stages=[100], soak=10)
    assert (await rollouts.drive("y")).phase == "stopped"
    await rollouts.resume("y", skip=True)
    assert (await rollouts.get("y")).stage.name == "100%"
    await rollouts.start("z", {"fps": 5}, canary=CANARY, stages=[100], tolerate=0.5, **UNMONITORED)
    assert (await rollouts.drive("z")).phase == "done"
    assert (await rollouts.health("z")).lacking == (CANARY[0],)
    await edge(CANARY[0], "replacement")
    assert (await rollouts.health("z")).lacking == ()


@trio_test
async def test_new_health_failure_stops_a_rollout_at_once_and_resume_overrides_it(
    autojump_clock: MockClock,
) -> None:
    store = FakeStore()
    await report(store, CANARY[0], "bad", "always")
    rollouts = Rollouts(FakeConnection(store))
    await rollouts.start("x", {"fps": 3}, canary=CANARY, stages=[100], soak=10, **UNMONITORED)
    with trio.move_on_after(5):
        await rollouts.drive("x")
    await report(store, CANARY[1], "bad", "now")
    assert (await rollouts.drive("x")).why == f"bad health at {CANARY[1]} (now)"
    await report(store, CANARY[1], "bad", "still")
    assert (await rollouts.resume("x")).phase == "running"
    assert (await rollouts.drive("x")).phase == "done"


@trio_test
async def test_pause_is_immediate_and_invalid_phase_transitions_are_rejected(
    autojump_clock: MockClock,
) -> None:
    store = FakeStore()
    rollouts = Rollouts(FakeConnection(store))
    await rollouts.start("x", {"fps": 3}, sites=SITES, canary=CANARY, soak=1000)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(rollouts.drive, "x")
        await trio.sleep(50)
        await Rollouts(FakeConnection(store)).pause("x")
        await trio.sleep(0.1)
        assert not nursery.child_tasks
    with pytest.raises(CommandFailed, match="x is paused: only a running rollout can be paused"):
        await rollouts.pause("x")
    await rollouts.resume("x")
    with pytest.raises(CommandFailed, match="x is running: pause it or roll it back first"):
        await rollouts.forget("x")
    await rollouts.rollback("x")
    await rollouts.drive("x")
    for act in (rollouts.rollback, rollouts.resume):
        with pytest.raises(CommandFailed, match="x is rolled back"):
            await act("x")
    with pytest.raises(CommandFailed, match="rollout x already exists"):
        await rollouts.start("x", {"fps": 3}, sites=SITES)
    with pytest.raises(CommandFailed, match="there is no rollout called y"):
        await rollouts.get("y")


@trio_test
async def test_partially_deleted_rollout_cannot_be_rolled_back(
    autojump_clock: MockClock,
) -> None:
    store = FakeStore()
    await populate_sites(store)
    rollouts = Rollouts(FakeConnection(store))
    await rollouts.start("x", {"fps": 3}, sites=SITES, soak=0)
    await rollouts.drive("x")
    link = FakeConnection(store)
    link.before = crash_at(3)
    with pytest.raises(KeyboardInterrupt):
        await Rollouts(link).forget("x")
    with pytest.raises(CommandFailed, match="x is forgotten already"):
        await rollouts.rollback("x")
    await rollouts.forget("x")
    there = [item.key async for item in EdgeConfigClient(FakeConnection(store)).items(".rollouts")]
    assert there == []


@trio_test
async def test_rollout_validates_schemas_at_start_and_at_each_stage(
    autojump_clock: MockClock,
) -> None:
    store = FakeStore()
    schemas = Schemas(FakeConnection(store))
    rollouts = Rollouts(FakeConnection(store))
    await schemas.set("*/fps", {"type": "integer"})
    with pytest.raises(RequestInvalid, match="site-042/fps does not fit the schema"):
        await rollouts.start("x", {"fps": "fast"}, sites=SITES, canary=CANARY)
    await rollouts.start("x", {"fps": 30}, sites=SITES, canary=CANARY, by_hand=True)
    await rollouts.drive("x")
    await schemas.set("*/fps", {"maximum": 20})
    await rollouts.resume("x")
    stopped = await rollouts.drive("x")
    assert (stopped.phase, stopped.reached) == ("stopped", 2)
    assert "30 is greater than the maximum of 20" in stopped.why
    await rollouts.rollback("x")
    assert (await rollouts.drive("x")).phase == "rolled back"
    assert await settings(store) == {}


@pytest.mark.parametrize(
    ("options", "told"),
    [
        ({"name": "a/b"}, "invalid rollout name 'a/b'"),
        ({"put": {}}, "needs at least one setting"),
        ({"put": {"fps": b"x" * 600_000}}, "roll out a reference such as a URL"),
        ({"put": {f"{at}": 1 for at in range(51)}}, "51 settings are too many"),
        ({"put": {"/fps": 1}}, "a rollout cannot change 'a//fps'"),
        ({"put": {"b/fps": 1, "fps": 1}, "sites": ["a", "a/b"]}, "would change a/b/fps twice"),
        ({"delete": ["fps"]}, "would change a/fps twice"),
        ({"sites": []}, "no site has reported, and none was named"),
        ({"sites": [f"{at}" for at in range(SITES_MAX + 1)]}, "make one for each region"),
        ({"stages": [10, 1]}, "stages must be increasing percentages up to 100%"),
        ({"stages": [200]}, "got 200%"),
        ({"stages": []}, "needs a stage"),
        (
            {"sites": SITES, "stages": [0.1, 0.5, 1.0]},
            "the last stage, 0.1%, covers 1 of 100 sites",
        ),
        ({"canary": ["b"], "sites": ["a", "b"], "stages": []}, "partial=True (--partial)"),
        ({"canary": ["A"]}, "the canary 'A' has never reported"),
        ({"allow_silent": SITES * 300}, "use a pattern such as"),
        ({"tolerate": 5}, "got tolerate=5,"),
        ({"soak": -1}, "non-negative; got tolerate=0.0, soak=-1"),
    ],
)
@trio_test
async def test_invalid_rollout_is_rejected_before_any_write(
    options: dict[str, Any], told: str
) -> None:
    link = FakeConnection(FakeStore())
    asked: dict[str, Any] = {"name": "x", "put": {"fps": 1}, "sites": ["a"]}
    with pytest.raises(RequestInvalid) as refused:
        await Rollouts(link).start(**(asked | options))
    assert told in str(refused.value)
    assert link.commands == 0


def test_site_order_is_deterministic_and_differs_per_rollout() -> None:
    first = order_sites("faster", SITES, CANARY)
    assert first[:5] == ("site-042", "site-007", "site-069", "site-027", "site-081")
    assert order_sites("faster", [*reversed(SITES)], CANARY) == first
    assert order_sites("slower", SITES, CANARY)[2:] != first[2:]
    assert sorted(first) == SITES


@pytest.mark.parametrize(
    ("sites", "canaries", "counts"),
    [(1000, 2, [2, 10, 100, 1000]), (20, 2, [2, 20]), (700, 0, [7, 70, 700]), (1, 1, [1])],
)
def test_empty_rollout_stages_are_omitted(sites: int, canaries: int, counts: list[int]) -> None:
    assert [stage.sites for stage in build_stages([1, 10, 100], canaries, sites)] == counts
    assert build_stages([50], 0, 3) == (Stage("50%", 2),)


@trio_test
async def test_rollouts_are_listed_by_name_and_default_to_all_reporting_sites() -> None:
    link = FakeConnection(FakeStore())
    for site in ("b", "a"):
        await Fleet(link).report(site)
    rollouts = Rollouts(link)
    for name in ("x", "x-1", "x0", "w"):
        await rollouts.start(name, {"fps": 1})
    assert [each.name for each in await rollouts.list()] == ["w", "x", "x-1", "x0"]
    assert sorted((await rollouts.get("x")).sites) == ["a", "b"]


@trio_test
async def test_large_values_are_split_across_several_steps(autojump_clock: MockClock) -> None:
    store = FakeStore()
    config = EdgeConfigClient(FakeConnection(store))
    for site in SITES[:3]:
        for setting in ("a", "b"):
            await config.put(f"{site}/{setting}", site.encode() * 100_000)
    before = await settings(store)
    rollouts = Rollouts(FakeConnection(store))
    await rollouts.start("x", {"a": "1", "b": "2"}, sites=SITES[:3], soak=0)
    assert (await rollouts.drive("x")).phase == "done"
    assert {value for value, _ in (await settings(store)).values()} == {b"1", b"2"}
    await rollouts.rollback("x")
    await rollouts.drive("x")
    assert await settings(store) == before


@pytest.mark.parametrize("run", FLAVORS.values(), ids=FLAVORS)
def test_rollouts_work_with_every_client_api(run: Any) -> None:
    async def scenario(client: Any) -> None:
        await client.config.put("a/fps", 25)
        await client.rollouts.start("x", {"fps": 30}, sites=["a", "b"], soak=0.2, allow_silent="*")
        assert (await client.rollouts.drive("x")).phase == "done"
        assert (await client.config.get("b/fps")).value == 30
        await client.rollouts.rollback("x")
        await client.rollouts.drive("x")
        assert [each.key for each in await client.config.list("a/")] == ["a/fps"]
        assert (await client.config.get("a/fps")).value == 25
        assert (await client.config.get("b/fps")).changed == 0

    run(scenario)


KEYS = ["a/x", "a/y", "b/x", "b/y", "c/x", "c/y"]
EDITS = st.tuples(st.sampled_from(KEYS), st.sampled_from([None, b"1", b"2", b"7"]))


class ConcurrentEditors:
    """Other writers, which edit keys at any time and track the expected result."""

    def __init__(self, store: FakeStore) -> None:
        self.store = store
        self.there: Settings = {}

    def edit(self, key: str, value: bytes | None) -> None:
        if value is not None:
            self.store.apply(put_command(key, value, TEXT))
            self.there[key] = value, TEXT
        elif decode_delete(self.store.apply(delete_command(key))[1]).deleted:
            self.there.pop(key, None)


@pytest.mark.slow
@given(
    st.lists(EDITS, max_size=8),
    st.lists(st.none() | EDITS | st.sampled_from(["dies", "is cut off", "hears nothing"])),
    st.integers(0, 8),
)
def test_rollback_under_random_faults_undoes_only_its_own_changes(
    first: list[tuple[str, bytes | None]],
    happens: list[tuple[str, bytes | None] | str | None],
    turns: int,
) -> None:
    """Each fault or edit occurs between a driver's read and the command that depends on it."""
    coming = iter(happens)

    async def scenario() -> None:
        store = FakeStore()
        people = ConcurrentEditors(store)
        for edit in first:
            people.edit(*edit)
        clean = Rollouts(FakeConnection(store))
        await clean.start("r", {"x": "7"}, delete=["y"], sites=["a", "b", "c"], soak=0)
        for turn in count():
            if turn == turns:
                await clean.rollback("r")
            link = FakeConnection(store)
            link.before, link.after = partial(before, people), after
            try:
                rollout = await Rollouts(link).drive("r")
            except KeyboardInterrupt:
                continue  # another driver takes over
            if rollout.phase == "rolled back":
                break
        assert await settings(store) == people.there

    unheard: list[int] = []

    def before(people: ConcurrentEditors, number: int) -> None:
        match next(coming, None):
            case "dies":
                raise KeyboardInterrupt
            case "is cut off":
                lose_connection(number)
            case "hears nothing":
                unheard.append(number)
            case (str() as key, value):
                people.edit(key, value)

    def after(number: int) -> None:
        if unheard:
            lose_connection(unheard.pop())

    trio.run(scenario, clock=MockClock(autojump_threshold=0))


class SlowConnection(FakeConnection):
    """A connection that delays requests and responses randomly."""

    def __init__(self, store: FakeStore, rng: Random) -> None:
        super().__init__(store)
        self._rng = rng

    async def execute(self, machine: str, command: bytes) -> tuple[int, bytes]:
        await trio.sleep(self._rng.random())
        answer = await super().execute(machine, command)
        await trio.sleep(self._rng.random())
        return answer

    async def query(
        self, machine: str, query: bytes, *more: Any, **named: Any
    ) -> tuple[int, bytes]:
        await trio.sleep(self._rng.random())
        return await super().query(machine, query, *more, **named)


def run_seed(seed: int) -> None:
    """Run drivers, other writers and a rollback concurrently."""
    rng = Random(seed)

    async def scenario() -> None:
        store = FakeStore()
        people = ConcurrentEditors(store)
        for _ in range(rng.randrange(8)):
            people.edit(rng.choice(KEYS), rng.choice([None, b"1", b"7"]))
        clean = Rollouts(FakeConnection(store))
        await clean.start(
            "r",
            {"x": "7"},
            delete=["y"],
            sites=["a", "b", "c"],
            soak=rng.choice([0, 2]),
            allow_silent="*",
        )

        async def drive() -> None:
            while True:
                with trio.move_on_after(rng.random() * 60):
                    if (
                        await Rollouts(SlowConnection(store, rng)).drive("r")
                    ).phase == "rolled back":
                        return
                await trio.sleep(rng.random())

        async def edit() -> None:
            for _ in range(rng.randrange(12)):
                await trio.sleep(rng.random() * 5)
                people.edit(rng.choice(KEYS), rng.choice([None, b"1", b"2", b"7"]))

        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(drive)
            nursery.start_soon(edit)
            await trio.sleep(rng.random() * 40)
            await Rollouts(SlowConnection(store, rng)).rollback("r")
        assert await settings(store) == people.there, f"seed {seed}"

    trio.run(scenario, clock=MockClock(autojump_threshold=0))


@pytest.mark.slow
def test_concurrent_drivers_and_editors_never_lose_a_value() -> None:
    for seed in range(60):
        run_seed(seed)


@trio_test
async def test_single_string_is_accepted_for_a_list_of_sites_or_settings() -> None:
    store = FakeStore()
    await populate_sites(store, ["site-7"])
    rollouts = Rollouts(FakeConnection(store))
    begun = await rollouts.start("one", {}, delete="fps", sites="site-7", canary="site-7", soak=0)
    assert begun.sites == ("site-7",)
    await rollouts.drive("one")
    assert user_settings(await settings(store)) == {}
