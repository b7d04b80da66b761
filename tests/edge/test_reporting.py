"""An edge reports its sync status after changes and as a heartbeat, at a limited rate."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from itertools import pairwise
from unittest import mock

import pytest
import trio
from trio.testing import MockClock

from paxos.edge import follower
from paxos.edge.reporting import HEARTBEAT_INTERVAL_S
from paxos.fleet.key_layout import probe_key
from paxos.fleet.reports import EdgeReport
from paxos.fleet.sync_status import SyncStatus, compute_sync_status
from statemachines.edge_config import client
from statemachines.edge_config.mvcc import VALUE
from tests.edge.virtual_network import SCOPE, Cluster, Edge, FakeClient, Route, state_of

KEY = "a/.edge/reports/edges/x"


class ReportRecordingCluster(Cluster):
    """A cluster that records each report and its arrival time."""

    def __init__(self) -> None:
        super().__init__(keep=10_000)
        self.reports: list[tuple[float, EdgeReport]] = []

    def apply(self, command: bytes) -> bytes:
        before = self.machine._store.live_version(KEY)
        answer = super().apply(command)
        now = self.machine._store.live_version(KEY)
        if now is not None and now != before:
            report = EdgeReport.decode(now[VALUE] or b"")
            assert report is not None
            self.reports.append((trio.current_time(), report))
        return answer

    def put(self, key: str, value: bytes = b"") -> None:
        self.apply(client.put_command(key, value))

    def holding(self) -> SyncStatus:
        there = state_of(self.machine)
        return compute_sync_status((key, revision) for key, (_, revision) in there.items())


async def deliver_without_loss(_link: Route, _seconds: float) -> bool:
    """Deliver every message after a fixed delay."""
    await trio.sleep(0.05)
    return True


def run_with_edge(scenario: Callable[[ReportRecordingCluster, Edge], Awaitable[object]]) -> None:
    """Run a scenario with a running edge, on virtual time."""

    async def main() -> None:
        cluster = ReportRecordingCluster()
        cluster.put("a/1")
        edge = Edge(cluster, random.Random(1))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(edge.run)
            await scenario(cluster, edge)
            nursery.cancel_scope.cancel()

    with (
        mock.patch.object(follower, "POLL_INTERVAL_S", 30.0),
        mock.patch.object(Route, "cross", deliver_without_loss),
    ):
        trio.run(main, clock=MockClock(autojump_threshold=0))


def test_edge_reports_sync_status_at_startup_and_then_as_a_heartbeat() -> None:
    async def scenario(cluster: ReportRecordingCluster, edge: Edge) -> None:
        await trio.sleep(20)
        ((at, report),) = cluster.reports
        assert 2 <= at <= 15
        assert report.sync_status == cluster.holding()
        assert report.scope == SCOPE
        await trio.sleep(HEARTBEAT_INTERVAL_S - 30)
        assert len(cluster.reports) == 1
        await trio.sleep(3600)
        times = [at for at, _ in cluster.reports]
        assert len(times) == 7
        assert all(
            0 <= later - sooner - HEARTBEAT_INTERVAL_S < 15 for sooner, later in pairwise(times)
        )
        edge.crash()
        await trio.sleep(80)
        assert len(cluster.reports) == 8
        for later, again in cluster.reports:  # neither a heartbeat nor a restart changes the time
            assert abs(again.received_at(later) - report.received_at(at)) < 1

    run_with_edge(scenario)


def test_edge_answers_each_probe_of_a_rollout_with_one_report() -> None:
    async def scenario(cluster: ReportRecordingCluster, edge: Edge) -> None:
        await trio.sleep(20)
        for count in (2, 3):
            cluster.put(probe_key("a"))
            probe = cluster.machine._store.revision
            assert cluster.reports[-1][1].through < probe
            await trio.sleep(150)
            assert len(cluster.reports) == count
            assert cluster.reports[-1][1].through >= probe

    run_with_edge(scenario)


@pytest.mark.slow
def test_edge_reports_at_most_once_a_minute_and_ends_with_the_latest_status() -> None:
    async def scenario(cluster: ReportRecordingCluster, edge: Edge) -> None:
        for number in range(3000):
            cluster.put("a/2", b"%d" % number)
            await trio.sleep(0.1)
        await trio.sleep(100)
        times = [at for at, _ in cluster.reports]
        assert 4 <= len(times) <= 7
        assert all(later - sooner > 59.9 for sooner, later in pairwise(times))
        assert cluster.reports[-1][1].sync_status == cluster.holding()

    run_with_edge(scenario)


def test_edge_reports_a_deletion_and_when_it_arrived() -> None:
    async def scenario(cluster: ReportRecordingCluster, edge: Edge) -> None:
        cluster.put("a/2")
        await trio.sleep(100)
        cluster.apply(client.delete_command("a/2"))
        deleted_at = trio.current_time()
        await trio.sleep(100)
        at, report = cluster.reports[-1]
        assert report.sync_status == cluster.holding()
        assert report.sync_status.keys == 1
        assert abs(at - report.received_ago_s - deleted_at) < 2

    run_with_edge(scenario)


def test_edge_without_permission_to_report_keeps_replicating() -> None:
    async def scenario(cluster: ReportRecordingCluster, edge: Edge) -> None:
        with mock.patch.object(FakeClient, "forbids", True):
            await trio.sleep(100)
            cluster.put("a/3")
            await trio.sleep(100)
            assert cluster.reports == []
            assert edge.machine._store.live_version("a/3") is not None
            assert edge.errors == []

    run_with_edge(scenario)


def test_running_edge_reports_once_more_when_a_new_edge_joins_its_site() -> None:
    async def scenario(cluster: ReportRecordingCluster, edge: Edge) -> None:
        await trio.sleep(100)
        for _ in range(2):
            cluster.put("a/.edge/reports/edges/new", cluster.reports[0][1].encode())
            await trio.sleep(100)
            assert len(cluster.reports) == 2

    run_with_edge(scenario)
