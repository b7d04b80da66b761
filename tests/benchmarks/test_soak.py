"""The soak benchmark: its verdict, and a smoke test of a few rounds."""

from __future__ import annotations

import pytest

from benchmarks import soak


@pytest.mark.parametrize(
    ("quantity", "peaks", "levels_off"),
    [
        ("memory", [60, 90, 100, 102], True),
        ("memory", [90, 95, 100, 105], False),
        ("snapshot", [0, 0, 0, 0], False),
        ("disk", [48, 80, 96, 112], True),
        ("disk", [32, 64, 96, 128], False),
    ],
)
def test_quantity_levels_off_only_if_it_was_measured_and_has_stopped_growing(
    quantity: str, peaks: list[float], levels_off: bool
) -> None:
    assert soak.Series("a", quantity, peaks).levels_off is levels_off


@pytest.mark.slow
def test_short_run_reports_every_node(monkeypatch: pytest.MonkeyPatch, tmp_path) -> None:
    monkeypatch.setattr(soak, "SETTLING_S", 0.0)
    result = soak.measure(minutes=0.1, rounds_per_s=10, idle_s=0.5, parent=tmp_path)
    soak.report(result)
    assert result.rounds > 0
    assert len(result.series) == 9
    assert [each.node for each in result.idle] == list(soak.NODES)
