"""The ``report`` command, which checks a recorded history and writes an HTML report.

This module collects the ``ReportData``; ``jepsen_like.report`` renders them.
"""

from __future__ import annotations

import shlex
from dataclasses import replace
from pathlib import Path
from time import perf_counter
from typing import Any

import click

from jepsen_like import report
from jepsen_like.checkers.linearizability import MODELS, Budget, Result, check_every_key
from jepsen_like.checkers.tasks import check_task_history
from jepsen_like.cli.check import TASKS_MODEL, describe_result
from jepsen_like.cli.exits import ExitCode
from jepsen_like.cli.outputs import refuse_to_overwrite, refuse_to_replace_data
from jepsen_like.formats import FORMATS, read_file
from jepsen_like.history import HistoryError, HistoryFile
from jepsen_like.report.facts import ReportData
from jepsen_like.report.operations import (
    count_outcomes,
    extract_faults,
    extract_phases,
    pair_entries,
)
from jepsen_like.verdict import Verdict, worst_verdict
from paxos.input.json_document import parse_json
from paxos.input.text import read_text

VERDICT_LABELS: dict[Verdict, str] = {
    "yes": "Linearizable",
    "no": "Not linearizable",
    "unknown": "Unknown",
}
GUARANTEE_LABELS: dict[Verdict, str] = {
    "yes": "Guarantees hold",
    "no": "Guarantee violated",
    "unknown": "Unknown",
}
"""For the models that check other guarantees than linearizability."""
HISTORY_FILE, RESULT_FILE, REPORT_FILE = "history.jsonl", "result.json", "report.html"


@click.command("report")
@click.option(
    "--model",
    type=click.Choice(sorted([*MODELS, TASKS_MODEL])),
    help="The model to check against, as for `check`. For a run's directory, defaults to the model"
    " of that run.",
)
@click.option(
    "--format",
    "format_name",
    type=click.Choice(sorted(FORMATS)),
    help="The format of the history. By default, it is detected as for `check`.",
)
@click.option(
    "--out",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="PAGE",
    help="The output file. Defaults to DIR/report.html or HISTORY.html.",
)
@click.argument(
    "source", type=click.Path(exists=True, readable=True, path_type=Path), metavar="HISTORY|DIR"
)
def report_command(
    source: Path, model: str | None, format_name: str | None, out: Path | None
) -> int:
    """Write an HTML report for a history or a run's directory.

    The history is checked again. The report is one self-contained file that shows the first
    operation that cannot be linearized, latency and throughput over time together with the faults,
    and all operations by key.

    Exit status, as for `check`: 0 linearizable; 1 not linearizable; 2 unknown; 3 bad input.

    Unlike check, this checks every key, and shows the earliest violation first. It overwrites no
    file but an HTML page. If the history's clock does not start near zero, the page counts time
    from the first entry.
    """
    from jepsen_like.live.analysis import UNKEYED_CHECKERS  # lazy: it loads the live harness

    problem = report.available()
    if problem is not None:
        raise click.ClickException(problem)
    saved_result: dict[str, Any] = {}
    path = source
    if source.is_dir():
        path = source / HISTORY_FILE
        saved_result = _read_result(source / RESULT_FILE)
        model = model or saved_result.get("model")
    if model is None or model not in [*MODELS, *UNKEYED_CHECKERS]:
        raise click.UsageError(f"no model is known for {path}; specify one with --model")
    page = out or (
        source / REPORT_FILE if source.is_dir() else source.with_name(f"{source.name}.html")
    )
    refuse_to_overwrite("--out", page, path)
    refuse_to_replace_data("--out", page)
    file = read_file(path, format_name)
    try:
        data = _check_history(path, file, model)
    except HistoryError as error:
        raise click.ClickException(f"{path}:{file.lines[error.position]}: {error}") from error
    replay = ["check", "--model", model, *(["--format", format_name] if format_name else []), path]
    history_verdict, data = data.verdict, _add_saved_result(data, saved_result)
    if model not in (*MODELS, TASKS_MODEL) or data.verdict != history_verdict:
        replay = ["report", source]
    data = replace(data, replay=f"python -m jepsen_like {shlex.join(map(str, replay))}")
    report.write(data, page)
    click.echo(f"{data.verdict}: {data.sentence}")
    click.echo(f"wrote {page}")
    return {"yes": ExitCode.PASSED, "no": ExitCode.VIOLATION, "unknown": ExitCode.INCONCLUSIVE}[
        data.verdict
    ]


def _read_result(path: Path) -> dict[str, Any]:
    """Read the ``result.json`` of a run."""
    try:
        document = parse_json(read_text(path))
    except ValueError as error:
        raise click.ClickException(f"{path}: {error}") from error
    if not isinstance(document, dict):
        raise click.ClickException(f"{path} is not the result of a run")
    return document


def _check_history(path: Path, file: HistoryFile, model: str) -> ReportData:
    """Check a history, and return its report data."""
    entries = file.entries
    if model in MODELS:
        result, decided = check_every_key(entries, model)
    else:
        result = check_task_history(entries) if model == TASKS_MODEL else _check_run(file, model)
        # These models give one verdict for all keys.
        decided = dict.fromkeys(entry.key for entry in entries) if result else {}
        if result.entry is not None:
            decided[entries[result.entry].key] = result.entry
    labels = VERDICT_LABELS if model in MODELS else GUARANTEE_LABELS
    return ReportData(
        title=f"{path}, as {result.model}",
        verdict=result.verdict,
        sentence=f"{labels[result.verdict]}: {describe_result(result, file)}",
        history=entries,
        impossible={key: entry for key, entry in decided.items() if entry is not None},
        valid_keys={key for key, entry in decided.items() if entry is None},
        bands=extract_faults(entries),
        phases=extract_phases(entries),
        counts={"keys": result.keys, "seconds to check": round(result.seconds, 3)},
    )


def _check_run(file: HistoryFile, model: str) -> Result:
    """Check a history against a model that only live runs use, such as ``locks``."""
    from jepsen_like.live.analysis import UNKEYED_CHECKERS

    started_at = perf_counter()
    results = [checker(file.entries, Budget()) for checker in UNKEYED_CHECKERS[model].values()]
    verdict = worst_verdict(each.verdict for each in results)
    worst = next(each for each in results if each.verdict == verdict)
    counts = count_outcomes(operations := pair_entries(file.entries).operations)
    return Result(
        verdict=verdict,
        model=model,
        operations=counts["operations"],
        unknown_outcome=counts["info"],
        keys=len({each.key for each in operations}),
        seconds=perf_counter() - started_at,
        reason=worst.reason,
        entry=worst.entry,
    )


def _add_saved_result(data: ReportData, saved_result: dict[str, Any]) -> ReportData:
    """Add a run's ``result.json``. Its verdict wins if worse, because a run checks more."""
    if not saved_result:
        return data
    seed, faults = saved_result.get("seed"), saved_result.get("faults")
    if seed is not None:
        data = replace(data, counts={"seed": str(seed), **data.counts})
    if isinstance(faults, dict):
        data = replace(data, effects={str(kind): int(count) for kind, count in faults.items()})
    if (data.verdict, saved_result.get("verdict")) in (
        ("yes", "unknown"),
        ("yes", "no"),
        ("unknown", "no"),
    ):
        data = replace(
            data, verdict=saved_result["verdict"], sentence=str(saved_result.get("reason", ""))
        )
    return replace(data, warnings=[str(each) for each in saved_result.get("not_proved") or ()])
