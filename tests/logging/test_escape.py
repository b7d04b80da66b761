"""Escaping untrusted text for terminals, logs and pipes."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos.logging.escape import escape, escape_line_breaks, escape_multiline


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("site-7/cam-3 25 °C 日本語 👩‍👧 می‌خواهم", "site-7/cam-3 25 °C 日本語 👩‍👧 می‌خواهم"),
        (r"C:\new \x1b", r"C:\new \x1b"),
        ("\x1b[31mred\x07", r"\x1b[31mred\x07"),
        ("a\nb\r\tc", r"a\nb\r\tc"),
        ("\u202egnp \u2066x\u2069 \ufeff\x9b1m", r"\u202egnp \u2066x\u2069 \ufeff\u009b1m"),
        ("byte \udce9", r"byte \udce9"),
    ],
)
def test_escape_replaces_control_characters_and_keeps_ordinary_text(text, shown):
    assert escape(text) == shown


def test_escape_block_keeps_newlines_and_tabs():
    assert escape_multiline("a:\n\t- \x1b[2J\r\n") == "a:\n\t- \\x1b[2J\\r\n"


@given(st.text())
def test_single_line_formatting_changes_only_text_with_line_breaks(text):
    line = escape_line_breaks(text)
    assert len(line.splitlines()) <= 1
    assert (line == text) == (len(f"{text}x".splitlines()) == 1)
