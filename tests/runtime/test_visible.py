"""Escaping untrusted text for terminals, logs and pipes."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos.logging.escape import escape, escape_block, one_line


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
def test_visible_text_acts_on_no_terminal_and_ordinary_text_stays(text, shown):
    assert escape(text) == shown


def test_block_keeps_its_lines_and_tabs():
    assert escape_block("a:\n\t- \x1b[2J\r\n") == "a:\n\t- \\x1b[2J\\r\n"


@given(st.text())
def test_line_of_a_pipe_is_the_text_itself_unless_something_would_end_it(text):
    line = one_line(text)
    assert len(line.splitlines()) <= 1
    assert (line == text) == (len(f"{text}x".splitlines()) == 1)
