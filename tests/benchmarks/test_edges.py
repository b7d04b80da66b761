"""Smoke tests of the edge benchmarks at a small scale."""

from __future__ import annotations

import pytest
import trio
from trio.testing import MockClock

from benchmarks import edge_backlog, edge_tree, edges


@pytest.mark.slow
def test_relay_tree_divides_replica_traffic_by_the_edges_per_branch() -> None:
    flat, tree = (
        trio.run(edge_tree.simulate, 60, fan_out, clock=MockClock(autojump_threshold=0))
        for fan_out in (0, 6)
    )
    assert round(flat.sent_bytes / tree.sent_bytes) == 10


@pytest.mark.slow
def test_edge_benchmark_with_real_processes_finishes_and_prints_its_report(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(edges, "SETTLE_S", 0.5)
    monkeypatch.setattr(edges, "IDLE_S", 0.5)
    monkeypatch.setattr(edges, "WRITES_S", 0.5)
    monkeypatch.setattr(edges, "CHANGES", 2)
    edges.main(["--edges", "4", "--processes", "2"])
    output = capsys.readouterr().out
    assert output.startswith("4 edges, which started in ")
    assert len(output.splitlines()) == 6


@pytest.mark.slow
def test_backlog_benchmark_uploads_every_command_and_prints_its_table(capsys):
    edge_backlog.main(["--commands", "2000"])
    assert "| commands in the backlog | 2,000 |" in capsys.readouterr().out
