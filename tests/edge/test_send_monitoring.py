"""What an operator sees of a site's sent commands, at the site and at the cluster."""

from __future__ import annotations

import json

import httpx
import pytest
import trio
from click.testing import CliRunner
from trio.testing import trio_test

from paxos.cli.program import main
from paxos.edge import reporting
from paxos.fleet.backlog import Backlog
from paxos.fleet.fleet import Fleet
from paxos.fleet.reports import EdgeReport
from paxos.fleet.sync_status import SyncStatus
from paxos.testing.processes import free_base_port
from tests.edge.shop import Cloud, Refund, Sell, drained, held, shop_at
from tests.waiting import until


@pytest.fixture(autouse=True)
def fast_reports(monkeypatch):
    for name in ("DEBOUNCE_S", "JITTER_S", "INTERVAL_MIN_S", "BACKLOG_POLL_S"):
        monkeypatch.setattr(reporting, name, 0.02)


async def paxos(line, node):
    arguments = [*line.split(), "--endpoints", node.url]
    return await trio.to_thread.run_sync(CliRunner().invoke, main, arguments)


async def get(address, path):
    async with httpx.AsyncClient(trust_env=False) as client:
        return (await client.get(f"http://{address}{path}")).text


async def wait_for_state(node, state):
    async def site():
        return next(
            (each for each in await Fleet(node.client).sites() if each.state == state), None
        )

    return await until(site, f"the site is {state}")


@pytest.mark.slow
@trio_test
async def test_backlog_hold_and_rejections_are_shown_everywhere_until_they_are_resolved(tmp_path):
    cloud, port = Cloud(tmp_path), free_base_port(2)
    edge_http, cloud_http = f"127.0.0.1:{port}", f"127.0.0.1:{port + 1}"
    async with cloud.up(http=cloud_http) as node, cloud.edge(http=edge_http) as edge:
        for command in (Sell("gone\x1b[2J"), Refund("a"), Sell("b")):
            await shop_at(edge).send(command)
        await held(edge)
        site = await wait_for_state(node, "held")
        assert (site.backlog.pending, site.backlog.rejected) == (2, 1)
        summary = "held (unknown_command), 2 pending, the oldest for"
        assert summary in (await paxos("fleet", node)).stdout
        at_cluster = await paxos("status --check", node)
        assert "held at site (unknown_command)" in at_cluster.stderr
        assert at_cluster.exit_code == 0
        doctor = await paxos("doctor", node)
        assert (doctor.exit_code, "held at site (unknown_command)" in doctor.stderr) == (1, True)
        document = json.loads((await paxos("status --json", node)).stdout)
        assert document["held_sites"] == {"site": "unknown_command"}
        assert summary in await get(edge_http, "/healthz")
        dashboard = json.loads(await get(cloud_http, "/status.json"))
        assert "commands of 1 site" in dashboard["findings"][-1]["text"]
        (shown,) = dashboard["fleets"]["config"]["sites"]
        assert shown["backlog"]["held"] == "unknown_command"
        status = await paxos("status --check", edge)
        assert (status.exit_code, summary in status.stdout) == (1, True)
        assert "command 2 (Refund)" in status.stderr
        assert {
            'paxos_edge_send_pending{machine="shop"} 2.0',
            'paxos_edge_send_rejected{machine="shop"} 1.0',
            'paxos_edge_send_held{machine="shop"} 1.0',
        } <= set((await get(edge_http, "/metrics")).splitlines())
        queue = json.loads((await paxos("edge queue --json", edge)).stdout)
        assert [each["command"] for each in queue["rejections"]] == [r"Sell(item='gone\x1b[2J')"]

        assert (await paxos("edge queue --resend", edge)).exit_code != 0
        assert (await paxos("edge queue --discard", edge)).exit_code == 1
        assert (await paxos("edge queue shpo --skip", edge)).exit_code == 1
        assert (await paxos("edge queue --skip", edge)).exit_code == 0
        await drained(edge)
        await wait_for_state(node, "rejected")
        assert "skipped by an operator" in (await paxos("edge queue", edge)).stdout
        assert (await paxos("status --check", edge)).exit_code == 0
        assert (await paxos("edge queue --dismiss 1,7", edge)).exit_code == 1
        assert "dismissed 1 " in (await paxos("edge queue --dismiss all", edge)).stdout
        assert (await wait_for_state(node, "fine")).backlog == Backlog()
        assert "only an edge" in (await paxos("edge queue", node)).stderr


@pytest.mark.parametrize(
    "backlog", [7, {}, {"pending": 1, "oldest": 1e999, "rejected": 0, "held": ""}]
)
def test_report_with_a_malformed_backlog_counts_as_absent(backlog):
    report = EdgeReport(SyncStatus(), 1, ("a/",), 0.0, None, backlog=Backlog(3, 1.5, 1, "quota"))
    assert EdgeReport.decode(report.encode()) == report
    fields = json.loads(report.encode()) | {"backlog": backlog}
    assert EdgeReport.decode(json.dumps(fields).encode()) is None
