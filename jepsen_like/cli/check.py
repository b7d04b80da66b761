"""The ``check`` command, which checks recorded histories for linearizability.

It prints one line of JSON per file and sets the exit status. The checkers are in
``jepsen_like.checkers``.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

import click

from jepsen_like.checkers.linearizability import MODELS, Budget, Result, check
from jepsen_like.checkers.tasks import check_task_history
from jepsen_like.cli.exits import ExitCode
from jepsen_like.cli.finite import Duration
from jepsen_like.formats import FORMATS, read_file
from jepsen_like.history import HistoryError, HistoryFile

MEGABYTE = 1_000_000

TASKS_MODEL = "tasks"
"""The task log model. Unlike the others, it has no keys and combines several checkers."""


@click.command("check")
@click.option(
    "--model",
    type=click.Choice(sorted([*MODELS, TASKS_MODEL])),
    required=True,
    help="The model to check against; see Models above.",
)
@click.option(
    "--format",
    "format_name",
    type=click.Choice(sorted(FORMATS)),
    help="The file format. By default, it is detected from the extension and the first line: .jsonl"
    " is the native format; .edn, .txt and .log are Jepsen's.",
)
@click.option(
    "--time",
    "seconds",
    type=Duration(min=0),
    default=Budget().seconds,
    show_default=True,
    metavar="DURATION",
    help="Time limit per file. If it is exceeded, the verdict is unknown.",
)
@click.option(
    "--memory",
    "megabytes",
    type=click.IntRange(min=1),
    default=Budget().memory_bytes // MEGABYTE,
    show_default=True,
    metavar="MB",
    help="Memory limit per file in megabytes, excluding the history itself. If it is exceeded, the"
    " verdict is unknown.",
)
@click.argument(
    "files", nargs=-1, required=True, type=click.Path(path_type=Path), metavar="FILE..."
)
def check_command(
    model: str, format_name: str | None, seconds: float, megabytes: int, files: Sequence[Path]
) -> int:
    """Check recorded histories for linearizability.

    Each FILE is a history in JSON Lines format, or Jepsen's history.edn, history.txt or jepsen.log.
    It may be compressed with gzip (.gz). Use - for standard input.

    Prints one JSON object per file, in the order given, with these fields:

    \b
        file, model
        linearizable     "yes", "no" or "unknown"
        operations       number of operations that clients invoked
        unknown_outcome  number that ended with "info" or never completed
        keys             number of keys; each is checked separately
        seconds          duration of the check, excluding reading the file
        reason           explanation, such as the first invalid response

    Models (initial state; operations):

    \b
        cas-register  null; read, write, cas with [old, new]
        kv            null under each key; read, write, cas, delete
        kv-append     "" under each key; get, put, append
        append        []; append, read
        set           []; add, read (a list in any order)
        counter       0; add, read
        queue         []; enqueue, dequeue (null if it is empty)
        mutex         free; acquire (may return an increasing token), release
        tasks         a whole task log; see jepsen_like/checkers/task_records.py

    Exit status: 3 if any file is invalid; otherwise 1 if any verdict is "no"; otherwise 2 if any is
    "unknown"; otherwise 0. A history with no successful operation is "unknown".

    If the task log discards a finished task, the tasks model reports it as lost. Set the retention
    limits high enough to keep every task.
    """  # noqa: D301 - \b stops click from rewrapping the next paragraph
    budget = Budget(seconds, megabytes * MEGABYTE)
    statuses = {_check_file(path, model, format_name, budget) for path in files}
    severity_order = (
        ExitCode.BAD_INPUT,
        ExitCode.VIOLATION,
        ExitCode.INCONCLUSIVE,
        ExitCode.PASSED,
    )
    return next(status for status in severity_order if status in statuses)


def _check_file(path: Path, model: str, format_name: str | None, budget: Budget) -> ExitCode:
    """Check one file, print the result, and return its exit status."""
    try:
        file = read_file(path, format_name)
    except (HistoryError, OSError) as error:
        text = str(error) if isinstance(error, HistoryError) else f"{path}: {error.strerror}"
        return _report_bad_input(path, model, text)
    try:
        checker = check_task_history if model == TASKS_MODEL else partial(check, model=model)
        result = checker(file.entries, budget=budget)
    except HistoryError as error:
        return _report_bad_input(path, model, f"{path}:{file.lines[error.position]}: {error}")
    _print_json(
        file=str(path),
        model=model,
        linearizable=result.verdict,
        operations=result.operations,
        unknown_outcome=result.unknown_outcome,
        keys=result.keys,
        seconds=round(result.seconds, 6),
        reason=describe_result(result, file),
    )
    return {"yes": ExitCode.PASSED, "no": ExitCode.VIOLATION, "unknown": ExitCode.INCONCLUSIVE}[
        result.verdict
    ]


def describe_result(result: Result, file: HistoryFile) -> str:
    """Return the reason for a verdict, with the line of the file that it concerns."""
    reason = result.reason
    if result.entry is not None:
        reason = f"line {file.lines[result.entry]}: {reason}"
    if file.unsorted_line is not None:
        reason += f" (line {file.unsorted_line} is out of order, so entries were sorted by time)"
    return reason


def _report_bad_input(path: Path, model: str, text: str) -> ExitCode:
    """Report an invalid file on stderr, and also as JSON so that every file has an output line."""
    click.echo(f"error: {text}", err=True)
    _print_json(
        file=str(path),
        model=model,
        linearizable="unknown",
        operations=0,
        unknown_outcome=0,
        keys=0,
        seconds=0.0,
        reason=f"bad input: {text}",
    )
    return ExitCode.BAD_INPUT


def _print_json(**fields: Any) -> None:
    click.echo(json.dumps(fields, ensure_ascii=False))
