"""CSV and TSV import: tables of keys and values, as spreadsheets save them and people type them.

Titles, headers and comments do not become keys, and no part of a value is dropped. An ambiguous
table is refused, with an error that gives the line number and the fix.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import NamedTuple

from paxos.cli.config import import_csv_headers as headers
from paxos.cli.config.import_exports import ParsedImport, format_list, text_entry
from paxos.input.text import InputInvalid
from statemachines.edge_config.client import Put

_DELIMITERS = ",;\t|"

TITLE_ROWS_MAX = 20
"""The header must be within this many rows."""

CELL_CHARS_MAX = 4 * 1024 * 1024
"""The longest cell or line. A row with the largest value fits, even if it consists of quotes."""

_SEP_LINE_PATTERN = re.compile(r'\s*"?sep=([^\n])"?[,;\t ]*(?=\n|$)', re.IGNORECASE)
_COMMENT_PATTERN = re.compile(r' *#(?:[\s#]|[^,;\t|]*$)|"# [^"]*"[,;\t|\s]*$')
_DECIMAL_COMMA_PATTERN = re.compile(r"[-+]?\d[\d.]*,\d+")
_RULER_PATTERN = re.compile(r"[\s|+:,;]*+[-=\u2500-\u257f][-=\s|+:,;\u2500-\u257f]*")


class Row(NamedTuple):
    """A row that is not empty: its first line number, its cells and its source text."""

    line: int
    cells: list[str]
    text: str

    @property
    def excerpt(self) -> str:
        """The start of the row's text, for an error message."""
        return repr(self.text.strip()[:60])

    def starts_with_unquoted(self, start: str) -> bool:
        """Whether the row begins with the unquoted string ``start``."""
        return self.text.lstrip().startswith(start)

    def is_padded(self, column: int) -> bool:
        """Whether a cell begins or ends with white space that is not in quotes."""
        cell = self.cells[column]
        return cell != cell.strip() and '"' + cell.replace('"', '""') + '"' not in self.text


def read_csv(text: str) -> ParsedImport:
    """Return the keys of a table.

    Raises:
        InputInvalid: It is not a table, or is ambiguous.
    """
    csv.field_size_limit(CELL_CHARS_MAX)
    for number, line in enumerate(_iter_lines(text), 1):  # each delimiter would parse it again
        if len(line) > CELL_CHARS_MAX:
            raise _cell_size_error(number)
    delimiters = _DELIMITERS
    if hint := _SEP_LINE_PATTERN.match(text):  # Excel's way to declare the delimiter
        delimiters, text = hint[1], "\n" * hint[0].count("\n") + text[hint.end() :]
    matches = [(row, each) for each in delimiters if (row := _find_header(text, each)) is not None]
    if matches:
        header, delimiter = min(matches, key=lambda pair: pair[0].line)
        return _read_with_header(_Table(text, delimiter, header.text), header.line)
    return _read_without_header(text, delimiters)


def _iter_lines(text: str) -> Iterator[str]:
    """Yield the lines with their ends. ``io.StringIO`` would need four bytes for each character."""
    start = 0
    while start < len(text):
        end = text.find("\n", start) + 1 or len(text)
        yield text[start:end]
        start = end


def _cell_size_error(line: int) -> InputInvalid:
    return InputInvalid(
        f"a cell or a line has more than {CELL_CHARS_MAX:,} characters; add a missing closing"
        " quote, or store the value elsewhere and import a reference to it",
        line,
    )


class _Table:
    """The rows of a text for one delimiter.

    Args:
        text: The whole file.
        delimiter: Separates cells.
        sample_row: A row that shows whether a space follows the delimiter; the first row if empty.

    Attributes:
        comment_lines: Line numbers of the comments that iteration has skipped.
    """

    def __init__(self, text: str, delimiter: str, sample_row: str = "") -> None:
        self.delimiter = delimiter
        self.comment_lines: list[int] = []
        self._text = text
        lines = (
            line for line in _iter_lines(text) if line.strip() and not _COMMENT_PATTERN.match(line)
        )
        self._space_after_delimiter = (
            (sample_row or next(lines, "")).partition(delimiter)[2].startswith(" ")
        )

    def __iter__(self) -> Iterator[Row]:
        source: list[str] = []  # the lines of the current row

        def lines() -> Iterator[str]:
            is_first_line = True
            for number, line in enumerate(_iter_lines(self._text), 1):
                # Comments occur only between rows: a line in a quoted value may start with "#".
                is_comment = not source and _COMMENT_PATTERN.match(line)
                if is_comment and not (is_first_line and self._is_header(line)):
                    self.comment_lines.append(number)
                    line = "\n"
                is_first_line = is_first_line and not line.strip()
                source.append(line)
                yield line

        reader = csv.reader(
            lines(),
            delimiter=self.delimiter,
            skipinitialspace=self._space_after_delimiter,
            strict=True,
        )
        start_line = 1
        try:
            for cells in reader:
                if any(cell.strip() for cell in cells):
                    yield Row(start_line, cells, "".join(source))
                start_line = reader.line_num + 1
                source.clear()
        except csv.Error as error:
            if sum(map(len, source)) > CELL_CHARS_MAX:
                raise _cell_size_error(start_line) from None
            raise InputInvalid(
                f"not CSV: {error}; put the whole cell in quotes, and double each quote in it",
                start_line,
            ) from None

    def _is_header(self, line: str) -> bool:
        return headers.find_key_value_columns(line.strip().split(self.delimiter)) is not None

    def warnings(self) -> list[str]:
        """Return a note about the skipped comments, if there were any."""
        count = len(self.comment_lines)
        if not count:
            return []
        return [f"skipped {count} comment{'s' * (count > 1)}, from line {self.comment_lines[0]} on"]


def _check_rulers(rows: Sequence[Row]) -> None:
    """Refuse a table that is drawn for reading, as in Markdown or a SQL shell."""
    for row in rows:
        if _RULER_PATTERN.fullmatch(row.text):
            raise InputInvalid(
                f"{row.excerpt} is a ruler, as in a Markdown table; save the table as CSV, or"
                " remove the ruler and the spaces that align the columns",
                row.line,
            )


def _check_padding(rows: Sequence[Row], column: int, delimiter: str) -> list[str]:
    """Return a warning about spaces around values. CSV keeps them, but they are hard to see."""
    padded = [row for row in rows if row.is_padded(column)]
    if padded and delimiter == "|":
        raise InputInvalid(
            f"do the spaces in {padded[0].excerpt} align the columns, or belong to the value?"
            " Remove them, or put the value in quotes",
            padded[0].line,
        )
    lines = format_list([row.line for row in padded])
    return [f"kept the spaces around the value on line {lines}"] if padded else []


def _find_header(text: str, delimiter: str) -> Row | None:
    # With the wrong delimiter, valid quoting can fail to parse, so errors are ignored here. Real
    # errors are reported later, when the table is parsed with the chosen delimiter.
    for sample_row in ("", f"{delimiter} "):
        with suppress(InputInvalid):
            for row in islice(_Table(text, delimiter, sample_row), TITLE_ROWS_MAX):
                if headers.find_key_value_columns(row.cells) is not None:
                    return row
    return None


# --- with a header --------------------------------------------------------------------------------


def _read_with_header(table: _Table, header_line: int) -> ParsedImport:
    rows = list(table)
    title_rows = [row for row in rows if row.line < header_line]
    header, *body = rows[len(title_rows) :]
    if (
        header.starts_with_unquoted("# ")
        and body
        and headers.find_key_value_columns(body[0].cells) is not None
    ):
        header, *body = body  # the first row was a comment that describes the columns
    columns = headers.find_key_value_columns(header.cells)
    assert columns is not None
    for row in title_rows:
        if sum(bool(cell.strip()) for cell in row.cells) > 1:
            raise InputInvalid(
                f"is {row.excerpt} a title or a key? Line {header.line} names the columns: remove"
                " this line, or move it below that one",
                row.line,
            )
    _check_rulers(body)
    # Concatenated exports repeat their header.
    body[1:] = [row for row in body[1:] if row.cells != header.cells]
    if table.delimiter == ",":
        for row in body:
            _check_decimal_comma(row, header.cells, columns)
    entries = _rows_to_entries(body, columns, len(header.cells))
    warnings = table.warnings() + _check_padding(body, columns[1], table.delimiter)
    others = [name.strip() for index, name in enumerate(header.cells) if index not in columns]
    if any(others):
        warnings.append(f"ignored columns: {', '.join(filter(None, others))}")
    description = f"a table in CSV from line {header.line} on" if title_rows else "a table in CSV"
    return ParsedImport(description, entries, "; ".join(warnings))


def _check_decimal_comma(row: Row, names: Sequence[str], columns: tuple[int, int]) -> None:
    """Refuse a row in which the delimiter seems to have split a number such as 1,5."""
    key_index, value_index = columns
    if len(row.cells) <= max(columns):
        return
    key, value = row.cells[key_index], row.cells[value_index]
    if re.search(r";\s*[-+]?\d+$", key) and value.isdigit() and f"{key},{value}" in row.text:
        raise InputInvalid(
            f"{row.excerpt} seems to use ';' as its delimiter, but the header uses ','; use"
            " the same"
            " delimiter in every line, or put the key in quotes",
            row.line,
        )
    number = ",".join(row.cells[value_index : value_index + 2])
    if (
        value_index + 1 < len(names)
        and _DECIMAL_COMMA_PATTERN.fullmatch(number)
        and number in row.text
    ):
        is_number_split = len(row.cells) > len(names) or headers.is_text_column(
            names[value_index + 1]
        )
        if is_number_split and "," not in value:
            raise InputInvalid(
                f"is the value {number} with a decimal comma, or {value}? Put it in quotes",
                row.line,
            )


# --- without a header -----------------------------------------------------------------------------


def _read_without_header(text: str, delimiters: str) -> ParsedImport:
    table = _Table(text, _detect_delimiter(text, delimiters))
    rows = list(table)
    _check_rulers(rows)
    if not rows:
        raise InputInvalid("the document is empty")
    first = rows[0]
    header = repr(f"key{table.delimiter}value")
    if len(first.cells) == 1:
        raise InputInvalid(
            f"{first.excerpt} has 1 column; if it is a title, remove it or add the header {header}"
            " below it. Columns are separated by a comma, a semicolon, a tab or '|'",
            first.line,
        )
    if not _is_key_value_row(first):
        raise InputInvalid(
            f"{len(first.cells)} columns, and none are named key and value; add a header that names"
            " them, or put a value that contains the delimiter in quotes",
            first.line,
        )
    if len(delimiters) > 1:
        _check_keys(rows, table.delimiter)
    entries = _rows_to_entries(rows, (0, 1), 2)
    key, value = first.cells[0].strip(), first.cells[1].strip()
    warnings = table.warnings() + _check_padding(rows, 1, table.delimiter)
    if headers.could_be_header(key, value):
        if headers.looks_like_header(key, value, [entry.key for entry in entries[1:]]):
            raise InputInvalid(
                f"is {first.excerpt} a {'header' if value else 'title'} or a key? If it is a"
                " key, add"
                f" the line {header} above it; otherwise replace it with that line",
                first.line,
            )
        warnings.append(f"no header found: line {first.line} is imported as the key {key!r}")
    return ParsedImport("a table in CSV", entries, "; ".join(warnings))


def _detect_delimiter(text: str, delimiters: str) -> str:
    """Return the delimiter that gives two columns in every row.

    Raises:
        InputInvalid: Several delimiters give two columns, and none is clearly the right one.
    """
    candidates: dict[str, list[Row]] = {}
    for delimiter in delimiters:
        with suppress(InputInvalid):  # the quoting may be valid for another delimiter
            table = _Table(text, delimiter)
            if all(map(_is_key_value_row, table)) and (rows := list(table)):
                candidates[delimiter] = rows
    # Any delimiter will fail; the first one in the text gives the clearest error.
    if not candidates:
        lines = (line for line in _iter_lines(text) if not _COMMENT_PATTERN.match(line))
        used = (each for line in lines for each in line if each in delimiters)
        return next(used, delimiters[0])
    # Prefer the delimiter that comes first in the row, so that the other candidates become part of
    # the value, not of the key.
    first, *others = sorted(candidates, key=lambda each: len(candidates[each][0].cells[0]))
    rows = candidates[first]
    if first == "\t" or not others:
        return first  # a key cannot contain a tab
    if first == ";" and all(_DECIMAL_COMMA_PATTERN.fullmatch(row.cells[1].strip()) for row in rows):
        return first
    if "\t" not in others and "," not in others and first != "|":
        return first
    raise _ambiguous_delimiter_error(rows[0], first, others[0])


def _check_keys(rows: Sequence[Row], delimiter: str) -> None:
    """Refuse keys that suggest a wrong delimiter, such as ``gain;1`` in ``gain;1,5;dB``."""
    for other in ";|".replace(delimiter, ""):
        matches = [
            row for row in rows if other in row.cells[0] and not row.starts_with_unquoted('"')
        ]
        if matches and (other == ";" or len(matches) == len(rows)):
            raise _ambiguous_delimiter_error(matches[0], other, delimiter)


def _ambiguous_delimiter_error(row: Row, delimiter: str, other: str) -> InputInvalid:
    return InputInvalid(
        f"is the delimiter in {row.excerpt} {delimiter!r} or {other!r}? Add a header as the"
        " first line:"
        f" {f'key{delimiter}value'!r} or {f'key{other}value'!r}",
        row.line,
    )


def _is_key_value_row(row: Row) -> bool:
    return len(row.cells) >= 2 and not any(cell.strip() for cell in row.cells[2:])


# --- rows to keys ---------------------------------------------------------------------------------


def _rows_to_entries(rows: Sequence[Row], columns: tuple[int, int], width: int) -> list[Put]:
    entries: dict[str, Put] = {}
    for row in rows:
        line, cells, _ = row
        if columns[0] == 0 and row.starts_with_unquoted("#"):
            raise InputInvalid(
                f"is {row.excerpt} a comment or a key? Put a space after the '#' of a comment, or"
                " put the key in quotes",
                line,
            )
        if len(cells) <= max(columns):
            raise InputInvalid(
                f"{len(cells)} columns instead of {width} in {row.excerpt}; add the missing"
                " delimiter, or start a comment with '# '",
                line,
            )
        if any(cell.strip() for cell in cells[width:]):
            raise InputInvalid(
                f"{len(cells)} columns instead of {width}; put a value with the delimiter in"
                " quotes",
                line,
            )
        key, value = cells[columns[0]].strip(), cells[columns[1]]
        if not key:
            raise InputInvalid(
                f"the key is empty in {row.excerpt}; add it, or remove the row", line
            )
        if key in entries:
            raise InputInvalid(f"duplicate key {key}; remove one", line)
        entries[key] = text_entry(key, value)
    return list(entries.values())
