"""The demo on 80-column terminals with various colors and encodings."""

from __future__ import annotations

import sys

import pytest

from tests.terminal.screens import COLUMNS, NO_COLOR_ENV, PLAIN, on_terminal, run_on_terminal

KINDS = {
    "colours": {},
    "no colours": NO_COLOR_ENV,
    "dumb": PLAIN,
    "C locale": {"LC_ALL": "C"},
    "Latin-1": {"PYTHONIOENCODING": "latin-1"},
}

NARRATION_PROGRAM = """
from paxos.cli.demo.reporter import DemoReporter
reporter = DemoReporter()
with reporter.section("It begins"):
    reporter.info("|" + reporter.render_sparkline([0, 1, 8]) + "|")
    reporter.passed("what was said to the user stands, " * 3 + "[bold] is no markup, :cat: no cat")
reporter.end("The end.", success=True)
"""


@pytest.mark.slow
def test_demo_completes_on_a_terminal():
    terminal = run_on_terminal("demo")
    assert terminal.process.returncode == 0, terminal.text
    assert "All checks passed" in terminal.lines[-1]
    assert "FAILED" not in terminal.text
    assert "writes per 100 ms: |" in terminal.text


@pytest.mark.parametrize("kind", KINDS)
def test_demo_output_fits_80_columns_on_every_terminal_type(kind):
    with on_terminal(sys.executable, "-c", NARRATION_PROGRAM, env=KINDS[kind]) as terminal:
        assert terminal.end() == 0, terminal.text
    assert terminal.lines == [
        "",
        "1. It begins",
        "   | .#|" if kind == "Latin-1" else "   | ▁█|",
        "   ok  what was said to the user stands, what was said to the user stands, what",
        "       was said to the user stands, [bold] is no markup, :cat: no cat",
        "",
        "The end.",
    ]
    assert all(len(line) < COLUMNS for line in terminal.lines)
    assert (b"\x1b" in terminal.sent) == (kind != "dumb")
    coloured = kind not in ("no colours", "dumb")
    assert terminal.colours("The end.") == ({"green"} if coloured else {"default"})
