"""The tables of the performance page are generated from the saved records."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from benchmarks.peers import page
from benchmarks.peers.figures import (
    CPU,
    PAUSE,
    PYSYNCOBJ,
    RATES,
    TARGETS,
    WIDE_AREA,
    Record,
    Samples,
    SiteLoad,
    Target,
    embedded_rate,
    is_met,
    measured,
    rate,
)
from tests.docs.wrapping import wrap

WRITES = rate("write", 64)
TWICE = Target(WRITES, 2.0, ("etcd", "NATS"))
BEGIN, END = page.BEGIN.format("peers"), page.END.format("peers")


def run_record(samples: Samples, **failures: list[str]) -> Record:
    return {
        "rounds": 3,
        "window_s": 1.5,
        "machine": page.read_records()["peers"]["machine"],
        "versions": dict.fromkeys(samples, "1.0"),
        "other_cores": 0.01,
        "failures": failures,
        "samples": samples,
    }


@pytest.mark.parametrize("benchmark", page.read_records())
def test_docs_match_the_saved_benchmark_results(benchmark: str) -> None:
    text = (page.ROOT / page.PAGE_NAME).read_text(encoding="utf-8")
    part = page.SECTIONS[benchmark](page.read_records()[benchmark])
    assert page.replaced(text, benchmark, part) == text


def test_readme_matches_the_saved_benchmark_results() -> None:
    text = (page.ROOT / page.README_NAME).read_text(encoding="utf-8")
    assert page.replaced(text, "headlines", page.headlines(page.read_records())) == text
    assert "not measured" not in text


def test_every_section_of_results_is_generated_and_names_one_release() -> None:
    text = (page.ROOT / page.PAGE_NAME).read_text(encoding="utf-8")
    _, _method, *sections = text.split("\n## ")
    assert len(sections) == len(page.SECTIONS)
    for section in sections:
        assert "<!-- measured by" in section
        assert len(re.findall(r"multipaxos\s\d+\.\d+\.\d+", section)) == 1, section


def test_no_saved_run_has_a_failure_that_the_page_would_hide() -> None:
    failed = {name for name, record in page.read_records().items() if record["failures"]}
    assert failed <= {"overload"}  # its failures are elections and lost locks, which it tabulates


def test_failed_run_prints_its_reasons_and_exits_with_status_1(capsys) -> None:
    with pytest.raises(SystemExit, match=r"^1$"):
        page.finish("peers", run_record({}, NATS=["not installed"]), updates_pages=False)
    assert "NATS: not installed" in capsys.readouterr().err


def test_headlines_show_wins_losses_and_the_frozen_leader_below_the_killed_one() -> None:
    samples = {name: {WRITES: [4.0], PAUSE: [1.0]} for name in ("etcd", "ZooKeeper")}
    samples["NATS"] = {WRITES: [6.0, 5.0, 8.0], PAUSE: [0.5, 0.4, 0.6]}
    samples["multipaxos"] = {WRITES: [3.0, 4.0, 2.0], PAUSE: [0.1, 0.2, 0.1]}
    frozen = {"TCP": {"failover: SIGSTOP of the leader: longest wait of a small write, s": [2.5]}}
    text = page.headlines({"peers": run_record(samples), "overload": run_record(frozen)})
    assert "| 3 | 6 (NATS) | 0.50 (0.25 to 0.80) |" in text
    assert (
        "killed, s | 0.1 | 0.5 (NATS) | 5.00 (2.00 to 6.00) |\n"
        "| failover after the leader freezes, s | 2.5 | not compared |"
    ) in text


def test_main_table_shows_the_ratio_to_the_best_peer_and_ignores_the_baseline() -> None:
    figures = {"multipaxos": 6.0, "etcd": 2.0, "ZooKeeper": 4.0, "NATS": 3.0, "floor": 9.0}
    samples = {name: {WRITES: [value], CPU: [value]} for name, value in figures.items()}
    text = page.section(run_record(samples))
    assert f"| {WRITES} | 6 | 2 | 4 | 3 | 9 | 1.50 |" in text
    assert f"| {CPU} | 6 | 2 | 4 | 3 | 9 | 3.00 |" in text


def test_embedded_table_uses_the_faster_pysyncobj_mode_and_keeps_the_main_table(
    tmp_path: Path,
) -> None:
    written = tmp_path / page.PAGE_NAME
    written.parent.mkdir(parents=True)
    for name in (page.PAGE_NAME, page.README_NAME):
        (tmp_path / name).write_bytes((page.ROOT / name).read_bytes())
    one, many = embedded_rate(1), embedded_rate(64)
    batched, unbatched = PYSYNCOBJ
    record = run_record(
        {
            "multipaxos": {one: [600.0], many: [600.0]},
            batched: {one: [100.0], many: [400.0]},
            unbatched: {one: [800.0], many: [200.0]},
        }
    )
    page.write("embedded", record, tmp_path)
    text = written.read_text(encoding="utf-8")
    assert f"| {one} | 600 | 100 | 800 | 0.75 |" in text
    assert f"| {many} | 600 | 400 | 200 | 1.50 |" in text
    assert page.section(page.read_records()["peers"]) in text
    readme = (tmp_path / page.README_NAME).read_text(encoding="utf-8")
    assert "1 in flight | 600 | 800 (PySyncObj) | 0.75 (0.75 to 0.75) |" in readme
    assert page.read_records(tmp_path) == {"embedded": record}


@pytest.mark.slow
def test_wide_area_page_compares_writes_with_every_peer_and_reads_with_etcd(tmp_path: Path) -> None:
    write, read = SiteLoad(25, "write", "follower", 1).row, SiteLoad(25, "read", "leader", 16).row
    (tmp_path / page.PAGE_NAME).parent.mkdir(parents=True)
    for name in (page.PAGE_NAME, page.README_NAME):
        (tmp_path / name).write_bytes((page.ROOT / name).read_bytes())
    samples = {name: {write: [100.0], read: [1.0]} for name in ("ZooKeeper", "NATS")}
    samples["etcd"] = {write: [110.0], read: [80.0]}
    samples["multipaxos"] = {write: [50.0], read: [60.0]}
    page.write(WIDE_AREA, run_record(samples), tmp_path)
    text = (tmp_path / page.PAGE_NAME).read_text(encoding="utf-8")
    assert f"| {write} | 50 | 110 | 100 | 100 | 0.50 |" in text
    assert f"| {read} | 60 | 80 | 1 | 1 | 0.75 |" in text
    assert "<svg" in (tmp_path / page.WIDE_AREA_PLOT_NAME).read_text(encoding="utf-8")


@pytest.mark.slow
def test_page_written_from_a_run_keeps_the_prose_and_shows_medians(tmp_path: Path) -> None:
    written = tmp_path / page.PAGE_NAME
    written.parent.mkdir(parents=True)
    (tmp_path / page.README_NAME).write_bytes((page.ROOT / page.README_NAME).read_bytes())
    written.write_text(f"by hand\n\n{BEGIN}\n\nof last year\n\n{END}\n\nby hand too\n")
    record = run_record(
        {"multipaxos": {WRITES: [9e3, 1e4, 99e3]}, "etcd": {WRITES: [5e3]}},
        NATS=["not installed: nats-server"],
    )
    page.write("peers", record, tmp_path)
    text = written.read_text(encoding="utf-8")
    assert text.startswith("by hand\n\n")
    assert text.endswith("\n\nby hand too\n")
    assert "of last year" not in text
    assert f"| {WRITES} | 10,000 | 5,000 | not measured | not measured |" in text
    assert "nats-server" not in text
    assert wrap(text) == text
    summary = page.missed(record["samples"])
    assert summary == f"0 of {len(TARGETS)} were met, 0 missed, {len(TARGETS)} not measured."
    readme = (tmp_path / page.README_NAME).read_text(encoding="utf-8")
    assert "writes/s, 64 in flight | 10,000 | not measured |" in readme
    assert "<svg" in (tmp_path / page.PLOT_NAME).read_text(encoding="utf-8")
    assert page.read_records(tmp_path) == {"peers": record}


@pytest.mark.parametrize("text", ["no marks", END + BEGIN, 2 * (BEGIN + END)])
def test_page_without_exactly_one_marker_pair_is_rejected(text: str) -> None:
    with pytest.raises(page.PageInvalid):
        page.replaced(text, "peers", "figures")


def test_target_ratio_uses_the_best_peer_and_is_none_if_a_peer_has_no_samples() -> None:
    samples = {"multipaxos": {WRITES: [9e3]}, "etcd": {WRITES: [2e3]}, "NATS": {WRITES: [3e3]}}
    assert measured(samples, TWICE) == 3.0
    assert measured({**samples, "NATS": {}}, TWICE) is None
    costs = {"multipaxos": {CPU: [30.0]}, "etcd": {CPU: [60.0]}, "NATS": {CPU: [40.0]}}
    assert measured(costs, TWICE._replace(row=CPU)) == 0.75


def test_rate_targets_are_minimums_and_pause_targets_are_maximums() -> None:
    assert WRITES in RATES
    assert is_met(TWICE, 2.0)
    assert not is_met(TWICE, 1.9)
    assert is_met(Target(PAUSE, 0.35), 0.35)
    assert not is_met(Target(PAUSE, 0.35), 0.36)
