"""Reading text files: encodings, line endings, compression, size limits and error messages."""

from __future__ import annotations

import gzip
import io
from pathlib import Path

import pytest

from paxos.input.text import InputInvalid, decode_text, read_lines, read_text

TEXT = '{"name": "Grüße"}\n{"name": "☃"}\n'
ENCODINGS = ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32", "utf-32-le")


@pytest.mark.parametrize("encoding", [*ENCODINGS, "utf-32-be"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_text_is_decoded_identically_for_each_encoding_and_line_ending(
    tmp_path: Path, encoding: str, end: str
) -> None:
    data = TEXT.replace("\n", end).encode(encoding)
    (tmp_path / "plain").write_bytes(data)
    (tmp_path / "packed").write_bytes(gzip.compress(data))
    for source in (tmp_path / "plain", tmp_path / "packed", io.BytesIO(data)):
        assert read_text(source) == TEXT
    for source in (tmp_path / "plain", tmp_path / "packed", io.BytesIO(data)):
        assert list(read_lines(source)) == list(enumerate(TEXT.splitlines(), 1))


def test_byte_order_marks_of_concatenated_files_are_stripped() -> None:
    joined = b"\xef\xbb\xbfa\n\xef\xbb\xbfb\n"
    assert [line for _, line in read_lines(io.BytesIO(joined))] == ["a", "b"]


def test_reader_does_not_close_a_caller_supplied_file() -> None:
    file = io.BytesIO(b"a\n")
    assert (read_text(file), file.closed) == ("a\n", False)


@pytest.mark.parametrize("end", ["", "\n", "\n\n"])
def test_read_lines_keeps_empty_lines_and_line_numbers(end: str) -> None:
    found = list(read_lines(io.BytesIO(f"a\n\nb{end}".encode())))
    assert found == [(1, "a"), (2, ""), (3, "b"), (4, "")][: 4 if end == "\n\n" else 3]


def test_legacy_encoding_is_rejected_with_the_line_and_an_iconv_hint() -> None:
    data = "a = 1\nowner = Müller\n".encode("cp1252")
    for read in (decode_text, lambda data: list(read_lines(io.BytesIO(data)))):
        with pytest.raises(InputInvalid, match=r"line 2: the byte 0xfc .* 'Müller' .* iconv -f"):
            read(data)


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (b"\x89PNG\r\n\x1a\n\x00\x01\xff\xfe", "not text"),
        (b"PK\x03\x04\x14\x00\xff", "a ZIP archive"),
        (b"a\nb\x00c", "line 2: the input contains a NUL byte"),
        (gzip.compress(b"text" * 1000, mtime=0)[:-9], "truncated"),
        (b"\xff\xfea", "UTF-16"),
    ],
)
def test_binary_input_is_rejected_with_its_detected_type(data: bytes, why: str) -> None:
    with pytest.raises(InputInvalid, match=why):
        read_text(io.BytesIO(data))


def test_text_above_the_limit_is_refused_before_it_is_read_whole() -> None:
    endless = gzip.compress(b"0" * 3 * 2**20)
    with pytest.raises(InputInvalid, match="larger than 2 MiB"):
        read_text(io.BytesIO(endless), 2 * 2**20)
    assert read_text(io.BytesIO(endless), 3 * 2**20) == "0" * 3 * 2**20


def test_line_above_the_limit_is_refused_with_its_number() -> None:
    lines = read_lines(io.BytesIO(b"a\n" + b"0" * (2**20 + 1)), 2**20)
    assert next(lines) == (1, "a")
    with pytest.raises(InputInvalid, match="line 2: the line is longer than 1 MiB"):
        next(lines)
