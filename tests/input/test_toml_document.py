"""Parsing TOML: an error reports the line's number and text."""

from __future__ import annotations

import pytest

from paxos.input.text import InputInvalid
from paxos.input.toml_document import parse_toml


def test_valid_toml_is_parsed() -> None:
    assert parse_toml('a = 1\n[b]\nc = "x"\n') == {"a": 1, "b": {"c": "x"}}


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("a = 1\nb = x\n", "line 2: not TOML: invalid value (strings need quotes) in 'b = x'"),
        ("a = 1\na = 2\n", "line 2: not TOML: duplicate key in 'a = 2'"),
        ("a = 1\na = 2", "line 2: not TOML: duplicate key in 'a = 2'"),
        ('a = "C:\\dir"', "single quotes"),
        ("a: 1", "line 1: not TOML: Expected '='"),
        ("a = " + "[" * 100_000, "too deep"),
    ],
)
@pytest.mark.usefixtures("gc_disabled")
def test_invalid_toml_is_rejected_with_the_line_number_and_text(text: str, reason: str) -> None:
    with pytest.raises(InputInvalid) as refused:
        parse_toml(text)
    assert reason in str(refused.value)
