"""The dashboard in a browser that stays open while nodes, sites and workers fail."""

from __future__ import annotations

import json
import math
import re
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio

import paxos
from paxos import cluster as cluster_file
from paxos.edge import follower, reporting
from paxos.edge.site import open_edge
from paxos.fleet import sites
from paxos.logging.setup import logger
from paxos.monitoring import dashboard, http
from paxos.monitoring.page import load_page
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.requests import node_spec, task_spec
from tests.browser import needs_browser
from tests.browser_tab import Tab, open_tab
from tests.cli.replicas import Replicas, replicas
from tests.edge.loopback import ANY_PORT, SCOPE, Cluster
from tests.monitoring.clusters import cluster, document
from tests.waiting import until
from transports.address import parse

pytestmark = [pytest.mark.slow, needs_browser]

HEALTHY = "All replicas are healthy."
HOUR_US = 3_600_000_000
PHONE_WIDTH = 360

HANGING_NODE = """
import sys, threading
import paxos
from tests.runtime.conftest import Ledger

class Hanging(Ledger):
    def apply(self, command, at):
        threading.Event().wait()

data, url, http = sys.argv[1:]
with paxos.blocking.open_node(
    data=data, url=url, peers=[url], http=http, machines={"hanging": Hanging}
) as node:
    print("ready", flush=True)
    sys.stdin.read()
    node.client.submit("hanging", b"hang")
"""
"""A node that applies an endless command once its standard input is closed."""


async def banner_kind(tab: Tab) -> str:
    return str(await tab.evaluate("document.getElementById('state').className"))


async def color(tab: Tab, selector: str) -> str:
    return str(await tab.evaluate(f"getComputedStyle(document.querySelector({selector!r})).color"))


def start_with_dashboard(nodes: Replicas, address: str) -> None:
    """Start three processes, of which node 1 serves the dashboard."""
    file = cluster_file.load(nodes.config)
    entries = (replace(file.nodes[0], http=address), *file.nodes[1:])
    nodes.config.write_text(cluster_file.dump(replace(file, nodes=entries)))
    nodes.start(1, 2, 3)


class StubNode:
    """Serves the real page, and a status that a test controls."""

    def __init__(self, status: dict[str, Any]) -> None:
        self.status = status
        self.fault = ""

    async def respond(self) -> http.Page:
        if self.fault == "hangs":
            await trio.sleep_forever()
        if self.fault == "fails":
            return http.Page(500, b"internal error")
        if self.fault != "is cached":
            self.status["time"] = time.time()
        return http.Page(200, json.dumps(self.status).encode(), "application/json")


@asynccontextmanager
async def stub_dashboard(port: int, directory: Path) -> AsyncIterator[tuple[StubNode, Tab]]:
    """Open the dashboard of a stub, which starts with the status of a healthy cluster."""
    async with cluster(port) as nodes:
        await nodes[0].client.config.put("site-7/fps", 25)
        await nodes[0].client.fleet.report("site-7")
        node = StubNode(await document(port, lambda told: told["fleets"] and not told["findings"]))

    async def page() -> http.Page:
        return load_page()

    server = http.HttpServer({"/": page, "/status.json": node.respond}, logger())
    async with trio.open_nursery() as nursery:
        url = await nursery.start(server.run, parse("http://127.0.0.1:0", "http"))
        async with open_tab(directory, url) as tab:
            await tab.wait_for(HEALTHY, "#state")
            yield node, tab
        nursery.cancel_scope.cancel()


@pytest.mark.gate
async def test_status_that_never_answers_shows_within_five_seconds(
    free_ports: list[int], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(http, "TIMEOUT_S", math.inf)
    async with stub_dashboard(free_ports[0], tmp_path) as (node, tab):
        node.fault = "hangs"
        # The page's clock runs for five seconds, and then stands still.
        await tab.call("Emulation.setVirtualTimePolicy", policy="advance", budget=5000)
        shown = await tab.wait_for("does not respond", "#state")
        assert "healthy" not in shown
        assert "paxos status" in shown
        assert await banner_kind(tab) == "bad"
        assert (await tab.evaluate("document.title")).startswith("(!) cluster")


@pytest.mark.parametrize("fault", ["hangs", "fails", "is cached"])
async def test_old_data_loses_its_colors_until_a_new_status_arrives(
    free_ports: list[int], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    monkeypatch.setattr(http, "TIMEOUT_S", math.inf)
    async with stub_dashboard(free_ports[0], tmp_path) as (node, tab):
        green = await color(tab, "td.leader")
        node.fault = fault
        assert "stale" in await tab.wait_for("health is unknown", "#state")
        assert await color(tab, "td.leader") == await color(tab, "#seen") != green
        node.fault = ""
        await tab.wait_for(HEALTHY, "#state")
        assert await color(tab, "td.leader") == green


async def test_frozen_peer_and_frozen_own_node_both_show(
    free_ports: list[int], tmp_path: Path
) -> None:
    address = f"127.0.0.1:{free_ports[0]}"
    with replicas(tmp_path / "cluster") as nodes:
        start_with_dashboard(nodes, address)
        async with open_tab(tmp_path, f"http://{address}/") as tab:
            await tab.wait_for(HEALTHY, "#state")
            nodes.running[3].send_signal(signal.SIGSTOP)
            assert HEALTHY not in await tab.wait_for("voter 3 is unreachable", "#state")
            nodes.running[3].send_signal(signal.SIGCONT)
            await tab.wait_for(HEALTHY, "#state")
            nodes.running[1].send_signal(signal.SIGSTOP)
            nodes.kill(2)
            await tab.wait_for("does not respond", "#state")
            assert await banner_kind(tab) == "bad"


SLOW_NODE = """
  const told = %s;
  let made = 0, expiresAt = 0;
  window.fetch = async () => {
    if (performance.now() >= expiresAt) {
      await new Promise(done => setTimeout(done, 1000 * %f));
      [told.time, told.cluster_id] = [told.time + 1, `document ${++made}`];
      expiresAt = performance.now() + 1000 * %f;
    }
    return { ok: true, json: async () => structuredClone(told) };
  };
  window.alarms = [];
  const box = document.getElementById("state");
  const watch = () => made > 1 && box.className === "bad" && alarms.push(box.textContent);
  new MutationObserver(watch).observe(box, { attributes: true });
"""
"""A node that waits for a frozen peer and then caches its status, on the page's own clock."""


async def test_node_that_waits_for_a_frozen_peer_is_not_called_silent(
    free_ports: list[int], tmp_path: Path
) -> None:
    async with stub_dashboard(free_ports[0], tmp_path) as (node, tab):
        times = dashboard.TIMEOUT_S, dashboard.CACHE_TTL_S
        await tab.evaluate(SLOW_NODE % (json.dumps(node.status), *times))
        await tab.call(
            "Emulation.setVirtualTimePolicy", policy="pauseIfNetworkFetchesPending", budget=60_000
        )
        await until(lambda: tab.evaluate("made >= 6"))
        assert await tab.evaluate("alarms.slice(0, 1)") == []


async def test_killed_own_node_leaves_no_green_leader(
    free_ports: list[int], tmp_path: Path
) -> None:
    address = f"127.0.0.1:{free_ports[0]}"
    with replicas(tmp_path / "cluster") as nodes:
        start_with_dashboard(nodes, address)
        async with open_tab(tmp_path, f"http://{address}/") as tab:
            await tab.wait_for(HEALTHY, "#state")
            green = await color(tab, "td.leader")
            nodes.kill(1)
            shown = await tab.wait_for("health is unknown", "#state")
            assert "stale" in shown and "paxos status" in shown
            assert await color(tab, "td.leader") == await color(tab, "#seen") != green


async def test_command_that_never_ends_shows(free_ports: list[int], tmp_path: Path) -> None:
    address, url = f"127.0.0.1:{free_ports[0]}", f"tcp://127.0.0.1:{free_ports[1]}"
    command = [sys.executable, "-c", HANGING_NODE, str(tmp_path / "data"), url, address]
    node = await trio.lowlevel.open_process(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    assert node.stdio is not None
    async with node.stdio:
        try:
            assert (await node.stdio.receive_some()).startswith(b"ready")
            async with open_tab(tmp_path, f"http://{address}/") as tab:
                await tab.wait_for(HEALTHY, "#state")
                await node.stdio.send_eof()
                assert "stuck in a command" in await tab.wait_for("does not respond", "#state")
                assert await banner_kind(tab) == "bad"
        finally:
            node.kill()
            with trio.CancelScope(shield=True):
                await node.wait()


async def test_dead_task_names_its_commands_and_a_stopped_worker_is_no_alarm(
    free_ports: list[int], tmp_path: Path
) -> None:
    url = f"http://127.0.0.1:{free_ports[0]}/"
    async with cluster(free_ports[0]) as nodes, open_tab(tmp_path, url) as tab:
        log = TaskLogClient(nodes[0].client)
        worker = (await log.register(node_spec("cam-3", "edge", lease=HOUR_US))).registration
        await log.submit([task_spec("t-1", "train")])
        (claim,) = (await log.claim("cam-3", worker, 1, HOUR_US)).claims
        await log.fail("t-1", claim.token, "exit status 1", retry=False)
        await log.leave("cam-3", worker)
        tables = await tab.wait_for("cam-3\tgone", "#tables")
        shown = await tab.wait_for("1 task is dead", "#state")
        assert "paxos task list --state dead" in shown
        assert "paxos task show ID" in shown
        assert "paxos config list" in tables
        assert not await tab.text("#tables .urgent")
        assert await banner_kind(tab) == "warning"


async def test_bad_site_turns_the_banner_red(free_ports: list[int], tmp_path: Path) -> None:
    url = f"http://127.0.0.1:{free_ports[0]}/"
    async with cluster(free_ports[0]) as nodes:
        await nodes[0].client.fleet.report("site-9", health="bad", detail="too hot")
        async with open_tab(tmp_path, url) as tab:
            assert "paxos fleet" in await tab.wait_for("bad health at 1 site", "#state")
            assert await banner_kind(tab) == "bad"


async def test_stopped_and_killed_edges_both_look_dead(
    free_ports: list[int], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reporting, "DEBOUNCE_S", 0.0)
    monkeypatch.setattr(reporting, "JITTER_S", 0.0)
    monkeypatch.setattr(follower, "STOP_TIMEOUT_S", 30.0)
    monkeypatch.setattr(dashboard, "SITES_TTL_S", 0.0)
    monkeypatch.setattr(dashboard, "TTL_TO_SCAN_TIME_RATIO", 0)
    monkeypatch.setattr(sites, "LAG_GRACE_PERIOD_S", 0.0)
    main, address = Cluster(tmp_path / "cluster"), f"127.0.0.1:{free_ports[0]}"
    main.file = replace(main.file, serving=replace(main.file.serving, http=address))

    def run_edge(site: str) -> Any:
        return open_edge([main.url], tmp_path / site, scope=[f"{site}/"], listen=ANY_PORT)

    async with main.up() as client, open_tab(tmp_path, f"http://{address}/") as tab:
        async with run_edge("killed"):
            async with run_edge("stopped"):
                await tab.wait_for("2 fine", "#tables")
            await client.config.put("stopped/fps", 25)
            monkeypatch.setattr(follower.Follower, "report_stop", AsyncMock())
        await tab.wait_for("offline at 2 sites", "#state")
        shown = await tab.text("#tables")
        assert re.search(r"killed\toffline\t0\t(\d+ s)\t\1\tits edge is not connected", shown)
        assert re.search(r"stopped\toffline\t0, not \d+\t(\d+ s)\t\1\tits edge was stopped", shown)
        assert "last seen" in shown
        assert await banner_kind(tab) == "bad"


async def test_offline_site_shows_how_long_it_is_offline_and_not_the_age_of_its_revision(
    free_ports: list[int], tmp_path: Path
) -> None:
    async with stub_dashboard(free_ports[0], tmp_path) as (node, tab):
        (site,) = node.status["fleets"]["config"]["sites"]
        now = time.time()
        site |= {"state": "offline", "since": now - 3e5, "state_since": now - 180}
        await tab.wait_for("offline", "#tables")
        assert await tab.text("[data-name=for]") == "3 min"


async def test_sites_from_an_old_scan_show_its_age(free_ports: list[int], tmp_path: Path) -> None:
    async with stub_dashboard(free_ports[0], tmp_path) as (node, tab):
        fleet = node.status["fleets"]["config"]
        fleet["time"] = math.floor(fleet["time"]) - 5 * 3600
        assert "1 fine, as of 5 h ago." in await tab.wait_for("5 h ago", "#tables")


async def test_suggested_commands_quote_their_arguments(
    free_ports: list[int], tmp_path: Path
) -> None:
    main, address = Cluster(tmp_path / "cluster"), f"127.0.0.1:{free_ports[0]}"
    scope = ["ann's $hop/"]
    async with (
        main.up(),
        open_edge([main.url], tmp_path / "edge", scope=scope, listen=ANY_PORT, http=address),
        open_tab(tmp_path, f"http://{address}/") as tab,
    ):
        command = await tab.wait_for("paxos config list", "#tables code")
        assert shlex.split(command)[3:5] == [*scope, "--endpoints"]


async def test_edge_dashboard_is_about_the_edge(free_ports: list[int], tmp_path: Path) -> None:
    main, address = Cluster(tmp_path / "cluster"), f"127.0.0.1:{free_ports[0]}"

    def run_edge() -> Any:
        return open_edge([main.url], tmp_path / "edge", scope=SCOPE, listen=ANY_PORT, http=address)

    async with open_tab(tmp_path, "about:blank") as tab:
        async with main.up(), run_edge() as edge:
            await tab.visit(f"http://{address}/")
            await tab.wait_for("This edge follows its cluster.", "#state")
            shown = await tab.text()
            assert await tab.text("h1") == "edge site-7"
            assert await banner_kind(tab) == "good"
            assert main.file.cluster in shown
            for internal in (edge.status()["cluster_id"], "leader", "node 1", "prefix"):
                assert internal not in shown
        async with run_edge() as edge:
            await edge.client.config.put("site-7/door", "open")
            await tab.wait_for("down (unreachable)\tunknown\t1\t", "#tables")
            assert "does not follow its cluster" in await tab.text("#state")
            assert await banner_kind(tab) == "bad"


async def test_selected_command_survives_refreshes_and_other_findings(
    free_ports: list[int], tmp_path: Path
) -> None:
    def finding(text: str, remedy: str) -> dict[str, object]:
        return {"text": text, "remedy": remedy, "is_urgent": True, "is_note": False}

    async with stub_dashboard(free_ports[0], tmp_path) as (node, tab):
        node.status["findings"] = [finding("late for 1 s", "run `paxos member remove 3` now")]
        await tab.wait_for("late for 1 s", "#state")
        await tab.evaluate(
            "getSelection().selectAllChildren(document.querySelector('#state code'))"
        )
        node.status["findings"][0]["text"] = "late for 3 s"
        await tab.wait_for("late for 3 s", "#state")
        node.status["findings"].insert(0, finding("disk full", "run `paxos snapshot`"))
        await tab.wait_for("disk full", "#state")
        assert await tab.evaluate("getSelection().toString()") == "paxos member remove 3"


async def test_page_opened_before_formation_follows_a_peer_list_cluster(
    free_ports: list[int], tmp_path: Path
) -> None:
    urls = [f"memory://{tmp_path.name}-{index}" for index in range(3)]
    address = f"127.0.0.1:{free_ports[0]}"
    stops = [trio.Event() for _ in urls]

    async def run_node(index: int) -> None:
        async with paxos.open_node(
            data=tmp_path / str(index),
            url=urls[index],
            peers=urls,
            http=None if index else address,
            builtins=True,
        ):
            await stops[index].wait()

    async def shows_wait() -> bool:
        if "This page needs JavaScript" not in await tab.evaluate("document.body?.innerHTML ?? ''"):
            await tab.visit(f"http://{address}/")  # the node did not listen yet
        return urls[2] in await tab.text("#state")

    async with trio.open_nursery() as nursery, open_tab(tmp_path, "about:blank") as tab:
        nursery.start_soon(run_node, 0)
        await until(shows_wait)
        nursery.start_soon(run_node, 1)
        nursery.start_soon(run_node, 2)
        await tab.wait_for(HEALTHY, "#state")
        stops[2].set()
        shown = await tab.wait_for("is unreachable", "#state")
        assert "same data directory, URL and peer list" in shown
        assert "--node" not in shown  # that option needs a cluster file
        nursery.cancel_scope.cancel()


async def test_banner_keeps_health_and_leader_beside_a_note(
    free_ports: list[int], tmp_path: Path
) -> None:
    async with stub_dashboard(free_ports[0], tmp_path) as (node, tab):
        nodes = node.status["nodes"]
        (leader,) = (each["node"] for each in nodes if each["role"] == "leader")
        note = {"text": "a note", "remedy": "", "is_urgent": False, "is_note": True}
        node.status["findings"] = [note]
        assert f"{HEALTHY} Node {leader} is the leader." in await tab.wait_for("a note", "#state")
        assert await banner_kind(tab) == "good"
        await tab.resize(PHONE_WIDTH, 640)
        bottom = "document.getElementById('state').getBoundingClientRect().bottom"
        assert await tab.evaluate(bottom) <= 640
        nodes.append({"node": 4, "url": "tcp://learner:1", "reachable": False})
        assert HEALTHY not in await tab.wait_for("3 of 4", "#state")


@pytest.mark.parametrize("width", [1100, 720, PHONE_WIDTH])
async def test_long_detail_breaks_no_other_column_and_does_not_widen_the_page(
    free_ports: list[int], tmp_path: Path, width: int
) -> None:
    async with stub_dashboard(free_ports[0], tmp_path) as (node, tab):
        await tab.resize(width)
        (site,) = node.status["fleets"]["config"]["sites"]
        site |= {"site": "store-9", "state": "changing", "detail": "x" * 300 + " so hot" * 100}
        await tab.wait_for("so hot", "#tables")
        lines = await tab.evaluate(
            """[...document.querySelectorAll('[data-name=site], [data-name=state]')].map(cell => {
                const range = new Range();
                range.selectNodeContents(cell.firstChild);
                return range.getClientRects().length;
            })"""
        )
        assert lines == [1, 1]
        assert await tab.evaluate("document.documentElement.scrollWidth") <= width


def luminance(css_color: str) -> float:
    """Return the relative luminance that WCAG defines."""
    channels = (int(each) / 255 for each in re.findall(r"\d+", css_color))
    linear = (c / 12.92 if c <= 0.04045 else ((c + 0.055) / 1.055) ** 2.4 for c in channels)
    return math.sumprod((0.2126, 0.7152, 0.0722), linear)


async def test_text_colors_have_enough_contrast_in_both_schemes(
    free_ports: list[int], tmp_path: Path
) -> None:
    async with stub_dashboard(free_ports[0], tmp_path) as (node, tab):
        finding = {"text": "late", "remedy": "wait", "is_note": False}
        node.status["findings"] = [finding | {"is_urgent": each} for each in (True, False)]
        assert "2 problems need attention" in await tab.wait_for("late", "#state")
        # The banner's background, which is closer to the text than the page's.
        for scheme, background in (("light", "247 247 247"), ("dark", "26 26 26")):
            feature = {"name": "prefers-color-scheme", "value": scheme}
            await tab.call("Emulation.setEmulatedMedia", features=[feature])
            for selector in ("#seen", "th", "td.leader", "li.urgent", "li.warning"):
                dark, light = sorted(map(luminance, (background, await color(tab, selector))))
                assert (light + 0.05) / (dark + 0.05) >= 4.5, (scheme, selector)
