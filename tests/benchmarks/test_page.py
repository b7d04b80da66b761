"""The measured part of the performance page is made from the record of a run alone."""

from __future__ import annotations

from pathlib import Path

import pytest

from benchmarks.peers import page
from benchmarks.peers.figures import (
    CPU,
    PAUSE,
    RATES,
    TARGETS,
    Record,
    Samples,
    Target,
    is_met,
    measured,
    rate,
)

WRITES = rate("write", 64)
TWICE = Target(WRITES, 2.0, ("etcd", "NATS"))


def run_record(samples: Samples, **failures: list[str]) -> Record:
    return {
        "date": "2026-01-02",
        "rounds": 3,
        "window_s": 1.5,
        "machine": {"processor": "abacus", "cores": 2},
        "versions": dict.fromkeys(samples, "1.0"),
        "other_cores": 0.01,
        "failures": failures,
        "samples": samples,
    }


def test_pages_of_this_project_are_those_of_the_record_beside_them() -> None:
    record = page.read_record()
    assert page.section(record) in (page.ROOT / page.PAGE_NAME).read_text(encoding="utf-8")
    assert page.headlines(record) in (page.ROOT / page.README_NAME).read_text(encoding="utf-8")


@pytest.mark.slow
def test_page_written_from_a_run_keeps_the_prose_and_shows_medians(tmp_path: Path) -> None:
    written = tmp_path / page.PAGE_NAME
    written.parent.mkdir()
    for path in (written, tmp_path / page.README_NAME):
        path.write_text(f"by hand\n\n{page.BEGIN}\n\nof last year\n\n{page.END}\n\nby hand too\n")
    record = run_record(
        {"multipaxos": {WRITES: [9e3, 1e4, 99e3]}, "etcd": {WRITES: [5e3]}},
        NATS=["not installed: nats-server"],
    )
    page.write(record, tmp_path)
    text = written.read_text(encoding="utf-8")
    assert text.startswith("by hand\n\n")
    assert text.endswith("\n\nby hand too\n")
    assert "of last year" not in text
    assert f"| {WRITES} | 10,000 | 5,000 | not measured | not measured |" in text
    assert "**NATS: not installed: nats-server.**" in text
    summary = page.missed(record["samples"])
    assert summary == f"0 of {len(TARGETS)} were met, 0 missed, {len(TARGETS)} not measured."
    readme = (tmp_path / page.README_NAME).read_text(encoding="utf-8")
    assert "- 10,000 durable writes per second with 64 in flight (etcd 5,000, " in readme
    assert "<svg" in (tmp_path / page.PLOT_NAME).read_text(encoding="utf-8")
    assert page.read_record(tmp_path) == record


@pytest.mark.parametrize("text", ["no marks", page.END + page.BEGIN, 2 * (page.BEGIN + page.END)])
def test_page_without_one_place_for_the_figures_is_refused(text: str) -> None:
    with pytest.raises(page.PageInvalid):
        page.replaced(text, "figures")


def test_target_compares_with_the_best_peer_and_is_unknown_without_one_of_them() -> None:
    samples = {"multipaxos": {WRITES: [9e3]}, "etcd": {WRITES: [2e3]}, "NATS": {WRITES: [3e3]}}
    assert measured(samples, TWICE) == 3.0
    assert measured({**samples, "NATS": {}}, TWICE) is None
    costs = {"multipaxos": {CPU: [30.0]}, "etcd": {CPU: [60.0]}, "NATS": {CPU: [40.0]}}
    assert measured(costs, TWICE._replace(row=CPU)) == 0.75


def test_more_is_better_of_rates_only() -> None:
    assert WRITES in RATES
    assert is_met(TWICE, 2.0)
    assert not is_met(TWICE, 1.9)
    assert is_met(Target(PAUSE, 0.35), 0.35)
    assert not is_met(Target(PAUSE, 0.35), 0.36)
