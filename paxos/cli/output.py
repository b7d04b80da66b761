"""Output formatting: one JSON object per line for scripts, and plain text for people.

User-supplied text is escaped on a terminal, so it cannot inject control sequences. Files and pipes
receive it as stored. Results go to standard output, and diagnostics to standard error. Drawn tables
and colors are used only on a terminal, so piped output is stable.
"""

from __future__ import annotations

import base64
import json
import os
import re
import shlex
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final

from paxos.logging.escape import escape, escape_line_breaks, escape_multiline

ERROR_STYLE: Final = "bold red"
LEADER_STYLE: Final = "bold green"
"""Highlight styles for a terminal."""

_INDENT = " " * len("paxos:")


def print_line(text: str = "", *, err: bool = False, style: str = "") -> None:
    """Print and flush one line, which may contain user-supplied text.

    Newlines are escaped even in a file or pipe, so that a value cannot forge another key's line.

    Args:
        text: The line, without a trailing newline.
        err: Whether to print to standard error.
        style: The highlight style on a terminal.
    """
    stream = sys.stderr if err else sys.stdout
    if stream is None:
        return  # the stream is closed in a program that embeds the CLI
    if style and stream.isatty():
        from paxos.cli import screen

        screen.console(stderr=err).print(escape(text), style=style)
        return
    stream.write((escape(text) if stream.isatty() else escape_line_breaks(text)) + "\n")
    stream.flush()


def serve_command_line(config: object, node: int) -> str:
    """Return the shell command that runs a node of the cluster file ``config``."""
    return f"paxos serve --config {shlex.quote(str(config))} --node {node}"


@contextmanager
def unlimited_digits() -> Iterator[None]:
    """Lift Python's limit of 4,300 digits on integers that are printed.

    Never run a user's command inside it: the nodes ran it with the limit, so its result may differ.
    """
    limit = sys.get_int_max_str_digits()
    sys.set_int_max_str_digits(0)
    try:
        yield
    finally:
        sys.set_int_max_str_digits(limit)


def print_json(document: Mapping[str, Any]) -> None:
    """Print a JSON object on one line, and flush it for a reader that may be waiting."""
    with unlimited_digits():
        text = json.dumps(document, ensure_ascii=False, separators=(",", ":"))
    if sys.stdout.isatty():
        print_line(text)
    else:
        # Always UTF-8, regardless of the locale, because programs parse this.
        print_bytes(text.encode("utf-8", "replace") + b"\n")


def print_value(value: bytes, *, exact: bool = False) -> None:
    """Print a single value: as raw bytes, or as escaped text on a terminal.

    Unless ``exact`` is set, text gets a trailing newline if it has none, for line-oriented readers.
    """
    omit_newline = exact or value.endswith(b"\n") or not is_text(value)
    if sys.stdout.isatty():
        text = escape_multiline(value_text(value))
        sys.stdout.write(text if text.endswith("\n") else text + "\n")
        sys.stdout.flush()
    else:
        print_bytes(value if omit_newline else value + b"\n")


def print_pieces(pieces: Iterable[str]) -> None:
    """Print a text like ``print_value``. Only for a terminal is it joined in memory."""
    if sys.stdout.isatty():
        print_value("".join(pieces).encode())
    else:
        sys.stdout.flush()
        sys.stdout.buffer.writelines(piece.encode() for piece in pieces)
        sys.stdout.buffer.flush()


def print_bytes(data: bytes) -> None:
    """Write raw bytes to standard output, without escaping."""
    sys.stdout.flush()
    sys.stdout.buffer.write(data)
    sys.stdout.buffer.flush()


def is_text(value: bytes) -> bool:
    """Return whether a value is valid UTF-8 without NUL bytes."""
    try:
        value.decode("utf-8")
    except UnicodeDecodeError:
        return False
    return b"\0" not in value


def value_fields(value: bytes | None) -> dict[str, str | None]:
    """Return the JSON field for a value: "value" for UTF-8 or None, otherwise "value_base64"."""
    if value is None:
        return {"value": None}
    try:
        return {"value": value.decode("utf-8")}
    except UnicodeDecodeError:
        return {"value_base64": base64.b64encode(value).decode("ascii")}


def value_text(value: bytes | None) -> str:
    """Format a value for display: its text, or a placeholder if it is binary or deleted."""
    if value is None:
        return "(deleted)"
    return value.decode("utf-8") if is_text(value) else f"({len(value)} bytes, not text)"


def print_table(
    columns: Sequence[str],
    rows: Iterable[Sequence[str]],
    title: str = "",
    optional_columns: Sequence[str] = (),
    wrap_column: str = "",
) -> None:
    """Print a table: drawn with rich on a terminal, and as aligned plain columns otherwise.

    Args:
        columns: The column names.
        rows: The cells of each row.
        title: Shown above the table on a terminal.
        optional_columns: Columns to drop, in this order, if the terminal is too narrow.
        wrap_column: The column whose long text may wrap.
    """
    if sys.stdout.isatty():
        from paxos.cli import screen, tables

        console = screen.console()
        table = tables.render_table(
            columns,
            list(rows),
            console.width,
            title=title,
            optional_columns=optional_columns,
            wrap_column=wrap_column,
        )
        console.print(table)
        return
    lines = [list(columns), *([escape_line_breaks(cell) for cell in row] for row in rows)]
    widths = [max(len(line[index]) for line in lines) for index in range(len(columns))]
    for line in lines:
        cells = [cell.ljust(width) for cell, width in zip(line, widths, strict=True)]
        print_line("  ".join(cells).rstrip())


def format_bytes(count: int | None) -> str:
    """Format a size in binary units."""
    if count is None:
        return "-"
    size = float(count)
    for unit in ("B", "KiB", "MiB", "GiB"):
        if size < 1024 or unit == "GiB":
            return f"{size:.0f} {unit}" if unit == "B" else f"{size:.1f} {unit}"
        size /= 1024
    raise AssertionError("the last unit ends the loop")


def warn(text: str, style: str = "", hint: str = "", *more_hints: str) -> None:
    """Print a message to standard error, followed by optional hints."""
    for line in _wrap("paxos:", text):
        print_line(line, err=True, style=style)
    for each in filter(None, (hint, *more_hints)):
        for line in _wrap(_INDENT, each):
            print_line(line, err=True)


def _wrap(prefix: str, text: str) -> list[str]:
    """Word-wrap text to the terminal width. A command in backticks stays on one line."""
    try:
        columns = os.get_terminal_size(sys.stderr.fileno()).columns
    except AttributeError, OSError, ValueError:  # closed, or no terminal
        columns = 0
    if not columns:
        return [f"{prefix} {text}"]
    lines = [prefix]
    for gap, word in re.findall(r"( +)((?:`[^`]*`|[^ ])+)", f" {escape(text)}"):
        if lines[-1] != prefix and len(lines[-1] + gap + word) > columns:
            lines.append(f"{_INDENT} {word}")
        else:
            lines[-1] += gap + word
    return lines
