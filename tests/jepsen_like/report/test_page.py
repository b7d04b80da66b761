"""The HTML report: its content, its escaping of untrusted text, and its size limits."""

from __future__ import annotations

import base64
import hashlib
import json
import re
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from jepsen_like import report
from jepsen_like.history import Entry
from jepsen_like.report import libraries, page_data
from jepsen_like.report.facts import ReportData
from tests.jepsen_like.report.example_runs import failing_run, good_run, simulated_run
from tests.jepsen_like.report.hostile_data import evil_facts

ROOT = Path(__file__).resolve().parents[3]


def embedded_data(html: str) -> dict[str, Any]:
    found = re.search(r'<script type="application/json" id="data">(.*?)</script>', html, re.DOTALL)
    assert found is not None
    data: dict[str, Any] = json.loads(found[1])
    return data


@pytest.fixture(scope="module")
def failing_page() -> str:
    return report.render(failing_run())


@pytest.mark.slow
def test_failing_run_page_begins_with_the_verdict_and_replay_command(
    failing_page: str,
) -> None:
    facts = failing_run()
    assert '<html lang="en" data-verdict="no">' in failing_page
    assert f"<h1>{facts.sentence}</h1>" in failing_page
    code = re.search(r'<code id="replay"[^>]*>(.*?)</code>', failing_page)
    assert code is not None
    assert re.sub(r"</?span>", "", code[1]) == facts.replay
    assert failing_page.index("Violation") < code.start()


def test_failing_run_page_highlights_the_violating_operation(
    failing_page: str,
) -> None:
    window = failing_page[failing_page.index('<article class="window">') :]
    window = window[: window.index("</article>")]
    assert window.count('data-target="yes"') == 1
    assert re.search(
        r'<g class="bar ok this bad" data-target="yes">.*?✖ read → 7', window, re.DOTALL
    )
    assert "The last writer of 7 is process" in window
    assert "The longest valid order found" in window


def test_simulation_page_shows_steps_messages_and_conflicting_slots() -> None:
    html = report.render(simulated_run())
    assert html.count('class="flight arrived"') == 14
    assert html.count('class="flight arrived talk"') == 5
    assert html.count('class="flight lost"') == 3
    assert html.count('class="flight in-flight"') == 1
    assert html.count('class="cross"') == 3
    assert "Nodes decided different values in 1 slot." in html
    assert re.search(r'<li value="11" class="wrong">.*?Violation: .*?write 5', html, re.DOTALL)


def test_counts_of_zero_are_shown_with_a_warning() -> None:
    html = report.render(simulated_run())
    row = re.compile(r'<tr class="zero"><th scope="row">([^<]*)</th>.*?⚠ </span>([^<]*)<')
    assert row.findall(html) == [
        ("clock drift", "no effect"),
        ("took over with a hole", "never reached"),
        ("a snapshot outran the log", "never reached"),
    ]


def test_page_omits_sections_without_data() -> None:
    html = report.render(ReportData("nothing", "unknown", "Nothing was done."))
    sections = re.findall(r'<section id="(\w+)"', html)
    assert sections == ["legend"]
    assert 'data-verdict="unknown"' in html


@pytest.mark.slow
def test_missing_counts_are_derived_from_the_history() -> None:
    facts = replace(good_run(100), counts={"seed": 1234})
    figures = re.findall(r"<dt>([^<]*)</dt><dd>([^<]*)</dd>", report.render(facts))
    assert figures[0] == ("operations", "100")
    assert figures[-1] == ("seed", "1234")
    assert sum(int(figure) for _, figure in figures[1:4]) == 100


@pytest.mark.slow
def test_rendering_is_deterministic() -> None:
    assert report.render(failing_run(400)) == report.render(failing_run(400))


@pytest.mark.slow
def test_rendered_page_is_written_as_utf_8(tmp_path: Path) -> None:
    facts = evil_facts()
    report.write(facts, tmp_path / "report.html")
    assert (tmp_path / "report.html").read_bytes().decode() == report.render(facts)


def test_page_omits_times_if_the_history_has_no_timestamps() -> None:
    facts = failing_run(200, keys=1)
    history = [entry._replace(time=0) for entry in facts.history]
    html = report.render(replace(facts, history=history, bands=(), phases=()))
    assert 'id="time"' not in html
    assert 'scope="col" class="right">Took' not in html
    assert "0.000000 s" not in html
    assert not embedded_data(html)["timed"]


# --- escaping and external resources --------------------------------------------------------------


def test_untrusted_text_is_escaped() -> None:
    html = report.render(evil_facts())
    assert "<script>bad" not in html
    assert "<img" not in html
    assert "onerror=bad()&gt;" in html
    assert "{{ 7*7 }}" in html
    assert "\u202e" not in html
    assert "\x00" not in html
    assert html.count("<script") == 2
    assert html.count("</script>") == 2


def test_embedded_json_preserves_hostile_text_without_closing_the_script_tag() -> None:
    data = embedded_data(report.render(evil_facts()))
    assert any("</script><script>bad()" in text for text in data["texts"])


def test_csp_blocks_external_resources_and_foreign_scripts(failing_page: str) -> None:
    assert not re.search(r"""(?:src|href)\s*=\s*["']?\s*(?:https?:)?//""", failing_page)
    assert not re.search(r"@import|url\(\s*[\"']?(?:https?:)?//", failing_page)
    policy = re.search(r'Content-Security-Policy" content="([^"]*)"', failing_page)
    script = re.search(r"<script>(.*?)</script>", failing_page, re.DOTALL)
    assert policy is not None
    assert script is not None
    digest = base64.b64encode(hashlib.sha256(script[1].encode()).digest()).decode()
    assert f"script-src &#39;sha256-{digest}&#39;" in policy[1]
    assert policy[1].startswith("default-src &#39;none&#39;;")


# --- sizes ---------------------------------------------------------------------------------------


@pytest.mark.slow
def test_page_size_stays_small_for_reads_of_growing_lists() -> None:
    history: list[Entry] = []
    for number in range(1_000):
        history.append(Entry(0, "invoke", "read", None, None, 2 * number))
        history.append(Entry(0, "ok", "read", None, list(range(5 * number)), 2 * number + 1))
    html = report.render(ReportData("growing", "yes", "All good.", history=history))
    assert len(html) < 400_000


@pytest.mark.slow
def test_truncated_page_data_keeps_the_operations_around_the_violation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(page_data, "JSON_CHARS_MAX", 20_000)
    facts = failing_run(3_000, keys=2)
    data = embedded_data(report.render(facts))
    worst = data["keys"][0]
    name, operations, *_, bad, skipped, columns, _is_valid = worst
    assert name in facts.impossible
    assert len(columns[0]) < operations
    assert skipped <= bad < skipped + len(columns[0])
    assert len(json.dumps(data)) < 40_000


@pytest.mark.slow
def test_keys_over_the_limit_are_counted_as_omitted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(page_data, "KEYS_MAX", 5)
    data = embedded_data(report.render(good_run(500, keys=20)))
    assert len(data["keys"]) == 5
    assert data["left_out"] > 0


# --- where the libraries are missing -------------------------------------------------------------


def test_availability_check_and_render_report_a_missing_dependency(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert report.available() is None
    monkeypatch.setattr(libraries, "REQUIRED_LIBRARIES", ("jinja2", "matplotlib_that_nobody_has"))
    said = "a report needs matplotlib_that_nobody_has: pip install matplotlib_that_nobody_has"
    assert report.available() == said
    with pytest.raises(report.ReportUnavailable, match="pip install matplotlib_"):
        report.render(ReportData("nothing", "unknown", "Nothing was done."))


@pytest.mark.slow
def test_cli_imports_report_dependencies_lazily() -> None:
    program = (
        "import sys, jepsen_like.cli.program, jepsen_like.report\n"
        "print([name for name in ('jinja2', 'markupsafe', 'matplotlib') if name in sys.modules])"
    )
    done = subprocess.run(
        [sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=True
    )
    assert done.stdout.strip() == "[]"
