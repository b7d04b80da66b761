"""The table that compares this tree with an earlier release."""

from __future__ import annotations

from benchmarks.regression import RELEASE, TREE, table


def test_ratio_is_the_median_over_paired_rounds() -> None:
    samples = {RELEASE: {"row": [1000.0, 2000.0, 4000.0]}, TREE: {"row": [900.0, 3000.0, 3600.0]}}
    assert table(samples).splitlines()[-1] == "| row | 2,000 | 3,000 | 0.900 |"
