"""History file formats: native JSON Lines, Jepsen's three formats, and key-value logs.

Each format has a parser that turns lines into entries. Formats also differ in whether a process may
invoke another operation after an ``info`` (unknown outcome). Jepsen's documentation forbids such
invocations, but older Jepsen logs contain them. Accepting them is harmless, because the earlier
operation stays open.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterator, Mapping
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple

from jepsen_like.history import Entry, HistoryError, HistoryFile, Lines, collect, json_entries
from jepsen_like.jepsen_files import (
    parse_edn_history,
    parse_jepsen_log,
    parse_kv_log,
    parse_text_history,
)
from paxos.input.text import InputInvalid, read_lines

STDIN_PATH: Final = Path("-")
GZIP_SUFFIX: Final = ".gz"


class Format(NamedTuple):
    """A history format: its parser, and how to detect it.

    Attributes:
        entries: Parses numbered lines into entries.
        suffix: The file name extension.
        first_line_pattern: Matches the first non-blank line.
        allows_process_reuse: Whether a process may invoke another operation after ``info``.
    """

    entries: Callable[[Lines], Iterator[tuple[int, Entry]]]
    suffix: str
    first_line_pattern: re.Pattern[str]
    allows_process_reuse: bool = True


FORMATS: Mapping[str, Format] = {
    "jsonl": Format(json_entries, ".jsonl", re.compile(r'\{\s*["}]'), allows_process_reuse=False),
    "jepsen-edn": Format(parse_edn_history, ".edn", re.compile(r"[\[(]|#|\{(?!.*:key\b)")),
    "jepsen-log": Format(parse_jepsen_log, ".log", re.compile(r"[A-Z]+\s|\d{4}-")),
    "jepsen-txt": Format(parse_text_history, ".txt", re.compile(r"[^{\s]+\s+:\w+\s")),
    "kv-log": Format(parse_kv_log, ".txt", re.compile(r"\{")),
}


def read_file(path: Path, format_name: str | None = None) -> HistoryFile:
    """Read a history file, detecting its format unless one is given.

    The format is detected from the file name extension. If that is ambiguous, the first line
    decides. Files compressed with gzip are decompressed.

    Args:
        path: The file, or ``-`` for standard input.
        format_name: A key of ``FORMATS``, or None to detect the format.

    Raises:
        HistoryError: If the format is unknown or the file is malformed. The message includes the
            file name and, if known, the line number.
        OSError: If the file cannot be read.
    """
    name = "standard input" if path == STDIN_PATH else str(path)
    candidates = [format_name] if format_name is not None else _formats_for_suffix(path)
    lines = read_lines(sys.stdin.buffer if path == STDIN_PATH else path)
    try:
        first = next((line for line in lines if line[1].strip()), None)
    except InputInvalid as error:
        raise HistoryError(f"{name}:{error.line or 1}: {error.reason}", 0) from None
    if first is None:
        return HistoryFile([], [])
    text = first[1].strip()
    matches = (each for each in candidates if FORMATS[each].first_line_pattern.match(text))
    chosen = FORMATS[candidates[0] if len(candidates) == 1 else next(matches, candidates[-1])]
    return collect(
        name, chosen.entries(chain([first], lines)), process_reused=chosen.allows_process_reuse
    )


def _formats_for_suffix(path: Path) -> list[str]:
    """Return the names of the formats that match the file name extension."""
    if path == STDIN_PATH:
        return list(FORMATS)
    uncompressed_path = path.with_suffix("") if path.suffix.lower() == GZIP_SUFFIX else path
    suffix = uncompressed_path.suffix.lower()
    found = [name for name, each in FORMATS.items() if each.suffix == suffix]
    if not found:
        known = ", ".join(f"{each.suffix} ({name})" for name, each in FORMATS.items())
        raise HistoryError(
            f"{path}: unknown file extension {uncompressed_path.suffix!r}; supported: {known}", 0
        )
    return found
