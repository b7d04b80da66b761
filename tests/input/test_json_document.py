"""Parsing hand-written JSON: no lost keys or digits, and errors with a position and a hint."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos.input.json_document import (
    DEPTH_MAX,
    find_line_number,
    json_text,
    parse_json,
    parse_json_lines,
)
from paxos.input.text import InputInvalid

VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
)


@pytest.mark.slow
@given(VALUES)
def test_parsing_and_formatting_match_the_standard_json_module(document: Any) -> None:
    text = json.dumps(document, ensure_ascii=False, sort_keys=True, separators=(",", ":"))
    assert parse_json(text) == document
    assert json_text(parse_json(text)) == text


@pytest.mark.parametrize(
    "number",
    ["13.4049539999999999999", "12345678901234567890.123456789", "1.50", "1E5", "1e400", "-0.0"],
)
def test_number_round_trips_with_its_original_digits(number: str) -> None:
    assert json_text(parse_json(number)) == number
    nested = f'{{"a":[{number},"x",{{}}],"ü":{number}}}'
    assert json_text(parse_json(nested)) == nested


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ('{"a": 1,\n "b": 2, "a": 3}', 'line 2, column 10: "a" appears twice'),
        ('{"a": {"b": 2}, "c": [{"b": 1, "\\u0062": 3}]}', 'column 32: "\\u0062" appears twice'),
        ('{"a": [1, NaN]}', 'column 11: not JSON (in "a"): use null or a string, not NaN'),
        ('{"a": -Infinity}', "use null or a string, not -Infinity"),
        ('{"a": 1,\n "kind": k}', "line 2, column 10: not JSON (in \"kind\"): 'k' is not quoted"),
        ("", "the input is empty"),
        ('{"a": 1', "unexpected end of input"),
        ('{"a": 1,}', "remove the comma before }"),
        ('{"a": [1,\n]}', "remove the comma before ]"),
        ("{'a': 1}", "double quotes"),
        ("{“a”: 1}", "double quotes"),
        ('{"a": 1 // one\n}', "no comments"),
        ('{"a": True}', "write true"),
        ('{"a": "C:\\dir"}', "must be escaped"),
        ('{"a": "C:\\users"}', "must be escaped"),
        ('{"a": "caf\\u00', "is it truncated?"),
        ('{"a": "x\ty"}', r"\t"),
        ('{"a": "x', "not closed"),
        ('{"a": 01}', "invalid number; write it like"),
        ('{"a": .5}', "invalid number; write it like"),
        ('{"a" 5}', "':' is missing before '5}'"),
        ('{"a": 5 "b": 6}', "',' is missing before '\"b\": 6}'"),
        ('{"a": 5}}', "after the end of the document"),
        ("site-7:\n  fps: 25", "the input starts with 'site-7:'; is it in another format?"),
        ("1" * 5000, "thousands of digits"),
        ("[" * (DEPTH_MAX + 2) + "]" * (DEPTH_MAX + 2), "deeper than 500"),
        ("[" * 100_000, "deeper than 500"),
    ],
)
def test_invalid_json_is_rejected_with_a_position_and_a_hint(text: str, reason: str) -> None:
    with pytest.raises(InputInvalid) as refused:
        parse_json(text)
    assert reason in str(refused.value)


def test_document_at_the_depth_limit_round_trips() -> None:
    text = "[" * DEPTH_MAX + "1.50" + "]" * DEPTH_MAX
    assert json_text(parse_json(text)) == text


@pytest.mark.parametrize(
    "text",
    [
        '{"a":1}\n\n{"a":2}\n',
        '\ufeff{"a":1}\n\ufeff{"a":2}',
        '{\n  "a": 1\n}\n{\n  "a": 2\n}',
        '{"a":1} {"a":2}',
    ],
)
def test_json_lines_accepts_single_line_and_multi_line_documents(text: str) -> None:
    assert [document for _, document in parse_json_lines(text)] == [{"a": 1}, {"a": 2}]


@pytest.mark.parametrize(
    ("text", "place"),
    [
        ('{"a": 1}\n{"a": 2}\n{"a": k}', "line 3, column 7"),
        ('{"a": 1}\n{"a": 2\n{"a": 3}', "line 2, column 8"),
        ('{"a": 1}\n\n{"a": 2, "a": 3}', 'line 3, column 10: "a" appears twice'),
        ('{\n "a": 1\n}\n{\n "a": k\n}', "line 5, column 7"),
    ],
)
def test_json_lines_error_reports_its_line_and_column(text: str, place: str) -> None:
    with pytest.raises(InputInvalid) as refused:
        list(parse_json_lines(text))
    assert place in str(refused.value)


def test_line_of_a_value_is_found_by_its_path() -> None:
    text = '{"a": [1, {"b": 2}],\n "c": {"b":\n [3,\n "x, y",\n {}]}}'
    assert parse_json(text)["c"]["b"][2] == {}
    paths: list[tuple[str | int, ...]] = [(), ("a", 1, "b"), ("c",), ("c", "b"), ("c", "b", 2)]
    assert [find_line_number(text, path) for path in paths] == [1, 1, 2, 3, 5]


def test_formatting_a_circular_value_raises_value_error() -> None:
    endless: list[Any] = []
    endless += [endless, endless]
    with pytest.raises(ValueError, match="Circular"):
        json_text(endless)


def test_unclosed_string_with_many_escaped_quotes_is_reported_in_one_pass():
    text = '{"dashboard": "' + '\\"x\\": 1, ' * 200_000 + "\n}"  # hours if each quote restarts
    with pytest.raises(InputInvalid, match=r'in "dashboard".*contains a line break'):
        parse_json(text)
