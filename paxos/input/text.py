"""Decoding of text files supplied by users.

This module handles byte order marks (BOM), UTF-16, UTF-32, line endings, gzip and size limits for
all text input. It never guesses a code page: ambiguous bytes are rejected with the line number and
a suggested fix.
"""

from __future__ import annotations

import codecs
import gzip
import io
import re
import zlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, BinaryIO, Final

MEBIBYTE: Final = 1024 * 1024

TEXT_BYTES_MAX: Final = 256 * MEBIBYTE
"""Maximum size of a file read into memory: enough for two million keys or a batch of tasks."""

LINE_BYTES_MAX: Final = 16 * MEBIBYTE
"""Maximum size of one line in a file that is read line by line."""

# Check UTF-32 first, because its little-endian BOM starts with the UTF-16 BOM.
_BOMS = (
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
_TRAILING_WORD_PATTERN = re.compile(rb"[^\x00-\x20\"',:;=/]*\Z")
_LEADING_WORD_PATTERN = re.compile(rb"[^\x00-\x20\"',:;=/]{0,20}")
_GZIP_MAGIC = b"\x1f\x8b"
_ARCHIVE_SIGNATURES = {
    b"PK\x03\x04": "a ZIP archive (possibly a spreadsheet)",
    b"\xfd7zXZ": "compressed with xz",
    b"BZh": "compressed with bzip2",
    b"\x28\xb5\x2f\xfd": "compressed with Zstandard",
}


class InputInvalid(ValueError):
    """The input cannot be parsed. The message gives the position and a suggested fix.

    Attributes:
        reason: The error description, without the position.
        line: The line number, from 1, or None if the error concerns the whole input.
        column: The column number, from 1, or None.
    """

    def __init__(self, reason: str, line: int | None = None, column: int | None = None) -> None:
        location = "" if line is None else f"line {line}"
        location += "" if column is None else f", column {column}"
        super().__init__(f"{location}: {reason}" if location else reason)
        self.reason = reason
        self.line = line
        self.column = column


def read_text(source: Path | BinaryIO, bytes_max: int = TEXT_BYTES_MAX) -> str:
    """Read and decode a whole file or binary stream, such as ``sys.stdin.buffer``.

    Args:
        source: The path or stream. Gzip input is decompressed automatically.
        bytes_max: The maximum size after decompression.

    Raises:
        InputInvalid: The input is too large or is not text.
        OSError: The input cannot be read.
    """
    with _open_input(source) as file:
        return decode_text(_read_bounded(file, bytes_max))


def parse_text[T](
    source: Path | BinaryIO, parse: Callable[[str], T], parse_large: Callable[[Iterator[str]], T]
) -> T:
    """Parse the result of ``read_text``, or give ``parse_large`` the pieces of a larger input.

    Raises:
        InputInvalid: The input is not text.
        OSError: The input cannot be read.
    """
    with _open_input(source) as file:
        head = _read_beyond(file, TEXT_BYTES_MAX)
        if len(head) > TEXT_BYTES_MAX:
            return parse_large(_decode_pieces(head, file))
    text = decode_text(head)
    del head
    return parse(text)


def size_error(bytes_max: int = TEXT_BYTES_MAX) -> InputInvalid:
    """Return the error for an input that is too large."""
    return InputInvalid(
        f"the input is larger than {bytes_max // MEBIBYTE} MiB; split it into several files"
    )


def decode_text(data: bytes | bytearray) -> str:
    r"""Decode bytes to text, and normalize line endings to ``\n``.

    A byte order mark selects the encoding. Without one, UTF-16 and UTF-32 are detected by the zero
    bytes in the first character, which other text never contains. The default is UTF-8.

    Raises:
        InputInvalid: The data is binary or uses another encoding, such as a Windows code page.
    """
    return _decode(data, _detect_encoding(data))


def read_lines(
    source: Path | BinaryIO, line_bytes_max: int = LINE_BYTES_MAX
) -> Iterator[tuple[int, str]]:
    """Yield (line number, line) pairs, numbered from 1 and without line endings.

    UTF-8 input is streamed, so it can be of any length.

    Raises:
        InputInvalid: A line is too long or is not text.
        OSError: The file cannot be read.
    """
    with _open_input(source) as file:
        encoding = _detect_encoding(file.peek(4)[:4])
        if encoding != "utf-8":
            # Line endings span several bytes here, so read the whole file. Such files are usually
            # saved from an editor and are small.
            text = _decode(_read_bounded(file, TEXT_BYTES_MAX), encoding)
            yield from enumerate(text.removesuffix("\n").split("\n"), 1)
            return
        number = 0
        while line := file.readline(line_bytes_max + 1):
            if len(line) > line_bytes_max:
                limit_mib = line_bytes_max // MEBIBYTE
                raise InputInvalid(f"the line is longer than {limit_mib} MiB", number + 1)
            try:
                text = _decode(line, encoding)
            except InputInvalid as error:
                raise InputInvalid(error.reason, number + 1) from None
            # The chunk holds several lines if they end with a bare carriage return.
            for each in text.removesuffix("\n").split("\n"):
                number += 1
                yield number, each


# --- bytes ----------------------------------------------------------------------------------------


@contextmanager
def _open_input(source: Path | BinaryIO) -> Iterator[io.BufferedReader[Any]]:
    """Open a path or wrap an open stream, decompressing gzip input."""
    with ExitStack() as stack:
        file = stack.enter_context(source.open("rb")) if isinstance(source, Path) else source
        buffered: io.BufferedReader[Any] = io.BufferedReader(_NonClosingReader(file))
        if buffered.peek(2)[:2] != _GZIP_MAGIC:
            yield buffered
            return
        try:
            yield io.BufferedReader(gzip.GzipFile(fileobj=buffered))
        except (gzip.BadGzipFile, EOFError, zlib.error) as error:
            raise InputInvalid(f"the gzip data is corrupt or truncated: {error}") from None


class _NonClosingReader(io.RawIOBase):
    """A wrapper that keeps the caller's file open when the buffered reader is closed."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data = self._file.read(len(buffer))
        buffer[: len(data)] = data
        return len(data)


def _read_bounded(file: BinaryIO, bytes_max: int) -> bytearray:
    if len(data := _read_beyond(file, bytes_max)) > bytes_max:
        raise size_error(bytes_max)
    return data


def _read_beyond(file: BinaryIO, bytes_max: int) -> bytearray:
    """Read to the end of a file, or until the data is longer than ``bytes_max``."""
    data = bytearray()
    while len(data) <= bytes_max and (chunk := file.read(MEBIBYTE)):
        data += chunk
    return data


def _decode_pieces(head: bytearray, file: BinaryIO) -> Iterator[str]:
    """Decode ``head``, which this empties, and then the rest of its file."""
    encoding = _detect_encoding(head)
    decoder = codecs.getincrementaldecoder(encoding)()
    try:
        while chunk := head[:MEBIBYTE] or file.read(MEBIBYTE):
            del head[:MEBIBYTE]
            yield decoder.decode(chunk)
        yield decoder.decode(b"", final=True)
    except UnicodeDecodeError:
        raise InputInvalid(f"the input has bytes that are not {encoding.upper()}") from None


def _detect_encoding(data: bytes | bytearray) -> str:
    """Detect the encoding from the first bytes."""
    for bom, encoding in _BOMS:
        if data.startswith(bom):
            return encoding
    match [byte == 0 for byte in data[:4]]:
        case [False, True, True, True]:
            return "utf-32-le"
        case [True, True, True, False]:
            return "utf-32-be"
        case [False, True, *_]:
            return "utf-16-le"
        case [True, False, *_]:
            return "utf-16-be"
    return "utf-8"


def _decode(data: bytes | bytearray, encoding: str) -> str:
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        raise _decode_error(bytes(data), encoding, error) from None
    if "\0" in text:
        line = text.count("\n", 0, text.index("\0")) + 1
        raise InputInvalid("the input contains a NUL byte, so it is not text", line)
    return text.removeprefix("\ufeff").replace("\r\n", "\n").replace("\r", "\n")


def _decode_error(data: bytes, encoding: str, error: UnicodeDecodeError) -> InputInvalid:
    for magic, description in _ARCHIVE_SIGNATURES.items():
        if data.startswith(magic):
            return InputInvalid(f"the input is {description}, not text; unpack or export it first")
    if encoding != "utf-8":
        return InputInvalid(f"the input starts as {encoding.upper()} but contains invalid bytes")
    line = data.count(b"\n", 0, error.start) + 1
    if b"\0" in data:
        return InputInvalid("the input is not text; is it an image, a program or an archive?", line)
    # Quote the whole word, so that the user can check whether the suggested encoding is right.
    word = _TRAILING_WORD_PATTERN.search(data[max(0, error.start - 20) : error.start])
    after = _LEADING_WORD_PATTERN.match(data, error.start)
    cp1252_word = ((word[0] if word else b"") + (after[0] if after else b"")).decode(
        "cp1252", "replace"
    )
    return InputInvalid(
        f"the byte 0x{data[error.start]:02x} is not UTF-8: save the file as UTF-8. If"
        f" {cp1252_word!r}"
        " looks correct, convert it with: iconv -f WINDOWS-1252 -t UTF-8 FILE > NEW",
        line,
    )
