"""Key and prefix validation, and the corrections that its errors suggest."""

from __future__ import annotations

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from statemachines.edge_config.format import DEFAULT_LIMITS
from statemachines.edge_config.keys import (
    find_key_error,
    find_path_error,
    find_prefix_error,
    parse_key,
    printable_key,
)
from statemachines.edge_config.kv.keys import key_to_text


@pytest.mark.parametrize(
    "key", ["site-7/fps", "$edgeAgent", "a b/ü", "-5", "x" * 1024, "/a", "/a/b"]
)
def test_valid_key_passes_validation(key: str) -> None:
    assert find_key_error(key, DEFAULT_LIMITS) is None
    assert find_prefix_error(key, DEFAULT_LIMITS) is None


@pytest.mark.parametrize(
    ("key", "fault"),
    [
        ("/site-7/", "it ends with a slash; write '/site-7'"),
        ("/" + "x" * 1024, "the limit is 1024 bytes"),
        ("site-7/", "it ends with a slash; write 'site-7'"),
        ("site-7//fps", "two slashes in a row; write 'site-7/fps'"),
        ("//site-7//", "write '/site-7'"),
        ("caf\udce9", "it is not UTF-8; is the terminal or file in another encoding?"),
        ("fps\n", "a newline or another control character; write 'fps'"),
        ("", "the key is empty"),
        ("/", "the key is empty"),
        ("x" * 1025, "the limit is 1024 bytes"),
        ("ü" * 1000, "the limit is 1024 bytes"),
    ],
)
def test_invalid_key_error_gives_the_reason_or_a_correction(key: str, fault: str) -> None:
    assert fault in str(find_key_error(key, DEFAULT_LIMITS))


def test_path_has_no_leading_slash() -> None:
    assert "it begins with a slash; write 'a/b'" in str(find_path_error("/a/b", DEFAULT_LIMITS))


@given(st.binary(min_size=1) | st.text("a/%\n\x85ü", min_size=1).map(str.encode), st.booleans())
def test_printable_key_has_no_control_character_and_parses_back(key: bytes, escaped: bool) -> None:
    text = key_to_text(b"bytes://" * escaped + key)
    assert not re.search(r"[\x00-\x1f\x7f-\x9f]", printable_key(text))
    assert parse_key(printable_key(text)) == text


@pytest.mark.parametrize("prefix", ["", "site-7", "site-7/", "-", " ", "/", "/site-7/"])
def test_valid_prefix_passes_validation(prefix: str) -> None:
    assert find_prefix_error(prefix, DEFAULT_LIMITS) is None


@pytest.mark.parametrize(
    ("prefix", "fault"),
    [
        ("site-7//", "write 'site-7/'"),
        ("a\n", "control character"),
    ],
)
def test_invalid_prefix_error_gives_the_reason_or_a_correction(prefix: str, fault: str) -> None:
    assert re.search(fault, str(find_prefix_error(prefix, DEFAULT_LIMITS)))
