"""A node's ``/healthz``, ``/readyz`` and ``/metrics`` endpoints."""

from __future__ import annotations

import builtins
import re
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import httpx
import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families

import paxos
from paxos.monitoring.endpoints import not_ready_reason
from paxos.monitoring.metrics import PrometheusCollector
from paxos.net.peer_identity import Identity, Role
from paxos.runtime.disk.snapshots.store import Progress
from paxos.runtime.options import NodeOptions
from paxos.security.credentials import listener_credentials
from paxos.transport import TransportError
from statemachines.common.send_format import QueueStatus
from statemachines.edge_config.machine import EdgeConfig
from tests.docs.pages import ROOT
from tests.evolution import shop
from tests.runtime.conftest import Ledger

DEPLOY = ROOT / "examples" / "deploy"


@asynccontextmanager
async def node(http: str, nodes: int = 1) -> AsyncIterator[paxos.Node]:
    """Run the first of ``nodes``, with its monitoring endpoints at ``http``."""
    cluster = replace(paxos.memory_cluster(nodes), serving=NodeOptions(http=http))
    async with paxos.open_node(cluster, 1, machines={"ledger": Ledger()}) as running:
        yield running


async def get(port: int, path: str) -> httpx.Response:
    async with httpx.AsyncClient() as client:
        return await client.get(f"http://127.0.0.1:{port}{path}")


def samples(text: str) -> dict[str, float]:
    """Return the values by name, without labels, as Prometheus reads the text."""
    return {
        sample.name: sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }


async def test_leader_is_ready_and_exports_metrics(free_ports: list[int]) -> None:
    port = free_ports[0]
    async with node(f"127.0.0.1:{port}") as running:
        await running.client.submit("ledger", b"one")
        assert (await get(port, "/healthz")).text == "ok\n"
        ready = await get(port, "/readyz")
        assert (ready.status_code, ready.text) == (200, "ready\n")
        told = samples((await get(port, "/metrics")).text)
        status = running.status()
    assert told["paxos_is_leader"] == told["paxos_has_leader"] == told["paxos_voters"] == 1
    assert told["paxos_applied_slot"] == status["applied_through"] > 0
    assert told["paxos_syncs_total"] == status["syncs"] > 0
    assert 0 < told["paxos_sync_seconds_total"] < 60
    assert told["process_cpu_seconds_total"] > 0


async def test_blocked_event_loop_shows_in_the_metrics(free_ports: list[int]) -> None:
    async with node(f"127.0.0.1:{free_ports[0]}") as running:
        await running.client.submit("ledger", b"one")
        time.sleep(0.5)  # noqa: ASYNC251 - the mistake under test
        await running.client.submit("ledger", b"two")
        text = (await get(free_ports[0], "/metrics")).text
    (family,) = (f for f in text_string_to_metric_families(text) if f.name == "paxos_stall_seconds")
    seconds = {sample.labels["cause"]: sample.value for sample in family.samples}
    assert seconds["paused"] >= 0.4
    assert seconds["command"] == seconds["query"] == 0


async def test_node_without_a_quorum_is_healthy_but_not_ready(free_ports: list[int]) -> None:
    port = free_ports[0]
    async with node(f"127.0.0.1:{port}", nodes=3):
        assert (await get(port, "/healthz")).status_code == 200
        ready = await get(port, "/readyz")
        assert (ready.status_code, ready.text) == (503, "no leader\n")
        told = samples((await get(port, "/metrics")).text)
    assert (told["paxos_voters"], told["paxos_voters_connected"]) == (3, 1)


async def test_node_fails_to_open_if_its_http_port_is_in_use(free_ports: list[int]) -> None:
    where = f"127.0.0.1:{free_ports[0]}"
    async with node(where):
        with pytest.raises(TransportError, match=f"{free_ports[0]} is in use"):
            async with node(where):
                pass


async def test_metrics_without_prometheus_client_return_501_with_an_install_hint(
    free_ports: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    load = builtins.__import__

    def load_all_others(name: str, *more: Any) -> Any:
        if name.partition(".")[0] == "prometheus_client":
            raise ModuleNotFoundError(name=name)
        return load(name, *more)

    monkeypatch.delitem(sys.modules, "paxos.monitoring.metrics", raising=False)
    monkeypatch.setattr(builtins, "__import__", load_all_others)
    async with node(f"127.0.0.1:{free_ports[0]}"):
        answer = await get(free_ports[0], "/metrics")
        assert answer.status_code == 501
        assert "pip install 'multipaxos[metrics]'" in answer.text
        assert (await get(free_ports[0], "/healthz")).status_code == 200


async def test_node_that_fetches_a_snapshot_or_was_removed_is_not_ready(
    free_ports: list[int],
) -> None:
    async with node(f"127.0.0.1:{free_ports[0]}") as running:
        told = running.metrics()
    well = told._replace(replica=replace(told.replica, leader=2))
    fetching = well._replace(runtime=replace(told.runtime, fetch_progress=Progress(9, 100, 50)))
    removed = well._replace(replica=replace(told.replica, removed=True))
    said = [not_ready_reason(each) for each in (well, fetching, removed)]
    assert said == ["", "fetching a snapshot", "removed from the cluster"]


EDGE_STATUS = {
    **dict.fromkeys(("connected", "age_s", "revision", "pending_writes", "send_fill"), 0),
    "upload_trouble": None,
    "send_queues": [QueueStatus("shop", 0, 0, None, 0, None).fields(0)],
}


async def names_of_metrics(directory: Path, monkeypatch: pytest.MonkeyPatch) -> set[str]:
    """Return every metric of a node with a certificate, an archive, a disk and a send queue."""
    async with paxos.open_node(
        paxos.memory_cluster(1), 1, machines={"config": EdgeConfig(), "shop": shop.machine}
    ) as running:
        shown = SimpleNamespace(own=Identity(Role.NODE, "1", ends=2e9))
        monkeypatch.setitem(listener_credentials, running.url, shown)
        backlog = {"kind": "k", "node_kind": "any", "labels": "", "ready": 1, "since": 0}
        with monkeypatch.context() as patch:
            archive = {"lag_s": 0.0, "error": "", "is_failing": False, "gaps": []}
            patch.setattr(running.extensions, "archiver", SimpleNamespace(status=lambda _: archive))
            patch.setattr(running.extensions, "edge_status", lambda: EDGE_STATUS)
            text = PrometheusCollector(directory).text(running.metrics(), {"tasks": [backlog]})
        told = samples(text.decode())
    assert told["paxos_certificate_end_timestamp_seconds"] == 2e9
    return set(told)


async def test_metric_names_follow_prometheus_conventions(
    short_lived_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = await names_of_metrics(short_lived_path, monkeypatch)
    assert names > {f"paxos_{name}" for name in ("disk_free_bytes", "sync_seconds_total")}
    # A histogram's samples have suffixes that Prometheus prescribes.
    for name in names - {n.replace("_bucket", "_count") for n in names if n.endswith("_bucket")}:
        assert re.fullmatch(r"(paxos|process)_[a-z_]+", name)
        assert not re.search(r"_(ms|s|kb|mb|size|count)$", name)


async def test_alerts_grafana_dashboard_and_manual_use_only_existing_metrics(
    short_lived_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    known = await names_of_metrics(short_lived_path, monkeypatch)
    files = [
        ROOT / "docs/operate/monitoring.md",
        DEPLOY / "alerts.yaml",
        DEPLOY / "grafana-dashboard.json",
    ]
    for file in files:
        used = set(re.findall(r"\b(?:paxos|process)_\w+", file.read_text()))
        assert used
        assert used <= known, file.name


def test_manual_documents_every_alert() -> None:
    rules = yaml.safe_load((DEPLOY / "alerts.yaml").read_text())
    alerts = [rule["alert"] for rule in rules["groups"][0]["rules"]]
    page = (ROOT / "docs/operate/monitoring.md").read_text()
    assert re.findall(r"^\| `\w+` \| `(\w+)` \|", page, re.MULTILINE) == alerts
