"""The monitoring port has no authentication, so that of a secure cluster shows no stored values."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio

import paxos
import transports
from paxos import cluster as cluster_file
from paxos import service
from paxos.client.access import Access
from paxos.cluster import ClusterFile
from paxos.core.acl import Grant
from paxos.edge.site import open_edge
from paxos.monitoring import dashboard
from paxos.net.peer_identity import Role
from paxos.security.authority import Authority
from paxos.testing.processes import free_base_port
from statemachines.edge_config.kv.client import KvClient
from statemachines.edge_config.kv.types import Put
from statemachines.edge_config.machine import EdgeConfig
from statemachines.task_log.machine import TaskLog
from tests.browser import Browser, needs_browser
from tests.monitoring.clusters import DivergentLedger, document

SECRET = "hunter2"


@pytest.fixture(autouse=True)
def fresh_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("CACHE_TTL_S", "SITES_TTL_S", "TTL_TO_SCAN_TIME_RATIO"):
        monkeypatch.setattr(dashboard, name, 0)


def bootstrap(directory: Path, replicas: int = 1, setting: str = "") -> tuple[ClusterFile, int]:
    """Return a secure cluster's file, and the monitoring port of node 1."""
    port = free_base_port(2 * replicas)
    file = cluster_file.bootstrap_cluster(
        directory / "c",
        replicas=replicas,
        machines={"config": "statemachines.edge_config:EdgeConfig"},
        base_port=port,
        secure=True,
        http=f"127.0.0.1:{port + replicas}",
    )
    file.path.write_text(file.path.read_text() + setting)  # [serving] is the last table
    return cluster_file.load(file.path), port + replicas


@asynccontextmanager
async def with_secrets(file: ClusterFile) -> AsyncIterator[paxos.Client]:
    machines = {"config": EdgeConfig(), "tasks": TaskLog()}
    async with (
        service.run_from_file(file, 1, service.StartOptions(machines=machines)),
        paxos.open_client(file) as client,
    ):
        await client.config.put("site-1/password", f"new {SECRET}")
        runs = {"password": f"old {SECRET}", "other": {"nested": SECRET}}
        await client.fleet.report("site-1", runs=runs, detail=f"cannot log in with {SECRET}")
        yield client


async def all_pages(port: int) -> str:
    async with httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}") as client:
        paths = ("/", "/status.json", "/metrics", "/healthz", "/readyz")
        return "".join([(await client.get(path)).text for path in paths])


async def first_site(port: int) -> dict[str, Any]:
    return (await document(port, lambda told: bool(told["fleets"])))["fleets"]["config"]["sites"][0]


@pytest.mark.slow
async def test_secure_cluster_reports_config_drift_with_values_redacted(tmp_path: Path) -> None:
    file, port = bootstrap(tmp_path)
    async with with_secrets(file):
        site = await first_site(port)
        assert SECRET not in await all_pages(port)
    assert (site["site"], site["state"], site["detail"]) == ("site-1", "drifts", "(hidden)")
    assert site["drifts"] == [{"name": "password", "wanted": "(hidden)", "runs": "(hidden)"}]
    assert site["runs"] == {"password": "(hidden)", "other": "(hidden)"}


async def test_http_values_setting_disables_redaction(tmp_path: Path) -> None:
    file, port = bootstrap(tmp_path, setting='http_values = "show"\n')
    async with with_secrets(file):
        assert (await first_site(port))["drifts"][0]["wanted"] == f"new {SECRET}"


@pytest.mark.slow
async def test_dashboard_handles_binary_keys_and_non_unicode_reports(tmp_path: Path) -> None:
    file, port = bootstrap(tmp_path, setting='http_values = "show"\n')
    report = b'{"health": "bad", "detail": "\\ud800", "runs": {}}'
    async with with_secrets(file) as client:
        for site in (b"\xff", b"\x1b[2J", b"/site"):
            await KvClient(client).put(Put(site + b"/.edge/reports/programs/main", report))
        site = await first_site(port)
        assert (site["site"], site["detail"]) == ("/site", "\ud800")
        assert "[2J" not in await all_pages(port)


@pytest.mark.slow
@pytest.mark.parametrize("scope", ["", "site-1/"])
async def test_edge_of_a_secure_cluster_redacts_values(scope: str, tmp_path: Path) -> None:
    file, _ = bootstrap(tmp_path)
    edge = partial(open_edge, file, tmp_path / "e", scope=[scope], listen="tcp://127.0.0.1:0")
    async with with_secrets(file):
        async with edge():
            pass
        own, port = tmp_path / "e" / "cluster.toml", free_base_port(1)
        own.write_text(f'{own.read_text()}http = "127.0.0.1:{port}"\n')
        async with edge():
            assert (await document(port, lambda _: True))["values_hidden"]
            assert SECRET not in await all_pages(port)


@pytest.mark.slow
async def test_diverged_commands_and_results_are_redacted(tmp_path: Path) -> None:
    file, port = bootstrap(tmp_path, replicas=2)
    async with AsyncExitStack() as stack:
        for node in (1, 2):
            opening = service.run_from_file(
                file, node, service.StartOptions(machines={"ledger": DivergentLedger(node)})
            )
            await stack.enter_async_context(opening)
        async with paxos.open_client(file) as client:
            with pytest.raises(paxos.OutcomeUnknown, match="disagree"):
                await client.submit("ledger", SECRET.encode())
        told = await document(port, lambda told: bool(told["nodes"][0]["differences"]))
        assert SECRET not in await all_pages(port)
    (difference,) = told["nodes"][0]["differences"].values()
    assert {difference[key] for key in ("command", "here", "there")} == {"(hidden)"}
    assert told["findings"][0]["text"].startswith("STATES DIFFER")


@pytest.mark.slow
async def test_snapshot_error_text_is_shown_only_to_administrators(tmp_path: Path) -> None:
    class Unsavable(EdgeConfig):
        def snapshot(self) -> Iterable[bytes]:
            raise ValueError(f"cannot encode {SECRET}")

    file, port = bootstrap(tmp_path)
    Authority(file.path.parent, file.cluster).issue(Role.CLIENT, "eve")
    eves = replace(file, tls=replace(file.tls, certificate="tls/client-eve.pem"))

    async def trouble(asking: ClusterFile) -> str:
        transport_for = service.transports_for(asking, transports.transport_for)
        status = await service.node_status(file.urls[1], transport_for=transport_for)
        return status["snapshot_trouble"]

    async with (
        service.run_from_file(file, 1, service.StartOptions(machines={"config": Unsavable()})),
        paxos.open_client(file) as client,
    ):
        await client.config.put("key", 1)
        with pytest.raises(paxos.PaxosError):
            await client.take_snapshot()
        assert "it could not take a snapshot" in await all_pages(port)
        assert SECRET not in await all_pages(port)
        await Access(client).grant(Grant("admin", "administer"))
        assert SECRET in await trouble(file)
        assert await trouble(eves)
        assert SECRET not in await trouble(eves)


@pytest.mark.slow
@needs_browser
async def test_dashboard_notes_that_values_are_hidden(tmp_path: Path) -> None:
    file, port = bootstrap(tmp_path)
    async with with_secrets(file):
        await first_site(port)
        url = f"http://127.0.0.1:{port}/"
        look = partial(Browser(tmp_path).visit, url, "--dump-dom", "--virtual-time-budget=10000")
        shown = await trio.to_thread.run_sync(look)
    table = shown.partition('<div id="tables">')[2].partition("<script>")[0]
    assert "password differs" in table
    assert "http_values" in table
    assert SECRET not in shown
