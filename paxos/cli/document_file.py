"""Reading of input documents from a file or standard input.

The caller supplies the parser. Errors become a ``CommandError`` that names the file.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import BinaryIO

from paxos.cli.exits import CommandError, Exit
from paxos.input.text import parse_text, read_text

MESSAGE_CHARS_MAX = 2000
"""A longer error loses its middle. It quotes a part of the input, such as a name of megabytes."""


def read_document[T](
    file: BinaryIO, read: Callable[[str], T], read_large: Callable[[Iterator[str]], T] | None = None
) -> T:
    """Read a file as text and return the result of parsing it with ``read``.

    Args:
        file: A file opened by ``click.File("rb")``, which may be standard input.
        read: The parser. On invalid input it raises ValueError with the location.
        read_large: The parser for the pieces of a file that is too large for ``read``, if any.

    Raises:
        CommandError: The file is not text, is too large, or cannot be parsed.
    """
    name = _display_name(file)
    try:
        return read(read_text(file)) if read_large is None else parse_text(file, read, read_large)
    except (ValueError, OSError) as error:
        raise CommandError(Exit.USAGE, f"{name}: {_shorten(str(error))}") from error
    except MemoryError:
        raise CommandError(
            Exit.USAGE,
            f"{name}: it is too large for the memory that this process may use",
            "Split it into several files.",
        ) from None


def read_value(file: BinaryIO, bytes_max: int, label: str) -> bytes:
    """Return a file's raw bytes.

    Args:
        file: A file opened by ``click.File("rb")``.
        bytes_max: The size limit. Reading stops as soon as it is exceeded.
        label: What to call the data in an error message, such as "value".

    Raises:
        CommandError: The file exceeds the limit or cannot be read.
    """
    try:
        data = file.read(bytes_max + 1)
    except OSError as error:
        raise CommandError(Exit.USAGE, f"{_display_name(file)}: cannot be read: {error}") from error
    if len(data) > bytes_max:
        raise CommandError(
            Exit.USAGE,
            f"{_display_name(file)}: {label} too long: the limit is {bytes_max} bytes",
            "Store the file elsewhere, and write a reference to it instead.",
        )
    return data


def _shorten(message: str) -> str:
    if len(message) <= MESSAGE_CHARS_MAX:
        return message
    kept = MESSAGE_CHARS_MAX // 10
    return f"{message[:kept]}... ({len(message) - 2 * kept:,} more characters) {message[-kept:]}"


def _display_name(file: BinaryIO) -> str:
    name = getattr(file, "name", "<stdin>")
    return "standard input" if name == "<stdin>" else str(name)
