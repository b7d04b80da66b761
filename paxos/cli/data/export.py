"""``paxos inspect --export``: a state as an SQLite file; its ``--help`` gives the format.

An SQLite file gives SQL, CSV and data browsers without a query language of our own. Exactness comes
first: a ``Decimal`` is text, because SQLite would round a number. There is no built-in way to edit
a record, because it would bypass the application's invariants.
"""

from __future__ import annotations

import os
import signal
import sqlite3
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any

from paxos.cli.data.shapes import Shape, dump_json, shape_of, zone_name
from paxos.cli.data.state_fields import Field
from paxos.cli.exits import CommandError, Exit
from paxos.storage.disk import (
    create_private_file,
    flush_and_fsync,
    fsync_directory,
    unique_temp_name,
)
from statemachines.typed.interface import is_record

PROGRESS_ROWS = 1_000

_SQL_TYPES: dict[type, str] = {bool: "INTEGER", int: "INTEGER", float: "REAL", bytes: "BLOB"}


class _ColumnChanged(Exception):
    """A value needs another definition of its column. That happens at most once per column."""


@dataclass
class _Column:
    """A column, and the conversion of its values.

    Attributes:
        name: The name that it should have.
        shape: Its values.
        is_field: Whether the name is the user's, which takes precedence over ours.
        has_zone: Whether a second column has the time zone, which SQLite's dates cannot include.
    """

    name: str
    shape: Shape
    is_field: bool = True
    has_zone: bool = False

    def __post_init__(self) -> None:
        kind = self.shape.kind
        self.sql_type = _SQL_TYPES.get(kind, "TEXT")
        self._is_json = kind in (list, dict, object) or is_record(kind)

    def cells(self, value: Any) -> tuple[Any, ...]:
        """Return what to store for a value, or raise ``_ColumnChanged``."""
        if value is None or self.shape.kind is bytes:
            return (value, None) if self.has_zone else (value,)
        if self.shape.kind is datetime:
            zone = zone_name(value)
            if zone is not None and not self.has_zone:
                self.has_zone = True
                raise _ColumnChanged
            return (value.isoformat(), zone) if self.has_zone else (value.isoformat(),)
        cell = self.shape.to_json(value)
        if self._is_json:  # UTF-8 has no lone surrogates, but JSON has the same escape as Python
            return (dump_json(cell).encode(errors="backslashreplace").decode(),)
        if self.sql_type == "TEXT":
            return (cell if cell.isascii() else _text_or_blob(cell),)
        if type(value) is float and cell in ("inf", "-inf"):
            return (value,)
        is_altered = self.sql_type == "REAL" and (str(cell) == "-0.0" or float(cell) != cell)
        if is_altered or (self.sql_type and type(cell) is str):
            self.sql_type = ""  # SQLite converts each value to its column's type, if that has one
            raise _ColumnChanged
        return (cell,)


def _text_or_blob(text: str) -> str | bytes:
    try:
        text.encode()
    except UnicodeEncodeError:
        return text.encode(errors="surrogatepass")
    return text


def require_new_file(path: Path) -> None:
    """Raise ``CommandError`` unless an export can be created at ``path``."""
    if path.suffix.lower() in (".csv", ".json", ".sql", ".xlsx"):
        raise CommandError(
            Exit.USAGE,
            f"an export is a SQLite database, not a {path.suffix} file",
            f"Name it {path.with_suffix('.db')}. The sqlite3 command converts it to other formats.",
        )
    # SQLite would apply the journal of a deleted database to the new one.
    for name in filter(os.path.lexists, (str(path), f"{path}-wal", f"{path}-journal")):
        raise CommandError(
            Exit.USAGE,
            f"{name} exists, and an export never overwrites a file",
            "Choose a new file name, or delete the existing file.",
        )
    if not (path.parent.is_dir() and os.access(path.parent, os.W_OK)):
        raise CommandError(Exit.USAGE, f"{path.parent} is not a directory that you can write to")


def export_fields(
    path: Path,
    origin: Mapping[str, str | int],
    progress: Callable[[int, int], None],
    fields: Mapping[str, Field],
) -> dict[str, int]:
    """Write a new file. Return the number of rows in each table that holds the state.

    Raises:
        CommandError: The file exists, or cannot be written.
    """
    tables = {name: each for name, each in fields.items() if each.is_table}
    others = {name: each for name, each in fields.items() if not each.is_table}
    wanted = [f"_{n}" if n.lower().startswith("sqlite_") else n for n in tables]  # it is reserved
    *names, state_table, origin_table = _distinct([*wanted, "_state", "_export"])
    sizes = {name: len(each.value) for name, each in zip(names, tables.values(), strict=True)}
    done, total = 0, sum(sizes.values())

    def read_rows(field: Field) -> Iterator[Sequence[Any]]:
        columns = list(field.columns)
        for count, (key, value) in enumerate(field.rows(), done + 1):
            if count % PROGRESS_ROWS == 0 or count == total:
                progress(count, total)
            yield [key, *[getattr(value, name) for name in columns]] if columns else (key, value)

    with _create_database(path) as database:
        for name, field in zip(names, tables.values(), strict=True):
            columns = [_Column(*each) for each in (field.columns or {"value": field.row}).items()]
            key = _Column("key", field.key, is_field=False)
            _write_table(database, name, [key, *columns], partial(read_rows, field))
            done += sizes[name]
        if others:
            columns = [_Column(name, each.shape) for name, each in others.items()]
            row = [each.value for each in others.values()]
            _write_table(database, state_table, columns, lambda: [row])
            sizes[state_table] = 1
        columns = [_Column(name, shape_of(type(value))) for name, value in origin.items()]
        _write_table(database, origin_table, columns, lambda: [origin.values()])
    return sizes


def _write_table(
    database: sqlite3.Connection,
    name: str,
    columns: Sequence[_Column],
    read_rows: Callable[[], Iterable[Iterable[Any]]],
) -> None:
    table = _quote(name)
    while True:
        definitions = _define(columns)
        database.execute(f"CREATE TABLE {table} ({', '.join(definitions)})")
        marks = ",".join("?" * len(definitions))
        rows = (sum(map(_Column.cells, columns, row), ()) for row in read_rows())
        try:
            database.executemany(f"INSERT INTO {table} VALUES ({marks})", rows)  # noqa: S608
            return
        except _ColumnChanged:
            database.execute(f"DROP TABLE {table}")


def _define(columns: Sequence[_Column]) -> list[str]:
    wanted = []
    for each in columns:
        wanted.append((each.name, each.sql_type, each.is_field))
        if each.has_zone:
            wanted.append((f"{each.name}_zone", "TEXT", False))
    order = sorted(range(len(wanted)), key=lambda index: not wanted[index][2])
    names = dict(zip(order, _distinct([wanted[index][0] for index in order]), strict=True))
    return [f"{_quote(names[index])} {each[1]}".strip() for index, each in enumerate(wanted)]


def _distinct(names: Sequence[str]) -> list[str]:
    """Append underscores to each name that repeats an earlier one. SQL ignores their case."""
    reserved = {name.lower() for name in names}
    result: dict[str, str] = {}
    for wanted in names:
        name = wanted
        while name.lower() in result or (name != wanted and name.lower() in reserved):
            name += "_"
        result[name.lower()] = name
    return list(result.values())


def _quote(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


@contextmanager
def _create_database(path: Path) -> Iterator[sqlite3.Connection]:
    """Yield a database that appears at ``path`` only when it is complete and durable."""
    temporary = path.absolute().with_name(f".{unique_temp_name(path)}")
    try:
        with exit_on_signals(), ExitStack() as stack:
            stack.callback(temporary.unlink, missing_ok=True)
            file = stack.enter_context(create_private_file(temporary))
            with closing(sqlite3.connect(temporary)) as database:
                database.executescript("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF")
                yield database
                database.commit()
            flush_and_fsync(file)
            try:
                path.hardlink_to(temporary)  # unlike a rename, it replaces nothing
            except OSError:  # the file has appeared meanwhile, or the file system has no links
                require_new_file(path)
                temporary.rename(path)
    except (OSError, sqlite3.Error) as error:
        raise CommandError(
            Exit.USAGE,
            f"{path} cannot be written: {error}",
            "No file was created. Check the free space, or choose another directory.",
        ) from error
    fsync_directory(path.parent)


@contextmanager
def exit_on_signals() -> Iterator[None]:
    """Let the signals that would end the process at once run its cleanup, as Ctrl-C does."""
    is_main = threading.current_thread() is threading.main_thread()
    with ExitStack() as stack:
        for each in (signal.SIGTERM, signal.SIGHUP):
            if is_main and signal.getsignal(each) is signal.SIG_DFL:  # not so under ``nohup``
                signal.signal(each, lambda number, _: sys.exit(128 + number))
                stack.callback(signal.signal, each, signal.SIG_DFL)
        yield
