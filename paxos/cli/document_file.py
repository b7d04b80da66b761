"""Reading of input documents from a file or standard input.

The caller supplies the parser. Errors become a ``CommandError`` that names the file.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import BinaryIO

from paxos.cli.exits import CommandError, Exit
from paxos.input.text import read_text


def read_document[T](file: BinaryIO, read: Callable[[str], T]) -> T:
    """Read a file as text and return the result of parsing it with ``read``.

    Args:
        file: A file opened by ``click.File("rb")``, which may be standard input.
        read: The parser. On invalid input it raises ValueError with the location.

    Raises:
        CommandError: The file is not text, is too large, or cannot be parsed.
    """
    name = _display_name(file)
    try:
        return read(read_text(file))
    except (ValueError, OSError) as error:
        raise CommandError(Exit.USAGE, f"{name}: {error}") from error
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


def _display_name(file: BinaryIO) -> str:
    name = getattr(file, "name", "<stdin>")
    return "standard input" if name == "<stdin>" else str(name)
