"""The overload benchmark: its verdicts, and a run at a size where its figures mean little."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from benchmarks.overload import links, report, tables
from benchmarks.overload.__main__ import run_scenario
from benchmarks.overload.cluster import Incidents
from benchmarks.overload.measurement import Measurement
from benchmarks.overload.scenarios import SCENARIOS, Scenario
from benchmarks.peers import etcd, network, page
from benchmarks.support.children import ClusterFailed, ClusterTimedOut

SHORT_RUN = """
import sys
from benchmarks.overload import __main__, scenarios

scenarios.BULK_S = 0
__main__.main(sys.argv[1:])
"""


def row(group: str, cluster: str = "TCP", wait_s: float = 0.01, **figures) -> report.Row:
    scenario = next(each for each in SCENARIOS if each.group == group)
    return report.Row(scenario, cluster, Measurement(waits_s=[0.001, wait_s], **figures))


@pytest.mark.parametrize(
    ("group", "cluster", "incidents", "losses"),
    [
        ("commands", "TCP", Incidents(0, 0), 0),
        ("commands", "TCP", Incidents(1, 0), 1),
        ("commands", "TLS", Incidents(1, 1), 2),
        ("failover", "TCP", Incidents(1, 0), 0),
        ("failover", "TCP", Incidents(1, 1), 1),
        ("bulk-2", "etcd", Incidents(1, 1), 0),
    ],
)
def test_run_fails_if_our_cluster_loses_a_lock_or_a_healthy_leader(
    group: str, cluster: str, incidents: Incidents, losses: int
) -> None:
    assert len(list(row(group, cluster, incidents=incidents).losses())) == losses


@pytest.mark.parametrize(("holders", "own", "losses"), [([2], 1, 0), ([1], 0, 1), ([2, 3], 1, 1)])
def test_lock_of_the_slow_node_is_reported_separately(holders, own: int, losses: int) -> None:
    measured = row("degraded", incidents=Incidents(1, len(holders), (), holders), slow_node=2)
    cells = dict(zip(report.HEADS, measured.cells(), strict=True))
    assert (cells["lost locks"], cells[tables.SLOW_NODE_LOCKS]) == (str(len(holders)), str(own))
    assert len(list(measured.losses())) == losses


def test_figure_beyond_its_target_is_reported_as_missed() -> None:
    met = [
        row("scans", wait_s=0.25),
        row("failover", failover_s=0.29),
        row("migration", wait_s=4.5, pause_ratio=1.5),
        row("bulk-2", link_ratio=0.8),
        row("bulk-2", "etcd", link_ratio=0.0),
    ]
    missed = [
        row("scans", wait_s=0.26),
        row("failover", failover_s=0.31),
        row("migration", pause_ratio=1.6),
        row("bulk-2", link_ratio=0.0),
    ]
    assert not [text for each in met for text in each.missed_targets()]
    assert all(any(each.missed_targets()) for each in missed)


def run_failing_scenario(cluster, error):
    async def fail(_):
        async with trio.open_nursery():
            raise error

    scenario = Scenario("bulk-2", "a scenario", fail)
    return trio.run(run_scenario, scenario, [SimpleNamespace(name=cluster)])


def test_timeout_of_etcd_is_a_result():
    (result,) = run_failing_scenario("etcd", ClusterTimedOut("no leader after 60 s"))
    assert result.cells() == ["a scenario", "etcd", *["no recovery"] * 10]
    assert result.samples() == {"bulk-2: a scenario: no recovery": [1]}


@pytest.mark.parametrize(("cluster", "kind"), [("TCP", ClusterTimedOut), ("etcd", ClusterFailed)])
def test_timeout_of_ours_or_another_failure_of_etcd_ends_the_run(cluster, kind):
    with pytest.RaisesGroup(kind, flatten_subgroups=True):
        run_failing_scenario(cluster, kind("no leader"))


def test_page_shows_the_range_of_the_transports_beside_etcd(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(etcd.Etcd, "version", lambda: "3.4")
    rows = [
        row("migration", "TCP", 3.2, pause_ratio=1.001),
        row("migration", "TLS", 3.1, pause_ratio=1.002, incidents=Incidents(1, 0)),
        row("degraded", "TCP", 2),
        row("bulk-2", "TCP", 4, link_ratio=0.8),
        row("bulk-2", "etcd", 30, link_ratio=0.0, incidents=Incidents(15, 3)),
        row("bulk-20", "TCP", 1, link_ratio=0.9),
        row("bulk-20", "etcd", has_recovered=False),
    ]
    (tmp_path / page.PAGE_NAME).parent.mkdir(parents=True)
    for name in (page.PAGE_NAME, page.README_NAME):
        shutil.copy(page.ROOT / name, tmp_path / name)
    page.write("overload", report.record(rows, tmp_path, 0.0), tmp_path)
    text = page.overload_section(page.read_records(tmp_path)["overload"])
    assert text in (tmp_path / page.PAGE_NAME).read_text(encoding="utf-8")
    assert "| a migration of 3 s | 3.10 to 3.20 | 0 to 1 | 0 |  | 1.00 |" in text
    assert "64 kbit/s | 2.00 | not measured |" in text
    assert "2 Mbit/s | 0.80 | 0.00 | 4.00 | 30.00 | 0 | 15 | 0 | 3 |" in text
    assert "20 Mbit/s | 0.90 | no recovery | 1.00 | no recovery | 0 | no recovery |" in text
    (failure,) = page.read_records(tmp_path)["overload"]["failures"]["multipaxos"]
    assert failure.endswith("(TLS): the leader was lost")
    assert failure not in text.replace("\n", " ")


@pytest.mark.slow
def test_bulk_writes_are_counted_and_cannot_exceed_the_link(tmp_path: Path) -> None:
    if reason := network.unavailable(links.__name__):
        pytest.skip(reason)
    arguments = ["--transports=tcp", "--scenarios=bulk-20", f"--directory={tmp_path}"]
    command = [sys.executable, "-c", SHORT_RUN, *arguments]
    # A busy machine can cause an election, so the exit status is not checked.
    ended = subprocess.run(command, capture_output=True, text=True, timeout=240, check=False)
    lines = [line[2:-2].split(" | ") for line in ended.stdout.splitlines() if line.startswith("|")]
    rows = [dict(zip(report.HEADS, cells, strict=True)) for cells in lines[2:]]
    clusters = ["TCP", "etcd"] if shutil.which(etcd.SERVER) else ["TCP"]
    assert [each["cluster"] for each in rows] == 2 * clusters, ended.stderr
    for each in rows:
        assert sum(int(each[outcome]) for outcome in ("done", "refused", "unknown")) == 10
        assert 0 < float(each["rate / link"]) <= 1
