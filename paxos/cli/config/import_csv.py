"""Tables of keys and values as spreadsheets save them, and as people type them.

It guards that no title becomes a key, and that no part of a value is dropped.
"""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Iterator, Sequence

from paxos.cli.config.import_exports import Found, text_entry
from paxos.input.text import InputInvalid
from statemachines.edge_config_client import Put

_DELIMITERS = ",;\t|"

TITLE_ROWS_MAX = 20
"""So far down the names of the columns are looked for."""

Row = tuple[int, list[str]]
"""The line on which it begins, and its cells."""


def read_csv(text: str) -> Found:
    """Return the keys of a table.

    Raises:
        InputInvalid: It is none, or could be read in two ways.
    """
    rows = list(_rows(text))
    if not rows:
        raise InputInvalid("it is empty")
    for place, (line, header) in enumerate(rows[:TITLE_ROWS_MAX]):
        if (columns := _named(header, is_first=not place)) is not None:
            _check_titles(rows[:place], line)
            what = f"a table in CSV from line {line} on" if place else "a table in CSV"
            return Found(what, _entries(rows[place + 1 :], columns, len(header)))
    line, first = rows[0]
    if len(first) != 2:
        raise InputInvalid(
            f"{len(first)} columns, and none are named key and value; name them in this line", line
        )
    return Found("a table in CSV", _entries(rows, (0, 1), 2))


def _named(row: Sequence[str], *, is_first: bool) -> tuple[int, int] | None:
    """Return the columns of keys and values, if a row names them."""
    names = [cell.strip().casefold() for cell in row]
    if names.count("key") == 1 and names.count("value") == 1:
        return names.index("key"), names.index("value")
    if is_first and names[1:] == ["value"] and names[0] in ("name", "path", "setting"):
        return 0, 1
    return None


def _check_titles(rows: Sequence[Row], header_line: int) -> None:
    for line, row in rows:
        if sum(bool(cell.strip()) for cell in row) > 1:
            raise InputInvalid(
                f"a title or a key? Line {header_line} names the columns: take this line out, or"
                " move it below that",
                line,
            )


def _entries(rows: Sequence[Row], columns: tuple[int, int], width: int) -> list[Put]:
    entries: dict[str, Put] = {}
    for line, row in rows:
        if len(row) <= max(columns):
            raise InputInvalid(f"{len(row)} columns instead of {width}", line)
        if any(cell.strip() for cell in row[width:]):
            raise InputInvalid(
                f"{len(row)} columns instead of {width}; put a value with the delimiter in quotes",
                line,
            )
        key, value = row[columns[0]].strip(), row[columns[1]]
        if key in entries:
            raise InputInvalid(f"{key} stands twice; take one out", line)
        entries[key] = text_entry(key, value)
    return list(entries.values())


def _rows(text: str) -> Iterator[Row]:
    """Yield the rows that are not empty. The header shows how cells are parted, or the first."""
    lines = text.split("\n")
    delimiter = ""
    if lines[0].lower().startswith("sep=") and len(lines[0]) == 5:  # Excel's own hint
        delimiter, lines[0] = lines[0][4], ""
    top = [line for line in lines if line.strip()][:TITLE_ROWS_MAX] or [""]
    model = next((line for line in top if _is_header(line)), top[0])
    delimiter = delimiter or max(_DELIMITERS, key=model.count)
    csv.field_size_limit(max(csv.field_size_limit(), len(text)))  # values have their own limit
    reader = csv.reader(
        io.StringIO("\n".join(lines)),
        delimiter=delimiter,
        skipinitialspace=model.partition(delimiter)[2].startswith(" "),
        strict=True,
    )
    begins = 1
    try:
        for row in reader:
            if any(cell.strip() for cell in row):
                yield begins, row
            begins = reader.line_num + 1
    except csv.Error as error:
        raise InputInvalid(f"not CSV: {error}", begins) from None


def _is_header(line: str) -> bool:
    return _named(re.split(f'["{_DELIMITERS}]', line), is_first=False) is not None
