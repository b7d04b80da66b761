"""Request counters, commit latency and the dashboard's series."""

from __future__ import annotations

from contextlib import suppress

import httpx
import pytest
from prometheus_client.parser import text_string_to_metric_families

import paxos
from paxos import codec
from paxos.core.messages import OpenSession, Overloaded, Redirect, Result, Results, Status, Submit
from paxos.monitoring.dashboard import _command_time_series
from paxos.operations.status import NodeResponse
from paxos.runtime.network.request_stats import HISTORY_INTERVALS, INTERVAL_S, RequestStats
from tests.monitoring.clusters import cluster
from tests.waiting import until


def submit(stats, request, now, client=7):
    frame = codec.encode(Submit(1, request, 0, "m", (b"",)))
    stats.on_submission(codec.read_submission(client, frame), now)


def answer(stats, request, now, client=7, status=Status.DONE):
    stats.on_response(client, Results(1, (Result(request, status, 1, b""),)), now)


def test_pipelined_command_latency_is_measured_per_command():
    stats = RequestStats(0.0)
    stats.on_submission(codec.read_submission(7, codec.encode(OpenSession(1))), 0.0)
    submit(stats, 1, 1.0)
    submit(stats, 2, 1.5)
    answer(stats, 1, 2.0)
    submit(stats, 3, 2.5)
    answer(stats, 2, 2.6, status=Status.FAILED)
    answer(stats, 3, 4.5)
    assert stats.totals.latency_sum_s == 3.0
    assert stats.totals.commands == {Status.DONE: 2, Status.FAILED: 1}
    assert stats.history(4.9)["intervals"] == []
    assert stats.history(5.0)["intervals"] == [[1, 3, 2, 3.0, 2.0]]
    assert stats.history(INTERVAL_S * (HISTORY_INTERVALS + 1))["intervals"] == []


@pytest.mark.parametrize("refusal", [Redirect(2), Overloaded(1, 1, 100, "full")], ids=str)
def test_redirected_or_throttled_command_is_timed_from_its_retry(refusal):
    stats = RequestStats(0.0)
    submit(stats, 1, 0.0)
    stats.on_response(7, refusal, 0.1)
    submit(stats, 1, 60.0)
    answer(stats, 1, 60.5)
    assert (stats.totals.latency_sum_s, stats.totals.overloads + stats.totals.redirects) == (0.5, 1)


def test_write_metrics_are_merged_across_leaders_and_skip_older_releases():
    documents = [
        {"writes": {"intervals": [[2, 10, 1, 0.5, 0.5], [1, 5, 1, 0.25, 0.25]]}},
        {"writes": {"intervals": [[1, 15, 3, 0.75, 0.5]]}},
        {},
        None,
    ]
    series = _command_time_series(NodeResponse("", 1, each, "") for each in documents)
    assert series["per_s"][-3:] == [None, 2, 4]  # the missing node may have been the leader
    assert series["mean_s"][-3:] == [None, 0.5, 0.25]
    assert series["max_s"][-3:] == [None, 0.5, 0.5]


def test_write_rate_is_unknown_for_intervals_before_a_node_started():
    documents = [{"writes": RequestStats(started).history(100.0)} for started in (0.0, 91.0)]
    series = _command_time_series(NodeResponse("", 1, each, "") for each in documents)
    assert series["per_s"][-3:] == [None, 0, 0]


@pytest.mark.slow
async def test_metrics_count_requests_errors_and_leader_changes(free_ports):
    async with cluster(free_ports[0]) as nodes, httpx.AsyncClient() as http:

        async def metrics():
            text = (await http.get(f"http://127.0.0.1:{free_ports[0]}/metrics")).text
            families = text_string_to_metric_families(text)
            return {(s.name, *s.labels.values()): s.value for f in families for s in f.samples}

        client = nodes[0].client
        await client.config.put("first", 1)

        async def has_regained_leadership():
            if nodes[0].is_leader and (await metrics())["paxos_leader_changes_total",]:
                return True
            with suppress(paxos.AdminRefused):  # the successor is still catching up
                await client.transfer_leader(2 if nodes[0].is_leader else 1)
            return False

        await until(has_regained_leadership, "node 1 leads, and has seen another leader")
        before = await metrics()
        await client.config.put("a", 1)
        with pytest.raises(paxos.RequestFailed):
            await client.submit("config", b"junk")
        await client.config.get("a")
        grown = {key: value - before[key] for key, value in (await metrics()).items()}
    assert grown["paxos_requests_total", "command"] == 2
    assert grown["paxos_requests_total", "read"] == 1
    assert grown["paxos_request_errors_total", "command", "failed"] == 1
    assert grown["paxos_commit_duration_seconds_count",] == 2
    assert grown["paxos_commit_duration_seconds_sum",] > 0
