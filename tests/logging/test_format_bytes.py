"""Formatting the bytes of commands and results as one readable, escaped line."""

from __future__ import annotations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from paxos.logging.format_bytes import OUTPUT_CHARS_MAX, format_bytes, format_differing_bytes
from statemachines.edge_config.client import put_command

PUT = put_command("site-7/fps", b"25", "text/plain")


@pytest.mark.parametrize(
    ("data", "shown"),
    [
        (b"25", "'25'"),
        (b"", "''"),
        ("grün\n".encode(), r"'grün\n'"),
        ("grün".encode()[:3], "'gr'"),  # cut within a character
        ("a\u202eb".encode(), r"'a\u202eb'"),
        (b"\x1b[31m", r"b'\x1b[31m'"),
        (PUT, "[1, 1, 'site-7/fps', '25', 'text/plain']"),
        (PUT[:20], "[1, 1, 'site-7/fps', '25', ...]"),
        (PUT + b"\x07", repr(PUT + b"\x07")),
        (b"\x93\x01\xc4\x01\xff\x91\xc0", r"[1, b'\xff', [None]]"),
        (b"\xff\xfe", r"b'\xff\xfe'"),
    ],
)
def test_bytes_are_formatted_as_text_or_msgpack_fields(data: bytes, shown: str) -> None:
    assert format_bytes(data) == shown


@example(b"\x91" * 1000 + b"\xc0")
@given(st.binary(max_size=2000))
def test_any_bytes_format_as_one_short_printable_line(data: bytes) -> None:
    shown = format_bytes(data)
    assert shown.isprintable()
    assert 0 < len(shown) <= OUTPUT_CHARS_MAX


def test_format_pair_shows_where_long_values_differ() -> None:
    assert format_differing_bytes(b"4", b"6") == ("'4'", "'6'")
    one, other = format_differing_bytes(b"x" * 900 + b"a", b"x" * 900 + b"b")
    assert one == f"{b'x' * 16 + b'a'!r} from byte 884 on"
    assert other == f"{b'x' * 16 + b'b'!r} from byte 884 on"
