"""``python -m jepsen_like report``: from a history, or a run, to a page and an exit status."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from jepsen_like import report
from jepsen_like.cli.exits import ExitCode
from jepsen_like.cli.program import cli
from jepsen_like.history import Entry, write_history
from tests.jepsen_like.report.example_runs import good_run

STALE = [
    Entry(0, "invoke", "write", "a", 1, 10),
    Entry(0, "ok", "write", "a", 1, 20),
    Entry(1, "invoke", "read", "a", None, 30),
    Entry(1, "ok", "read", "a", None, 40),
]


def run(*arguments: str) -> tuple[int, Result]:
    """Return the exit status of the command, and what it printed."""
    result = CliRunner().invoke(cli, ["report", *arguments], standalone_mode=False)
    return int(result.return_value or 0), result


@pytest.mark.slow
def test_report_of_a_nonlinearizable_history_marks_the_violation(tmp_path: Path) -> None:
    history = tmp_path / "history.jsonl"
    write_history(history, STALE)
    status, result = run("--model", "cas-register", str(history))
    page = tmp_path / "history.jsonl.html"
    assert (status, result.output.splitlines()[-1]) == (ExitCode.VIOLATION, f"wrote {page}")
    html = page.read_text(encoding="utf-8")
    assert 'data-verdict="no"' in html
    assert "✖ </span>read → null" in html


def test_report_of_a_run_reads_model_faults_and_verdict_from_result_json(tmp_path: Path) -> None:
    facts = good_run(200)
    write_history(tmp_path / "history.jsonl", facts.history)
    document = {
        "verdict": "unknown",
        "reason": "the run proved too little: only 3 kills",
        "model": "cas-register",
        "seed": 99,
        "faults": {"kill": 3, "pause": 0},
        "not_proved": ["only 3 kills"],
    }
    (tmp_path / "result.json").write_text(json.dumps(document), encoding="utf-8")
    status, _ = run(str(tmp_path))
    html = (tmp_path / "report.html").read_text(encoding="utf-8")
    assert status == ExitCode.INCONCLUSIVE
    assert "<h1>the run proved too little: only 3 kills</h1>" in html
    assert "<dt>seed</dt><dd>99</dd>" in html
    assert '<th scope="row">pause</th><td class="right">0</td>' in html
    assert "final reads" in html


def test_report_of_a_history_requires_the_model_option(tmp_path: Path) -> None:
    history = tmp_path / "history.jsonl"
    write_history(history, STALE)
    _, result = run(str(history))
    assert "--model" in str(result.exception)
    assert not (tmp_path / "history.jsonl.html").exists()


def test_report_without_its_dependencies_suggests_the_install_command(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(report, "available", lambda: "pip install jinja2")
    history = tmp_path / "history.jsonl"
    write_history(history, STALE)
    _, result = run("--model", "cas-register", str(history))
    assert "pip install jinja2" in str(result.exception)


@pytest.mark.parametrize("name", ["history.jsonl", "logs/../history.jsonl", "soft", "hard"])
def test_report_refuses_to_overwrite_its_history_under_any_name(tmp_path: Path, name: str) -> None:
    history = tmp_path / "history.jsonl"
    write_history(history, STALE)
    before = history.read_bytes()
    (tmp_path / "logs").mkdir()
    (tmp_path / "soft").symlink_to(history)
    (tmp_path / "hard").hardlink_to(history)
    _, result = run("--model", "kv", str(history), "--out", str(tmp_path / name))
    assert f"overwrite the input {history}" in str(result.exception)
    assert history.read_bytes() == before


@pytest.mark.parametrize("name", ["history.jsonl", "result.json", "history-locks.jsonl"])
def test_report_refuses_to_overwrite_the_evidence_of_a_run(tmp_path: Path, name: str) -> None:
    write_history(tmp_path / "history.jsonl", STALE)
    write_history(tmp_path / "history-locks.jsonl", STALE)
    (tmp_path / "result.json").write_text('{"model": "kv"}')
    before = (tmp_path / name).read_bytes()
    _, result = run(str(tmp_path), "--out", str(tmp_path / name))
    assert "would overwrite" in str(result.exception)
    assert (tmp_path / name).read_bytes() == before


@pytest.mark.parametrize(
    "command", [["report", "--model", "kv", "b.jsonl", "--out"], ["simulate", "--report"]]
)
def test_page_does_not_replace_another_history(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: list[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("a.jsonl", "b.jsonl"):  # as after `report --out *.jsonl`
        write_history(tmp_path / name, STALE)
    result = CliRunner().invoke(cli, [*command, "a.jsonl"])
    assert (tmp_path / "a.jsonl").read_bytes() == (tmp_path / "b.jsonl").read_bytes()
    assert "a.jsonl, which is not an HTML page" in result.output


@pytest.mark.slow
def test_report_replaces_an_empty_file_and_an_earlier_report(tmp_path: Path) -> None:
    history, page = tmp_path / "history.jsonl", tmp_path / "page"
    write_history(history, STALE)
    page.touch()
    for model in ("kv", "cas-register"):
        run("--model", model, str(history), "--out", str(page))
        assert f", as {model}" in page.read_text(encoding="utf-8")


@pytest.mark.slow
def test_replay_command_fails_like_a_run_whose_history_alone_passes(tmp_path: Path) -> None:
    write_history(tmp_path / "history.jsonl", STALE[:2])
    saved = {"model": "kv", "verdict": "no", "reason": "the replicas differ"}
    (tmp_path / "result.json").write_text(json.dumps(saved))
    assert run(str(tmp_path))[0] == ExitCode.VIOLATION
    page = (tmp_path / "report.html").read_text(encoding="utf-8")
    assert f"python -m jepsen_like report {tmp_path}<" in re.sub("</?span>", "", page)


@pytest.mark.parametrize("option", ["--report", "--trace"])
def test_replay_refuses_to_overwrite_its_case(tmp_path: Path, option: str) -> None:
    case = tmp_path / "case.json"
    case.write_text("{}")
    result = CliRunner().invoke(cli, ["simulate", "--replay", str(case), option, str(case)])
    assert "overwrite the input" in result.output
    assert case.read_text() == "{}"
