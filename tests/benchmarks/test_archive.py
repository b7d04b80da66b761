"""The archive benchmark runs to its end. At this size, its figures mean nothing."""

from __future__ import annotations

import pytest

from benchmarks import archive


@pytest.mark.slow
def test_archive_benchmark_reports_both_ratios(capsys, monkeypatch) -> None:
    monkeypatch.setenv("PAXOS_ARCHIVE", "")  # the benchmark changes it
    monkeypatch.setattr(archive, "WARMUP_S", 0.5)
    monkeypatch.setattr(archive, "OUTSTANDING", 1)
    archive.main(["--pairs", "2", "--seconds", "1", "--entries", "2000", "--commands", "300"])
    printed = capsys.readouterr().out
    assert "of those without" in printed and "times a restart" in printed
