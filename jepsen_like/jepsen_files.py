"""Parsers for Jepsen's output files: ``history.edn``, ``history.txt`` and ``jepsen.log``.

Each parser takes numbered lines and yields entries with their line numbers. Jepsen identifies
clients by integers; a process named by a keyword is a nemesis. In a history of several objects
(``jepsen.independent``), each value is a ``[key value]`` pair, and the key becomes the entry's key.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from typing import Any, Final

from jepsen_like.edn import UnterminatedValue, parse_edn, read_value, skip_whitespace
from jepsen_like.history import NEMESIS, TYPES, Entry
from paxos.input.text import InputInvalid

NumberedLines = Iterable[tuple[int, str]]
NumberedEntries = Iterator[tuple[int, Entry]]

OPERATION_CHARACTERS_MAX: Final = 16 * 1024 * 1024
"""Maximum size of an operation that spans several lines. A single line has the same limit."""

LOG_LINE_PATTERN: Final = re.compile(
    r"(?P<date>\d{4}-\d\d-\d\d\S* [\d:,.]+\S*\s+)?[A-Z]+\s+(?:\[[^\]]*\]\s+)?"
    r"(?P<logger>[\w.$-]+)(?:\s+-|:)\s?(?P<text>.*)",
    re.DOTALL,
)
JEPSEN_LOGGER: Final = "jepsen.util"
COLUMNS: Final = (":process", ":type", ":f", ":value")
ENTRY_START_PATTERN: Final = re.compile(r"\s*\S+\s+:(?:invoke|ok|fail|info)\s")


# --- history.edn ----------------------------------------------------------------------------------


def parse_edn_history(lines: NumberedLines) -> NumberedEntries:
    """Parse operation maps: one per line, spanning several lines, or all in one vector."""
    return _extract_keys(_iter_edn_entries(lines))


def _iter_edn_entries(lines: NumberedLines) -> NumberedEntries:
    operations = _OperationParser()
    for number, line in lines:
        if operations.add(number, line):
            yield from operations.read()
    yield from operations.read()
    operations.end()


class _OperationParser:
    """An incremental parser for operations that may span line boundaries."""

    def __init__(self) -> None:
        self._converter = _EntryConverter()
        self._lines: list[str] = []
        self._first_line_number = 1  # line number of the first buffered line
        self._buffered_chars = 0
        self._reparse_threshold = 0  # retry an incomplete parse at this buffer size
        self._in_vector = False

    def add(self, number: int, line: str) -> bool:
        """Buffer a line. Return True if it is time to call ``read``."""
        if not self._lines:
            self._first_line_number = number
        self._lines.append(line)
        self._buffered_chars += len(line)
        return self._buffered_chars >= self._reparse_threshold

    def read(self) -> NumberedEntries:
        """Yield the complete operations, and keep the remainder in the buffer."""
        text, at, start = "\n".join(self._lines), self._first_line_number, 0
        while True:
            begin = skip_whitespace(text, start)
            at, start = at + text.count("\n", start, begin), begin
            if start == len(text):
                break
            if text[start] in ("])" if self._in_vector else "[("):
                self._in_vector, start = not self._in_vector, start + 1
                continue
            try:
                fields, end = read_value(text, start)
                entry = self._converter.read(fields)
            except UnterminatedValue:
                if len(text) - start > OPERATION_CHARACTERS_MAX:
                    raise InputInvalid("unterminated operation starts here", at) from None
                break
            except ValueError as error:
                raise InputInvalid(str(error), at) from None
            yield at, entry
            at, start = at + text.count("\n", start, end), end
        self._first_line_number, self._buffered_chars = at, len(text) - start
        self._lines = [text[start:]] if self._buffered_chars else []
        self._reparse_threshold = self._buffered_chars * 5 // 4

    def end(self) -> None:
        """Raise ``InputInvalid`` if the input ended in the middle of a value."""
        if self._lines or self._in_vector:
            text = "the file is truncated: the value that starts here is not closed"
            raise InputInvalid(text, self._first_line_number)


class _EntryConverter:
    """Converts maps to entries, keeping timestamps monotonic while ``:index`` increases."""

    def __init__(self) -> None:
        self._last_index = -1
        self._last_time = 0

    def read(self, fields: Any) -> Entry:
        """Convert one map to an entry. Raises ValueError if the map is invalid."""
        entry = parse_entry(fields)
        index, time = fields.get(":index"), fields.get(":time")
        if type(index) is not int:
            return entry._replace(time=time if type(time) is int else 0)
        if index > self._last_index:
            self._last_time = max(self._last_time, time if type(time) is int else 0)
        elif type(time) is int:
            self._last_time = time
        else:
            raise ValueError(
                f":index goes back from {self._last_index} to {index}, and there is no :time"
            )
        self._last_index = index
        return entry._replace(time=self._last_time)


def parse_kv_log(lines: NumberedLines) -> NumberedEntries:
    """Parse one ``{:process P, :type TYPE, :f F, :key "K", :value V}`` map per line."""
    for number, line in lines:
        if not line or line.isspace():
            continue
        try:
            fields = parse_edn(line)
            entry = parse_entry(fields)
            if ":key" not in fields and entry.process != NEMESIS:
                raise ValueError("field :key is missing")
        except ValueError as error:
            raise InputInvalid(str(error), number) from None
        yield number, entry


# --- history.txt and jepsen.log -------------------------------------------------------------------


def parse_text_history(lines: NumberedLines) -> NumberedEntries:
    """Parse whitespace-separated columns: process, type, function, value and optional error."""
    return _extract_keys(_iter_column_entries(lines))


def _iter_column_entries(lines: NumberedLines) -> NumberedEntries:
    failed = False
    for number, line in lines:
        # Jepsen writes error messages verbatim, so they may span several lines.
        if not line or line.isspace() or (failed and not ENTRY_START_PATTERN.match(line)):
            continue
        entry = _parse_columns(line, number)
        failed = entry.error is not None
        yield number, entry


def parse_jepsen_log(lines: NumberedLines) -> NumberedEntries:
    """Parse the lines logged by ``jepsen.util``, and skip those of other loggers."""
    return _extract_keys(_iter_log_entries(lines))


def _iter_log_entries(lines: NumberedLines) -> NumberedEntries:
    has_timestamps = False
    for number, text in lines:
        line = LOG_LINE_PATTERN.fullmatch(text)
        if line is None:
            # Only logs with timestamps contain multi-line messages.
            if has_timestamps or not text or text.isspace():
                continue
            raise InputInvalid(f"not a log line: {text[:40]!r}", number)
        has_timestamps = has_timestamps or line["date"] is not None
        if line["logger"] == JEPSEN_LOGGER and (
            not has_timestamps or ENTRY_START_PATTERN.match(line["text"])
        ):
            yield number, _parse_columns(line["text"], number)


def _parse_columns(text: str, number: int) -> Entry:
    fields: dict[str, Any] = {}
    end = 0
    try:
        for name in COLUMNS:
            if skip_whitespace(text, end) == len(text):
                expected = "process, type, f, value"
                raise ValueError(f"expected columns {expected}; found {len(fields)}: {text[:40]!r}")
            fields[name], end = read_value(text, end)
    except ValueError as error:
        raise InputInvalid(str(error), number) from None
    try:
        return parse_entry(fields | {":error": text[end:].strip() or None})
    except ValueError as error:
        raise InputInvalid(str(error), number) from None


# --- entries --------------------------------------------------------------------------------------


def parse_entry(fields: Any) -> Entry:
    """Convert an operation map to an entry.

    Raises:
        ValueError: If the map is not a valid operation.
    """
    if not isinstance(fields, dict):
        raise ValueError(f"not a map: {json.dumps(fields)[:40]}")
    for name in (":process", ":type", ":f"):
        if name not in fields:
            raise ValueError(f"field {name} is missing")
    process, type_, f = (fields[name] for name in (":process", ":type", ":f"))
    value, key = fields.get(":value"), fields.get(":key")
    if isinstance(process, str) and process.startswith(":"):
        return Entry(NEMESIS, "info", str(f).removeprefix(":"), None, value, 0)
    if type(process) is not int:
        raise ValueError(f"process is {process!r}, not an integer")
    if not isinstance(type_, str) or type_[1:] not in TYPES:
        raise ValueError(f"type is {type_!r}, not :invoke, :ok, :fail or :info")
    if not isinstance(f, str) or not f.startswith(":"):
        raise ValueError(f"f is {f!r}, not a keyword")
    error = fields.get(":error")
    if error is None and type_ in (":fail", ":info") and isinstance(value, str):
        error = value  # older logs put the error in :value
    kind: Any = type_[1:]
    return Entry(process, kind, f[1:], _to_text(key), value, 0, _to_text(error))


def _to_text(value: Any) -> str | None:
    if value is None or isinstance(value, str):
        return value
    if type(value) is int:
        return str(value)
    return json.dumps(value, ensure_ascii=False)


def _extract_keys(entries: NumberedEntries) -> NumberedEntries:
    """Split ``[key value]`` pairs into key and value, if every invocation has such a pair."""
    read = list(entries)
    if not all(_has_key(entry) for _, entry in read if entry.type == "invoke"):
        yield from read
        return
    keys: dict[int | str, str | None] = {}
    for number, entry in read:
        value = entry.value
        if entry.process == NEMESIS:
            yield number, entry
        elif entry.type == "invoke" or _is_pair(value):
            key = keys[entry.process] = _to_text(value[0])
            yield number, entry._replace(key=key, value=value[1])
        else:  # the value was replaced by an error
            yield number, entry._replace(key=keys.get(entry.process))


def _has_key(invocation: Entry) -> bool:
    if invocation.key is not None or not _is_pair(invocation.value):
        return False
    # The [old new] argument of a cas on a single register is not a [key value] pair.
    return invocation.f != "cas" or _is_pair(invocation.value[1])


def _is_pair(value: Any) -> bool:
    return isinstance(value, list) and len(value) == 2 and not isinstance(value[0], list | dict)
