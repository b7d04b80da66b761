"""No status report shows the query of a URL, which may hold a proxy's token."""

from __future__ import annotations

import json
from functools import partial

import pytest
import trio

import paxos
from paxos.testing.processes import free_base_port
from tests.cli import replicas
from tests.monitoring.clusters import document


@pytest.mark.slow
async def test_reports_hide_the_query_of_a_url(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("PAXOS_HTTP_VALUES", "show")
    port = free_base_port(3)
    url = f"ws://127.0.0.1:{port}"
    endpoints = f"{url}/?token=hunter2,ws://127.0.0.1:{port + 2}/?token=hunter2"
    async with (
        paxos.open_node(data=tmp_path, url=url, http=f"127.0.0.1:{port + 1}"),
        paxos.open_client(url) as client,
    ):
        await client.fleet.report("site-1", runs={}, detail=f"cannot reach {endpoints}")
        told = await document(port + 1, lambda told: "cannot reach" in json.dumps(told))
        reports = [json.dumps(told)]
        for command in ("status", "status --json", "doctor", "doctor --json"):
            run = partial(replicas.paxos, *command.split(), "--endpoints", endpoints)
            reports.append((await trio.to_thread.run_sync(run)).output)
    assert [each for each in reports if "hunter2" in each] == []
    assert all("/?***" in each for each in reports[:3])
