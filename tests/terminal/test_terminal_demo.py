"""The demo on 80-column terminals with various colors and encodings."""

from __future__ import annotations

import sys

import pytest

from tests.terminal.screens import COLOURLESS, COLUMNS, PLAIN, on_terminal, shown

KINDS = {
    "colours": {},
    "no colours": COLOURLESS,
    "dumb": PLAIN,
    "C locale": {"LC_ALL": "C"},
    "Latin-1": {"PYTHONIOENCODING": "latin-1"},
}

STORY = """
from paxos.cli.demo.narrator import Narrator
narrator = Narrator()
with narrator.chapter("It begins"):
    narrator.fact("|" + narrator.draw([0, 1, 8]) + "|")
    narrator.proved("what was said to the user stands, " * 3 + "[bold] is no markup, :cat: no cat")
narrator.end("The end.", good=True)
"""


@pytest.mark.slow
@pytest.mark.processes
def test_demo_on_a_terminal_tells_the_story_to_its_end():
    terminal = shown("demo")
    assert terminal.process.returncode == 0, terminal.text
    assert "All checks passed" in terminal.lines[-1]
    assert "FAILED" not in terminal.text
    assert "writes per 100 ms: |" in terminal.text


@pytest.mark.parametrize("kind", KINDS)
def test_story_on_a_terminal_of_any_kind_is_told_within_its_columns(kind):
    with on_terminal(sys.executable, "-c", STORY, env=KINDS[kind]) as terminal:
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
