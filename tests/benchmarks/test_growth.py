"""The growth benchmark: its call counts and its criterion for a flat cost."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

import pytest

from benchmarks.growth import Shape, growth_factors, in_one_process, main
from benchmarks.support.growth_costs import Cost
from benchmarks.support.hot_path import CONFIG, MINIMAL

SMALL = Cost("keys", 1_000, MINIMAL, 6.0, 4.0, 0.1, (2.0, 9.0, 2.5), 2.0, 2.0, 0)


@pytest.mark.slow
def test_benchmark_subprocess_reports_equal_call_counts_for_100_and_300_keys(
    tmp_path: Path,
) -> None:
    shapes = [
        Shape("keys", 100, MINIMAL, keys=100, entries=2_000, submissions=2, slots=10),
        Shape("keys", 300, MINIMAL, keys=300, entries=2_000, submissions=2, slots=10),
    ]
    few, many = in_one_process(shapes, 1, tmp_path, counters=False)
    assert (few.size, many.size) == (100, 300)
    assert (few.python_calls, few.c_calls) == (many.python_calls, many.c_calls)
    assert 3 < few.python_calls < 30
    assert len(few.us) == 1
    assert few.us[0] > 0
    assert not list(tmp_path.iterdir())


def test_call_count_and_median_cpu_growth_within_limits_are_reported_as_flat() -> None:
    large = replace(SMALL, size=1_000_000, c_calls=4.9, us=(3.0, 3.4, 50.0))
    calls, cpu = growth_factors([SMALL, large])
    assert calls == ["keys", MINIMAL, "calls", "1.090", "up to 1.1", "flat"]
    assert cpu == ["keys", MINIMAL, "CPU", "1.360", "up to 1.4", "flat"]


def test_cost_growth_over_the_limits_is_reported_as_not_flat() -> None:
    large = replace(SMALL, size=1_000_000, c_calls=5.1, us=(3.0, 3.6, 50.0))
    assert [row[-1] for row in growth_factors([SMALL, large])] == ["NOT FLAT", "NOT FLAT"]


def test_costs_of_different_dimensions_or_state_machines_are_not_compared() -> None:
    assert (
        growth_factors([SMALL, replace(SMALL, part="sessions"), replace(SMALL, machine=CONFIG)])
        == []
    )


@pytest.mark.parametrize(("c_calls", "status"), [(4.9, None), (5.1, 1)])
def test_benchmark_exits_1_if_cost_growth_exceeds_the_limit(
    monkeypatch: pytest.MonkeyPatch, c_calls: float, status: int | None
) -> None:
    large = replace(SMALL, size=1_000_000, c_calls=c_calls)
    monkeypatch.setattr("benchmarks.growth.in_one_process", lambda *_, **__: [SMALL, large])
    with pytest.raises(SystemExit) if status else nullcontext() as ended:
        main(["--parts", "keys", "--counters"])
    assert ended is None or ended.value.code == status
