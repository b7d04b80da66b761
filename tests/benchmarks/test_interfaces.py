"""The table of calls and interfaces."""

from __future__ import annotations

from pathlib import Path

import pytest

from benchmarks import interfaces


@pytest.mark.slow
def test_every_call_is_measured_through_the_clients_and_the_gateway(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PAXOS_CONFIG", "")  # so that the benchmark's value is removed afterwards
    stopwatch = interfaces.measure(["trio", "asyncio", "blocking", "gateway"], 0.0, tmp_path)
    assert len(stopwatch.costs) == 3 * 11 + 7
    assert all(cost.wall_ms > 0 for cost in stopwatch.costs.values())
    assert len(stopwatch.table().splitlines()) == 2 + 11
