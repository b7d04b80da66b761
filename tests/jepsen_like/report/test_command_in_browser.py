"""What a reader sees in Chromium after running ``report`` on a file."""

from __future__ import annotations

import html
import json
import re
import shlex
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from jepsen_like import report
from jepsen_like.cli.program import cli
from jepsen_like.history import Entry, write_history
from tests.browser import Browser, needs_browser
from tests.jepsen_like.report.page_scripts import with_script

pytestmark = [needs_browser, pytest.mark.slow]

LOOK = """
  const texts = (selector) => [...document.querySelectorAll(selector)].map((e) => e.textContent);
  const isClipped = (text) => {
    const inner = text.getBoundingClientRect(), outer = text.closest("svg").getBoundingClientRect();
    return inner.left < outer.left || inner.right > outer.right || inner.bottom > outer.bottom;
  };
  const ticks = texts(".plot text");
  document.body.dataset.seen = JSON.stringify({
    error: document.documentElement.dataset.error || "",
    headline: texts("h1")[0],
    replay: texts("#replay")[0],
    figures: texts(".figures div"),
    violations: texts(".window h3"),
    explanation: texts("#impossible p").join(" "),
    keys: texts("#keys-table tbody th, #keys-table tbody td:first-of-type"),
    clipped: [...document.querySelectorAll(".window text")].filter(isClipped).length,
    numbers: ticks.map(Number).filter(Number.isFinite),
  });
"""


def sequential(*operations: tuple[str, str | None, Any], start: int = 0) -> list[Entry]:
    """Return a history of one process, with 500 operations a second."""
    entries = []
    for number, (f, key, value) in enumerate(operations):
        time = start + number * 2_000_000
        entries.append(Entry(0, "invoke", f, key, None if f in ("read", "get") else value, time))
        entries.append(Entry(0, "ok", f, key, value, time + 1_000_000))
    return entries


def look_at(page: str, directory: Path) -> dict[str, Any]:
    document = Browser(directory).document(with_script(page, LOOK))
    found = re.search(r'<body data-seen="([^"]*)"', document)
    assert found is not None
    seen: dict[str, Any] = json.loads(html.unescape(found[1]))
    assert (seen["error"], seen["clipped"]) == ("", 0)
    return seen


def look(source: Path, *options: str) -> dict[str, Any]:
    page = source.parent / "out.html"
    arguments = ["report", str(source), "--out", str(page), *options]
    CliRunner().invoke(cli, arguments, standalone_mode=False, catch_exceptions=False)
    return look_at(page.read_text(encoding="utf-8"), source.parent)


@pytest.fixture
def history(tmp_path: Path) -> Path:
    return tmp_path / "my history.jsonl"


@pytest.mark.parametrize("start_s", [864_000, 1_800_000_000])
def test_plot_starts_at_the_first_entry_of_a_late_clock(history: Path, start_s: int) -> None:
    write_history(history, sequential(*[("write", "a", 1)] * 1200, start=start_s * 10**9))
    seen = look(history, "--model", "kv")
    assert 400 <= max(seen["numbers"]) <= 600, "the highest tick is the rate"
    assert f"clock at 0 s{start_s:,} s" in seen["figures"]


def test_plot_of_a_short_history_shows_its_rate(history: Path) -> None:
    write_history(history, sequential(*[("write", "a", 1)] * 20))
    assert 400 <= max(look(history, "--model", "kv")["numbers"]) <= 600


@pytest.mark.parametrize(("model", "write"), [("kv", "write"), ("counter", "add")])
def test_earliest_violation_of_all_keys_is_first(history: Path, model: str, write: str) -> None:
    writes = [(write, key, 1) for key in "abc"]
    write_history(
        history, sequential(*writes, ("read", "c", 2), ("read", "b", 1), ("read", "a", 3))
    )
    seen = look(history, "--model", model)
    assert "key 'c'" in seen["headline"] and "(entry 8)" in seen["headline"]
    assert seen["violations"] == ["Key c: ✖ read → 2", "Key a: ✖ read → 3"]
    assert seen["keys"] == ["c", "✖ no", "a", "✖ no", "b", "✓ yes"]


def test_key_without_a_verdict_is_shown_as_not_checked(tmp_path: Path) -> None:
    entries = sequential(("read", "c", 2), ("read", "a", 3))
    data = report.ReportData("run", "no", "No.", history=entries, impossible={"a": 3})
    seen = look_at(report.render(data), tmp_path)
    assert seen["keys"] == ["a", "✖ no", "c", "not checked"]
    assert "1 other key was not checked, and may fail earlier" in seen["explanation"]


MANY = list(range(1000, 1200))
LACKING = [each for each in MANY if each != 1100]
SWAPPED = [*MANY[:100], 1101, 1100, *MANY[102:]]


@pytest.mark.parametrize(
    ("model", "earlier", "result", "expected"),
    [
        ("set", [("add", n) for n in MANY], LACKING, "It lacks 1100,"),
        ("set", [("add", n) for n in (1000, *MANY, 1100)], LACKING, "It lacks 1100, added"),
        ("set", [("add", n) for n in (*MANY, 1100)], [*MANY, 1100], "It has 1100 more than once"),
        ("append", [("append", n) for n in MANY], LACKING, "It lacks 1100,"),
        ("set", [("add", n) for n in LACKING], MANY, "It has 1100 more often"),
        (
            "append",
            [*(("append", n) for n in MANY), ("read", MANY)],
            SWAPPED,
            "from element 101 on",
        ),
        ("kv", [("write", MANY)], LACKING, "it lacks 1100."),
        ("kv", [("write", "x" * 400 + "a" + "x" * 400)], "x" * 801, "from character 401 on"),
        ("kv-append", [("append", str(n)) for n in MANY], "".join(map(str, MANY[1:])), '"1000"'),
        ("kv", [("write", 1)], True, "No operation wrote true."),
    ],
    ids=[
        *("set", "added twice", "duplicate", "list", "surplus", "order", "register", "text"),
        *("appended text", "true"),
    ],
)
def test_explanation_names_the_wrong_part_of_a_read(
    history: Path, model: str, earlier: list[tuple[str, Any]], result: Any, expected: str
) -> None:
    read = ("get" if model == "kv-append" else "read", "a", result)
    write_history(history, sequential(*((f, "a", value) for f, value in earlier), read))
    assert expected in look(history, "--model", model)["explanation"]


def test_header_gives_the_line_the_text_and_a_command_that_runs(history: Path) -> None:
    write_history(history, sequential(("write", "ключ", 1), ("read", "ключ", "東京\u202e")))
    history.write_text("\n\n" + history.read_text(encoding="utf-8"), encoding="utf-8")
    seen = look(history, "--model", "kv", "--format", "jsonl")
    assert "line 6: key 'ключ': the read of process 0 returned \"東京\\u202e\"" in seen["headline"]
    arguments = shlex.split(seen["replay"])[3:]
    assert arguments == ["check", "--model", "kv", "--format", "jsonl", str(history)]
    assert json.loads(CliRunner().invoke(cli, arguments).output)["reason"] in seen["headline"]


def test_history_still_gives_its_page_after_it_was_named_as_the_output(history: Path) -> None:
    write_history(history, sequential(("write", "a", 1), ("read", "a", None)))
    arguments = ["report", "--model", "kv", str(history), "--out", str(history)]
    assert "would overwrite the input" in CliRunner().invoke(cli, arguments).output
    assert look(history, "--model", "kv")["violations"] == ["Key a: ✖ read → null"]


def test_caption_of_the_manuals_example_is_not_clipped(history: Path) -> None:
    write_history(history, sequential(("write", "a", 1), ("read", "a", None)))
    seen = look(history, "--model", "kv")
    assert (seen["violations"], seen["clipped"]) == (["Key a: ✖ read → null"], 0)


@pytest.mark.parametrize("workload", ["tasks", "locks"])
def test_directory_of_a_run_needs_no_model(tmp_path: Path, workload: str) -> None:
    out = tmp_path / "run"
    options = ["--workload", workload, "--nemesis", "none", "--time", "3", "--no-report"]
    CliRunner().invoke(cli, ["run", *options, "--out", str(out)], catch_exceptions=False)
    saved = json.loads((out / "result.json").read_text())
    assert {each["verdict"] for each in saved["checks"]} == {"yes"}
    seen = look(out)
    assert seen["headline"].startswith(("Guarantees hold: ", saved["reason"]))
    assert f"operations{saved['operations']:,}" in seen["figures"]
