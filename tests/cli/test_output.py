"""Formatting of command results and of the demo's narration."""

from __future__ import annotations

import io
import json
import os
import re
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos.cli.demo.reporter import SPARKLINE_CHARS, DemoReporter, sparkline
from paxos.cli.exits import CommandError, Exit
from paxos.cli.output import format_bytes, print_json, print_table, value_fields, value_text


def test_json_output_is_one_line_with_unescaped_unicode(
    capsys: pytest.CaptureFixture[str],
) -> None:
    print_json({"key": "Zürich/cam", "value": "a\nb"})
    printed = capsys.readouterr().out
    assert printed.count("\n") == 1
    assert "Zürich" in printed
    assert json.loads(printed) == {"key": "Zürich/cam", "value": "a\nb"}


def test_utf_8_value_is_output_as_text() -> None:
    assert value_fields("25 °C".encode()) == {"value": "25 °C"}


def test_binary_value_is_output_as_base64() -> None:
    assert value_fields(b"\xff\x00") == {"value_base64": "/wA="}
    assert value_text(b"\xff\x00") == "(2 bytes, not text)"


def test_deleted_value_is_output_as_null() -> None:
    assert value_fields(None) == {"value": None}
    assert value_text(None) == "(deleted)"


def test_table_without_a_terminal_is_aligned_plain_text(capsys: pytest.CaptureFixture[str]) -> None:
    print_table(("node", "role"), [("1", "leader"), ("12", "follower")], "not shown")
    assert capsys.readouterr().out == "node  role\n1     leader\n12    follower\n"


@pytest.mark.parametrize(
    ("count", "text"),
    [(None, "-"), (0, "0 B"), (1023, "1023 B"), (1024, "1.0 KiB"), (3 * 2**40, "3072.0 GiB")],
)
def test_byte_counts_use_human_readable_units(count: int | None, text: str) -> None:
    assert format_bytes(count) == text


def test_error_hint_is_printed_on_its_own_line(capsys: pytest.CaptureFixture[str]) -> None:
    CommandError(Exit.USAGE, "the port is in use", "Stop the other node.").show()
    assert capsys.readouterr().err == "paxos: the port is in use\n       Stop the other node.\n"


def test_json_output_is_utf_8_in_an_ascii_locale() -> None:
    program = "from paxos.cli.output import print_json; print_json({'key': 'Z\\u00fcrich'})"
    done = subprocess.run(
        [sys.executable, "-c", program],
        env=os.environ | {"PYTHONIOENCODING": "ascii"},
        capture_output=True,
        check=True,
    )
    assert done.stdout == '{"key":"Zürich"}\n'.encode()


def test_sparkline_falls_back_to_ascii(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(io.BytesIO(), encoding="ascii"))
    assert DemoReporter().render_sparkline([0, 1, 8]) == " .#"
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(io.BytesIO(), encoding="utf-8"))
    assert DemoReporter().render_sparkline([0, 1, 8]) == " ▁█"


def test_demo_reporter_does_not_interpret_markup_on_a_terminal(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class Terminal(io.StringIO):
        encoding = "utf-8"

        def isatty(self) -> bool:
            return True

    told = Terminal()
    monkeypatch.setattr(sys, "stdout", told)
    monkeypatch.setenv("TERM", "xterm")
    narrator = DemoReporter()
    with narrator.section("It begins"):
        narrator.info("[bold] is no markup here")
        narrator.passed("it holds")
        narrator.failed("it does not")
    narrator.end("The end", success=True)
    text = re.sub(r"\x1b\[[0-9;?]*[a-zA-Z]", "", told.getvalue())
    for line in ("1. It begins", "[bold] is no markup here", "it holds", "it does not", "The end"):
        assert line in text


@given(st.lists(st.integers(min_value=0, max_value=10_000), max_size=40))
def test_sparkline_is_blank_exactly_for_zero_counts(counts: list[int]) -> None:
    drawn = sparkline(counts)
    assert [bar == SPARKLINE_CHARS[0] for bar in drawn] == [count == 0 for count in counts]
    if any(counts):
        assert drawn[counts.index(max(counts))] == SPARKLINE_CHARS[-1]
