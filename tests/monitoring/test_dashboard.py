"""The cluster dashboard: its JSON document, and its rendering in a browser."""

from __future__ import annotations

from pathlib import Path

import httpx
import pytest

from paxos import CommandFailed, OutcomeUnknown, typed
from paxos.errors import RequestForbidden, RequestRefused
from paxos.monitoring import dashboard, findings
from statemachines.edge_config.client import EdgeConfigClient
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.requests import node_spec, task_spec
from tests.archive import bank
from tests.browser import needs_browser
from tests.browser_tab import open_tab
from tests.monitoring.clusters import DivergentLedger, cluster, document

HOSTILE = "<img/src=x/onerror=alert(1)>"


async def test_dashboard_lists_replicas_workers_and_config_stores(free_ports: list[int]) -> None:
    async with cluster(free_ports[0]) as nodes:
        await nodes[0].client.config.put("site-7/fps", 25)
        log = TaskLogClient(nodes[0].client)
        await log.register(node_spec("cam-3", "edge", lease=3_600_000_000))
        told = await document(
            free_ports[0], lambda told: told["tasks"]["tasks"]["nodes"] and not told["findings"]
        )
    assert [node["reachable"] for node in told["nodes"]] == [True, True, True]
    assert told["findings"] == []
    assert told["asked"] == 1
    assert told["configurations"] == {"config": {"keys": 1, "revision": 1}}
    (worker,) = told["tasks"]["tasks"]["nodes"]
    assert worker == {"name": "cam-3", "state": "live", "drained": False, "claimed": 0, "queued": 0}
    assert told["tasks"]["tasks"]["states"]["ready"] == 0


async def test_task_backlog_appears_in_dashboard_and_metrics(free_ports: list[int]) -> None:
    async with cluster(free_ports[0]) as nodes, httpx.AsyncClient() as http:
        specs = [task_spec(name, "train", labels={"gpu": "yes"}) for name in "ab"]
        await TaskLogClient(nodes[0].client).submit(specs)
        told = await document(free_ports[0], lambda told: told["tasks"]["tasks"]["backlog"])
        metrics = (await http.get(f"http://127.0.0.1:{free_ports[0]}/metrics")).text
    (row,) = told["tasks"]["tasks"]["backlog"]
    assert (row["kind"], row["labels"], row["ready"]) == ("train", "gpu=yes", 2)
    labels = '{kind="train",labels="gpu=yes",machine="tasks",node_kind="any"}'
    assert f"paxos_tasks_ready{labels} 2.0" in metrics
    assert f"paxos_tasks_oldest_ready_seconds{labels}" in metrics


async def test_dashboard_lists_sites_and_their_config_drift(
    free_ports: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dashboard, "SITES_TTL_S", 0.0)
    monkeypatch.setattr(dashboard, "TTL_TO_SCAN_TIME_RATIO", 0)
    async with cluster(free_ports[0]) as nodes:
        client = nodes[0].client
        await client.config.put("site-7/fps", 25)
        await client.fleet.report("site-7", runs={"fps": 30})
        await client.fleet.report("site-8")
        told = await document(
            free_ports[0],
            lambda told: len(told["fleets"].get("config", {"sites": ()})["sites"]) == 2,
        )
        revision = (await client.config.list()).revision
    fleet = told["fleets"]["config"]
    assert fleet["states"] == {"drifts": 1, "fine": 1}
    assert [site["site"] for site in fleet["sites"]] == ["site-7", "site-8"]
    assert fleet["sites"][0]["drifts"] == [{"name": "fps", "wanted": 25, "runs": 30}]
    assert revision == 3  # looking changed nothing


@pytest.mark.slow
async def test_dashboard_reports_an_unreachable_voter_with_a_fix(free_ports: list[int]) -> None:
    async with cluster(free_ports[0], running=2):
        told = await document(free_ports[0], lambda told: len(told["findings"]) == 1)
    (lost,) = told["findings"]
    assert lost["text"].startswith("voter 3 is unreachable at memory://")
    assert "paxos serve --node 3" in lost["remedy"]
    assert lost["is_urgent"]


@pytest.mark.slow
async def test_dashboard_reports_data_hidden_by_the_acl(
    free_ports: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refused(*_: object) -> None:
        raise RequestForbidden("not allowed: node 1 may not read in config; grant it", 0)

    monkeypatch.setattr(EdgeConfigClient, "stats", refused)
    async with cluster(free_ports[0]):
        told = await document(free_ports[0], lambda told: len(told["findings"]) == 1)
    (finding,) = told["findings"]
    assert finding["text"].startswith("config is not shown: not allowed")
    assert finding["remedy"] == "grant it"
    assert told["configurations"] == {}


def test_findings_name_a_state_machine_that_is_not_the_default() -> None:
    (dead,) = findings.check_tasks("jobs", {"dead": 2})
    assert "`paxos task list --state dead --machine jobs`" in dead.remedy
    (held,) = findings.check_sites("settings", {"held": 1, "changing": 1, "fine": 5})
    assert "`paxos fleet --machine settings`" in held.remedy
    assert "`paxos edge queue`" in held.remedy


async def test_store_that_cannot_be_read_is_a_finding(
    free_ports: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refused(*_: object) -> None:
        raise RequestRefused("fetching a snapshot")

    monkeypatch.setattr(EdgeConfigClient, "stats", refused)
    async with cluster(free_ports[0]):
        told = await document(free_ports[0], lambda told: told["findings"])
    assert told["findings"][-1]["text"] == "config is not shown: fetching a snapshot"


async def test_dashboard_lists_divergence_first(free_ports: list[int]) -> None:
    machines = lambda node: {"ledger": DivergentLedger(node)}  # noqa: E731
    async with cluster(free_ports[0], machines) as nodes:
        with pytest.raises(OutcomeUnknown, match="disagree"):
            await nodes[0].client.submit("ledger", b"x")
        told = await document(free_ports[0], lambda told: "DIFFER" in str(told["findings"]))
    assert told["findings"][0]["text"].startswith("STATES DIFFER: nodes ")
    assert told["configurations"] == told["tasks"] == {}


@pytest.mark.slow
@needs_browser
async def test_browser_renders_the_dashboard_and_escapes_user_text(
    free_ports: list[int], tmp_path: Path
) -> None:
    url = f"http://127.0.0.1:{free_ports[0]}/"
    async with cluster(free_ports[0], running=2) as nodes:
        await TaskLogClient(nodes[0].client).register(
            node_spec(HOSTILE, "edge", lease=3_600_000_000)
        )
        await nodes[0].client.fleet.report("site-7", detail=HOSTILE)
        await document(free_ports[0], lambda told: bool(told["tasks"]["tasks"]["nodes"]))
        async with open_tab(tmp_path, url) as tab:
            await tab.wait_for("voter 3 is unreachable", "#state")
            await tab.wait_for("leader", "#tables")
            assert (await tab.wait_for("site-7", "#tables")).count(HOSTILE) == 2
            assert await tab.evaluate("document.images.length") == 0


def half_deployed_bank(node: int) -> dict[str, object]:
    return {"bank": bank.both_versions() if node == 3 else bank.machine()}


@pytest.mark.parametrize(
    "in_browser", [False, pytest.param(True, marks=[pytest.mark.slow, needs_browser])]
)
async def test_dashboard_leads_with_the_users_machines_and_shows_no_values(
    free_ports: list[int], tmp_path: Path, *, in_browser: bool
) -> None:
    async with cluster(free_ports[0], half_deployed_bank) as nodes:
        client = typed.Client(nodes[0].client, "bank")
        await client.submit(bank.Add("ann@example.org", 5))
        with pytest.raises(CommandFailed):
            await client.submit(bank.Add("ann@example.org", 0))
        told = await document(free_ports[0], lambda told: len(told["commands"]) == 3)
        if in_browser:
            url = f"http://127.0.0.1:{free_ports[0]}/"
            async with open_tab(tmp_path, url) as tab:
                top = await tab.wait_for("Mixed code", "#machines")
            for text in (
                "bank\t1 (2 is waiting)",
                "money\xa01",
                "\t1 of ",
                "paxos inspect --since",
            ):
                assert text in top
    assert told["machines"] == {"bank": {"version": 1, "newest": 2, "dictionaries": {"money": 1}}}
    assert list(told["code"].values()) == [[1, 2], [3]]
    assert sum(each["rejected"] for each in told["commands"].values()) == 1
    assert "ann@" not in str(told)
