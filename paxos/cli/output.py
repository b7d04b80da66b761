"""What commands print: one JSON object per line for scripts, plain lines for people.

Owns the spelling of ``--json`` fields for keys, changes and values, and the law for texts that
users wrote: a terminal shows them and obeys none, a file or pipe gets them as they are stored.
Standard output carries results only; whatever explains goes to standard error. Tables and colours
appear only when standard output is a terminal, so a pipe always sees the same text.
"""

from __future__ import annotations

import base64
import json
import os
import re
import shlex
import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from paxos.logging.escape import escape, escape_block, one_line

TROUBLE: Final = "bold red"
LEADING: Final = "bold green"
"""Styles of what stands out on a terminal."""

_INDENT = " " * len("paxos:")


class Marked(str):
    """A cell that stands out on a terminal; anywhere else it is a text like any other."""

    __slots__ = ("style",)
    style: str

    def __new__(cls, text: str, style: str) -> Marked:
        """Return the text with a style of rich's."""
        marked = super().__new__(cls, text)
        marked.style = style
        return marked


def print_line(text: str = "", *, err: bool = False, style: str = "") -> None:
    """Print one line, at once, with whatever texts of users are in it.

    It stays one line: a newline in a text becomes an escape, also in a file or pipe, so that no
    value can pass for the line of another key.

    Args:
        text: The line, without its end.
        err: Whether it goes to standard error.
        style: How it stands out on a terminal.
    """
    stream = sys.stderr if err else sys.stdout
    if stream is None:
        return  # closed, in a program that imports this one
    if style and stream.isatty():
        from paxos.cli import screen

        screen.console(stderr=err).print(escape(text), style=style)
        return
    stream.write((escape(text) if stream.isatty() else one_line(text)) + "\n")
    stream.flush()


def serve_line(config: object, node: int) -> str:
    """Return the command that runs a node of the cluster file at ``config``, to be typed."""
    return f"paxos serve --config {shlex.quote(str(config))} --node {node}"


def print_json(document: Mapping[str, Any]) -> None:
    """Print one object on one line, at once: a reader at the other end of a pipe waits for it."""
    text = json.dumps(document, ensure_ascii=False, separators=(",", ":"))
    if sys.stdout.isatty():
        print_line(text)
    else:
        # UTF-8 whatever the locale says: programs read this.
        print_bytes(text.encode("utf-8", "replace") + b"\n")


def print_value(value: bytes, *, exact: bool = False) -> None:
    """Print a value that stands alone: its bytes, or on a terminal its text.

    A text that does not end with a newline gets one, so that programs that read lines see it,
    unless it is asked for exactly.
    """
    ended = exact or value.endswith(b"\n") or not is_text(value)
    if sys.stdout.isatty():
        text = escape_block(value_text(value))
        sys.stdout.write(text if text.endswith("\n") else text + "\n")
        sys.stdout.flush()
    else:
        print_bytes(value if ended else value + b"\n")


def print_bytes(data: bytes) -> None:
    """Print exactly these bytes, which must be meant for a program."""
    sys.stdout.flush()
    sys.stdout.buffer.write(data)
    sys.stdout.buffer.flush()


def is_text(value: bytes) -> bool:
    """Return whether a value is a text: UTF-8, and without the zeros that no text has."""
    try:
        value.decode("utf-8")
    except UnicodeDecodeError:
        return False
    return b"\0" not in value


def value_fields(value: bytes | None) -> dict[str, str | None]:
    """Return ``value`` as text if it is UTF-8, else ``value_base64``; None stays None."""
    if value is None:
        return {"value": None}
    try:
        return {"value": value.decode("utf-8")}
    except UnicodeDecodeError:
        return {"value_base64": base64.b64encode(value).decode("ascii")}


def value_text(value: bytes | None) -> str:
    """Return a value for a person: its text, or what kind of bytes it is."""
    if value is None:
        return "(deleted)"
    return value.decode("utf-8") if is_text(value) else f"({len(value)} bytes, not text)"


def print_table(
    columns: Sequence[str],
    rows: Iterable[Sequence[str]],
    title: str = "",
    spare: Sequence[str] = (),
    folds: str = "",
) -> None:
    """Print a table: drawn on a terminal, in aligned plain columns anywhere else.

    Args:
        columns: Their names.
        rows: Their cells.
        title: Above the table, on a terminal.
        spare: Columns that a terminal without room for all does without, the first of them first.
        folds: The column with long texts, which may go on below.
    """
    if sys.stdout.isatty():
        from paxos.cli import screen, tables

        on = screen.console()
        drawn = tables.drawn_table(
            columns, list(rows), on.width, title=title, spare=spare, folds=folds
        )
        on.print(drawn)
        return
    lines = [list(columns), *([one_line(cell) for cell in row] for row in rows)]
    widths = [max(len(line[at]) for line in lines) for at in range(len(columns))]
    for line in lines:
        cells = [cell.ljust(width) for cell, width in zip(line, widths, strict=True)]
        print_line("  ".join(cells).rstrip())


def bytes_text(count: int | None) -> str:
    """Return a size for a person, in binary units."""
    if count is None:
        return "-"
    size = float(count)
    for unit in ("B", "KiB", "MiB", "GiB"):
        if size < 1024 or unit == "GiB":
            return f"{size:.0f} {unit}" if unit == "B" else f"{size:.1f} {unit}"
        size /= 1024
    raise AssertionError("the last unit ends the loop")


def warn(text: str, style: str = "", remedy: str = "") -> None:
    """Tell the person something on standard error, and what to do about it below."""
    for line in _folded("paxos:", text):
        print_line(line, err=True, style=style)
    for line in _folded(_INDENT, remedy) if remedy else ():
        print_line(line, err=True)


def _folded(front: str, text: str) -> list[str]:
    """Break a text between words where a terminal ends; a `command` stays whole, to be copied."""
    try:
        columns = os.get_terminal_size(sys.stderr.fileno()).columns
    except (AttributeError, OSError, ValueError):  # closed, or no terminal
        columns = 0
    if not columns:
        return [f"{front} {text}"]
    lines = [front]
    for gap, word in re.findall(r"( +)((?:`[^`]*`|[^ ])+)", f" {escape(text)}"):
        if lines[-1] != front and len(lines[-1] + gap + word) > columns:
            lines.append(f"{_INDENT} {word}")
        else:
            lines[-1] += gap + word
    return lines
