"""What operators and programs can see of an edge: status, endpoints, results, the fleet table."""

from __future__ import annotations

import asyncio
import time
from functools import partial
from urllib.request import ProxyHandler, build_opener

import pytest
import trio
from click.testing import CliRunner
from trio.lowlevel import current_trio_token
from trio.testing import trio_test

from paxos import blocking, service
from paxos.cli.cluster.status import status
from paxos.cli.fleet.table import fleet
from paxos.cli.member.listing import list_
from paxos.edge import follower, reporting
from paxos.edge.site import open_edge
from paxos.testing.processes import free_base_port
from tests.edge.loopback import ANY_PORT, SCOPE, Cluster, wait_for_value
from tests.waiting import until


@pytest.fixture(autouse=True)
def hasty(monkeypatch):
    monkeypatch.setattr(follower, "CONNECT_TIMEOUT_S", 0.3)
    monkeypatch.setattr(follower, "RETRY_MIN_S", 0.02)
    monkeypatch.setattr(follower, "RETRY_MAX_S", 0.05)
    monkeypatch.setattr(reporting, "DEBOUNCE_S", 0.0)
    monkeypatch.setattr(reporting, "JITTER_S", 0.0)


async def run(command, url, *arguments):
    arguments = [*arguments, "--endpoints", url]
    return await trio.to_thread.run_sync(CliRunner().invoke, command, arguments)


async def page(where, path):
    def fetch():
        with build_opener(ProxyHandler({})).open(f"http://{where}{path}") as response:
            return response.read().decode()

    return await trio.to_thread.run_sync(fetch)


@pytest.mark.slow
@trio_test
async def test_offline_edge_shows_its_uplink_staleness_and_pending_writes(tmp_path):
    main, http = Cluster(tmp_path / "cluster"), f"127.0.0.1:{free_base_port(1)}"

    def opening():
        return open_edge([main.url], tmp_path / "edge", scope=SCOPE, listen=ANY_PORT, http=http)

    async with main.up(), opening():
        pass
    async with opening() as edge:
        config = edge.client.config
        attempt = await config.compare_and_set("site-7/owner", 0, "me")
        assert (attempt.succeeded, attempt.pending) == (True, True)
        assert (await config.put("site-7/door", "open")).pending
        assert (await config.delete("site-7/door")).pending
        assert (await config.get("site-7/owner")).pending
        assert not (await config.compare_and_set("site-7/owner", 0, "you")).pending
        await until(lambda: edge.status()["edge"]["trouble"])
        shown = await run(status, edge.url, "--check")
        assert shown.exit_code == 1
        assert "edge site-7: it does not follow its cluster" in shown.stderr
        assert shown.stdout.splitlines()[1].split()[2:7] == (
            ["down", "(unreachable)", str(edge.status()["edge"]["revision"]), "unknown", "3"]
        )
        assert await page(http, "/healthz") == (
            "ok\nuplink: down (unreachable)\nstaleness: unknown\npending writes: 3\n"
        )
        assert await page(http, "/readyz") == "ready\n"
        assert {
            "paxos_edge_connected 0.0",
            "paxos_edge_staleness_seconds +Inf",
            "paxos_edge_pending_writes 3.0",
        } <= set((await page(http, "/metrics")).splitlines())
        async with main.up() as client:
            await until(lambda: edge.status()["edge"]["pending_writes"] == 0)
            await until(lambda: edge.status()["edge"]["connected"])
            assert not (await client.config.get("site-7/owner")).pending
            assert (await run(status, edge.url, "--check")).exit_code == 0
            assert "paxos_edge_connected 1.0" in await page(http, "/metrics")
            assert edge.status()["edge"]["age_s"] is not None


@trio_test
async def test_edge_advertises_the_url_on_which_it_listens(tmp_path):
    async with (
        Cluster(tmp_path / "cluster").up() as client,
        open_edge(client.urls, tmp_path / "edge", scope=SCOPE, listen=ANY_PORT) as edge,
        service.open_client([edge.url]) as program,
    ):
        await program.config.get("site-7/fps")
        assert program.urls == (edge.url,)
        assert [each["url"] for each in edge.status()["configuration"]["members"]] == [edge.url]
        assert edge.url in (await run(list_, edge.url)).stdout


@pytest.mark.slow
@trio_test
async def test_fleet_shows_a_stopped_or_silent_edge_as_offline(tmp_path, monkeypatch):
    monkeypatch.setattr(follower, "STOP_TIMEOUT_S", 30.0)
    async with Cluster(tmp_path / "cluster").up() as client:

        async def state_becomes(wanted):
            async def has_state():
                return [site.state for site in await client.fleet.sites()] == [wanted]

            await until(has_state, f"the site is {wanted}")

        for _ in range(2):
            async with open_edge(
                client.urls, tmp_path / "edge", scope=SCOPE, listen=ANY_PORT
            ) as edge:
                await state_becomes("fine")
                await client.config.put("site-7/.edge/wake", 1)  # the edge has seen its own report
                await wait_for_value(edge.client, "site-7/.edge/wake", 1)
                with monkeypatch.context() as later:
                    now = time.time()
                    later.setattr(
                        "paxos.fleet.sites.time", Clock(now + 3 * reporting.HEARTBEAT_INTERVAL_S)
                    )
                    await state_becomes("offline")
            (site,) = await client.fleet.sites()
            assert (site.state, site.seen) == ("offline", site.told)
        header, row, _ = (await run(fleet, client.urls[0])).stdout.splitlines()
        assert "last seen" in header
        assert row.split()[:2] == ["site-7", "offline"]


def run_edge_in_threads(body, *arguments, **options):
    with blocking.open_edge(*arguments, **options) as edge:
        body(edge.url)


def run_edge_in_asyncio(body, *arguments, **options):
    async def main():
        async with open_edge(*arguments, **options) as edge:
            await asyncio.to_thread(body, edge.url)

    asyncio.run(main())


def run_edge_until_cancelled(body, *arguments, **options):
    """Stop the edge as ``paxos edge`` does after SIGTERM."""

    async def main():
        with trio.CancelScope() as scope:
            async with open_edge(*arguments, **options) as edge:
                await trio.to_thread.run_sync(body, edge.url)
                scope.cancel()
                await trio.sleep_forever()

    trio.run(main)


@pytest.mark.slow
@pytest.mark.parametrize(
    "run_edge", [run_edge_in_threads, run_edge_in_asyncio, run_edge_until_cancelled]
)
@trio_test
async def test_edge_reports_its_stop_and_no_outage(tmp_path, monkeypatch, caplog, run_edge):
    monkeypatch.setattr(follower, "STOP_TIMEOUT_S", 30.0)
    async with Cluster(tmp_path / "cluster").up() as client:

        async def states():
            return [site.state for site in await client.fleet.sites()]

        async def has_reported():
            return await states() == ["fine"]

        async def wait_for_report(url):
            await until(has_reported, "the edge has reported")
            await client.config.put("site-7/.edge/wake", 1)  # the edge has seen its own report
            async with service.open_client([url]) as program:
                await wait_for_value(program, "site-7/.edge/wake", 1)
            caplog.clear()

        body = partial(trio.from_thread.run, wait_for_report, trio_token=current_trio_token())
        await trio.to_thread.run_sync(
            partial(run_edge, body, client.urls, tmp_path / "edge", scope=SCOPE, listen=ANY_PORT)
        )
        assert await states() == ["offline"]
        assert "cluster not reached" not in caplog.text


class Clock:
    def __init__(self, now):
        self.time = lambda: now
