"""The Conduit benchmark runs to its end. At this size, its figures mean nothing."""

from __future__ import annotations

import pytest

from benchmarks import conduit


@pytest.mark.slow
def test_conduit_benchmark_measures_both_systems_at_each_size(capsys) -> None:
    conduit.main(["--articles", "1000", "2000", "--rounds", "2"])
    lines = [line.strip("| ").split(" | ") for line in capsys.readouterr().out.splitlines()]
    rows = {cells[0]: cells[1:] for cells in lines}
    assert rows["articles"] == [
        f"{system}, {size}" for size in ("1,000", "2,000") for system in ("multipaxos", "SQLite")
    ]
    for row in ("last page, ms", "delete a user, ms", "scan, µs per article", "memory, MiB"):
        assert len(rows[row]) == 4 and all(rows[row]), row
    assert "restore without indexes, s" in rows
