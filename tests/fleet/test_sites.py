"""Site status: reported against desired settings, computed from the replicated state alone."""

from __future__ import annotations

import random
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from trio.testing import MockClock, trio_test

from paxos.fleet import fleet, sites
from paxos.fleet.fleet import Fleet
from paxos.fleet.key_layout import is_setting_key, parse_report_key, probe_key, report_key
from paxos.fleet.reports import EdgeReport, ProgramReport, values_match
from paxos.fleet.sync_status import SyncStatus, SyncStatusIndex, compute_sync_status
from statemachines.edge_config.client import EdgeConfigClient, Put, RequestInvalid
from statemachines.edge_config.format import JSON, TEXT
from tests.client.flavors import FLAVORS
from tests.fleet.fake_store import EPOCH, FakeConnection, FakeStore


@pytest.fixture(autouse=True)
def replicated_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let this machine's clock agree with that of ``FakeStore``."""
    clock = SimpleNamespace(
        time=lambda: EPOCH / 1e6 + trio.current_time(), monotonic=trio.current_time
    )
    monkeypatch.setattr(fleet, "time", clock)
    monkeypatch.setattr(sites, "time", clock)


class FakeFleet:
    """A store with sites whose edges report on demand."""

    def __init__(self) -> None:
        self.link = FakeConnection(FakeStore())
        self.store = EdgeConfigClient(self.link)
        self.fleet = Fleet(self.link)

    async def put(self, **values: str) -> None:
        for key, value in values.items():
            await self.store.put(key.replace("__", "/"), value.encode(), TEXT)

    async def edge(self, site: str, *more: str, name: str = "e1") -> None:
        """Report as an edge that is up to date."""
        scope = (f"{site}/", *more)
        items = [item async for item in self.store.items()]
        holding = SyncStatusIndex((item.key, item.mod_revision) for item in items).scope_status(
            scope
        )
        through = (await self.store.stats()).revision
        report = EdgeReport(holding, through, scope, 0.0, 0.5)
        await self.store.put(report_key(site, name, is_edge=True), report.encode(), JSON)

    async def states(self) -> dict[str, str]:
        return {site.name: site.state for site in await self.fleet.sites()}


@trio_test
async def test_site_missing_a_change_is_lagging_after_a_grace_period(
    autojump_clock: MockClock,
) -> None:
    world = FakeFleet()
    await world.put(a__fps="25", b__fps="25", defaults__codec="h264")
    await world.edge("a", "defaults/")
    await world.edge("b")
    assert await world.states() == {"a": "fine", "b": "fine"}
    await world.put(defaults__codec="av1")
    assert await world.states() == {"a": "changing", "b": "fine"}
    await trio.sleep(300)
    (late, _) = await world.fleet.sites()
    assert (late.name, late.state, late.revision, late.wanted) == ("a", "lags", 3, 6)
    assert late.since == EPOCH / 1e6
    await world.edge("a", "defaults/")
    assert await world.states() == {"a": "fine", "b": "fine"}
    await world.store.delete("b/fps")
    assert await world.states() == {"b": "lags", "a": "fine"}


@trio_test
async def test_unhealthy_sites_sort_first_and_drift_shows_the_desired_value(
    autojump_clock: MockClock,
) -> None:
    world = FakeFleet()
    await world.put(a__cam__fps="25", defaults__codec="h264", b__defaults__codec="av1")
    report = world.fleet.report
    assert await report("a", runs={"cam/fps": 25, "cam/codec": "h264", "version": "2.1"})
    assert await report("b", runs={"cam/codec": "h264"}, detail="as always")
    assert await report("c/", health="bad", detail="lens is dirty")
    ill, drifted, fine = await world.fleet.sites()
    assert (ill.name, ill.state, ill.health, ill.detail) == ("c", "bad", "bad", "lens is dirty")
    assert (drifted.name, drifted.state) == ("b", "drifts")
    assert [(each.name, each.wanted, each.runs) for each in drifted.drifts] == [
        ("cam/codec", "av1", "h264")
    ]
    assert (fine.name, fine.state, fine.revision) == ("a", "fine", None)
    assert fine.runs["version"] == "2.1"
    assert [site.name for site in await world.fleet.sites("b")] == ["b"]


@trio_test
async def test_health_reports_are_deduplicated_and_throttled_except_new_failures(
    autojump_clock: MockClock,
) -> None:
    world = FakeFleet()
    report = world.fleet.report
    assert await report("a")
    assert await report("a")
    assert world.link.commands == 1
    assert await report("a", health="bad")  # at once
    assert not await report("a")
    assert not await report("a", health="bad", detail="still")
    assert world.link.commands == 2
    await trio.sleep(61)
    assert await report("a")
    assert await report("a", program="other", health="bad")
    assert world.link.commands == 4
    assert await world.states() == {"a": "bad"}
    assert await world.fleet.forget("a") == 2
    assert await world.states() == {}


@trio_test
async def test_health_report_is_accepted_from_a_client_with_a_wrong_clock() -> None:
    world = FakeFleet()
    assert await world.fleet.report("a")
    with mock.patch.object(fleet, "time", SimpleNamespace(time=lambda: 0.0, monotonic=lambda: 0.0)):
        assert await world.fleet.report("a", detail="the battery is new")


@pytest.mark.parametrize(
    ("options", "told"),
    [
        ({"health": "ill"}, "health must be 'ok' or 'bad', not 'ill'"),
        ({"program": "a/b"}, "a program name must not contain a slash: 'a/b'"),
        ({"program": ""}, "invalid report key for '' at 'a': "),
        ({"runs": {"fps": b"25"}}, "the value is not JSON"),
        (
            {"detail": "x" * 20_000},
            "too long: the limit is 16384; store large values in separate keys",
        ),
    ],
)
@trio_test
async def test_invalid_report_is_rejected_before_any_write(
    options: dict[str, Any], told: str
) -> None:
    world = FakeFleet()
    with pytest.raises(RequestInvalid) as refused:
        await world.fleet.report("a", **options)
    assert told in str(refused.value)
    assert world.link.commands == 0


@trio_test
async def test_state_is_dated_from_its_cause_and_offline_outranks_lag(
    autojump_clock: MockClock,
) -> None:
    world = FakeFleet()
    await world.put(bad__fps="25", late__fps="25", stopped__fps="25")
    for site in ("bad", "late", "stopped"):
        await world.edge(site)
    await trio.sleep(660)
    await world.fleet.report("bad", health="bad")
    last = EdgeReport(SyncStatus(3, 1), 6, ("stopped/",), 660.0, 0.5, stopped=True)
    await world.store.put(report_key("stopped", "e1", is_edge=True), last.encode(), JSON)
    await world.put(late__fps="30", stopped__fps="30")
    await trio.sleep(300)
    found = await world.fleet.sites()
    assert [site.state for site in found] == ["bad", "offline", "lags"]
    assert {(site.since, site.state_since) for site in found} == {(EPOCH / 1e6, EPOCH / 1e6 + 660)}


@trio_test
async def test_site_without_an_edge_is_unknown_once_its_latest_report_is_old(
    autojump_clock: MockClock,
) -> None:
    world = FakeFleet()
    await world.fleet.report("a")
    await world.fleet.report("b", health="bad")
    await trio.sleep(sites.REPORT_AGE_MAX_S - 1)
    assert await world.states() == {"a": "fine", "b": "bad"}
    await trio.sleep(2)
    assert await world.fleet.report("a")
    assert world.link.commands == 2  # an idle program still writes nothing
    assert [(each.state, each.seen, each.unknown_reason) for each in await world.fleet.sites()] == [
        (state, EPOCH / 1e6, sites.NO_RECENT_REPORT) for state in ("bad", "unknown")
    ]
    await world.fleet.report("a", detail="12:00")
    assert await world.states() == {"a": "fine", "b": "bad"}


@trio_test
async def test_program_that_ignores_a_probe_makes_its_site_unknown_although_the_edge_reports(
    autojump_clock: MockClock,
) -> None:
    world = FakeFleet()
    for program in ("live", "dead"):
        await world.fleet.report("a", program=program)
    await trio.sleep(1)
    await world.store.put(probe_key("a"), b"x", TEXT)
    await world.fleet.report("a", program="live")
    await world.edge("a")
    assert await world.states() == {"a": "fine"}
    await trio.sleep(200)
    (site,) = await world.fleet.sites()
    assert (site.state, site.unknown_reason.split()[-2:]) == ("unknown", ["program", "dead"])
    await world.fleet.report("a", program="dead")
    assert await world.states() == {"a": "fine"}


@trio_test
async def test_malformed_reports_are_ignored() -> None:
    world = FakeFleet()
    for number, value in enumerate(
        [b"", b"[]", b"{}", b'{"scope": []}', b'{"health": 1}', b"\xff"]
    ):
        await world.store.put(report_key("a", f"{number}", is_edge=True), value)
        await world.store.put(report_key("a", f"{number}", is_edge=False), value)
    assert await world.fleet.sites() == ()


@trio_test
async def test_second_site_listing_fetches_only_changed_values() -> None:
    world = FakeFleet()
    for number in range(30):
        await world.fleet.report(f"site-{number:02}")
    asked = []
    read_many = world.link.read_many

    async def counted(machine: str, queries: Any, **options: Any) -> Any:
        asked.append(len(queries))
        return await read_many(machine, queries, **options)

    with mock.patch.object(world.link, "read_many", counted):
        first = await world.fleet.sites()
        assert await world.fleet.sites() == first
        await world.fleet.report("site-07", health="bad")
        assert (await world.fleet.sites())[0].name == "site-07"
    assert asked == [30, 1]


@pytest.mark.parametrize("run", FLAVORS.values(), ids=FLAVORS)
def test_fleet_works_with_every_client_api(run: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(client: Any) -> None:
        assert await client.fleet.report("site-7", health="bad", runs={"fps": 25})
        (site,) = await client.fleet.sites()
        assert (site.name, site.state, site.runs) == ("site-7", "bad", {"fps": 25})
        assert await client.fleet.forget("site-7") == 1

    monkeypatch.undo()
    run(scenario)


@pytest.mark.parametrize(
    ("wanted", "runs", "same"),
    [
        (25, "25", True),
        ("25", 25, True),
        ("h264", "h264", True),
        ("h264", "h265", False),
        ([1, 2], "[1, 2]", True),
        (b"\xff", "x", False),
    ],
)
def test_setting_comparison_treats_equivalent_text_and_json_as_equal(
    wanted: Any, runs: Any, same: bool
) -> None:
    assert values_match(wanted, runs) is same


@pytest.mark.parametrize("site", ["", "site-7", "eu/site-7"])
@pytest.mark.parametrize("is_edge", [True, False])
def test_report_key_encodes_the_site_and_the_reporter(site: str, is_edge: bool) -> None:
    key = report_key(site, "x", is_edge=is_edge)
    assert parse_report_key(key) == (site, is_edge, "x")
    assert not is_setting_key(key)


def test_reports_round_trip() -> None:
    edge = EdgeReport(SyncStatus(3, 2), 9, ("a/", "b/"), 1.5, None)
    assert EdgeReport.decode(edge.encode()) == edge
    program = ProgramReport("bad", "lens", {"fps": 25})
    assert ProgramReport.decode(program.encode()) == program


@given(st.lists(st.tuples(st.sampled_from("abcd"), st.booleans()), max_size=12), st.data())
def test_sync_statuses_are_equal_only_for_equal_states(
    changes: list[tuple[str, bool]], data: st.DataObject
) -> None:
    states: list[dict[str, int]] = [{}]
    for revision, (key, is_put) in enumerate(changes, 1):
        state = dict(states[-1])
        if is_put:
            state[key] = revision
        else:
            state.pop(key, None)
        states.append(state)
    one, other = data.draw(st.sampled_from(states)), data.draw(st.sampled_from(states))
    assert (compute_sync_status(one.items()) == compute_sync_status(other.items())) is (
        one == other
    )


@given(st.sets(st.text("ab/.\U0010ffff", min_size=1, max_size=4)), st.text("ab/", max_size=3))
def test_sync_status_of_a_prefix_covers_only_matching_keys(keys: set[str], prefix: str) -> None:
    names = [(key, number) for number, key in enumerate(sorted(keys), 1)]
    expected = compute_sync_status(name for name in names if name[0].startswith(prefix))
    assert SyncStatusIndex(names).scope_status([prefix]) == expected


@pytest.mark.slow
@trio_test
async def test_thousand_sites_with_hundred_keys_each_are_read_in_seconds() -> None:
    world = FakeFleet()
    rng = random.Random(1)
    for site in range(1000):
        entries = [Put(f"site-{site}/{each}/fps", b"%d" % rng.randrange(60)) for each in range(100)]
        await world.store.transaction([], entries)
        await world.fleet.report(f"site-{site}", runs={"5/fps": "30"})
    with trio.fail_after(30):
        assert len(await world.fleet.sites()) == 1000


@trio_test
async def test_new_edge_supersedes_the_earlier_ones_of_its_site_until_they_report_again() -> None:
    world = FakeFleet()
    await world.edge("a", name="old")
    await world.edge("b")
    await world.put(a__fps="25", b__fps="25")
    await world.edge("a", name="new")
    assert await world.states() == {"a": "fine", "b": "changing"}
    await world.edge("a", name="old")
    await world.put(a__fps="30")
    await world.edge("a", name="new")
    assert (await world.states())["a"] == "changing"
