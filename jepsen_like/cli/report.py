"""The ``report`` command, which checks a recorded history and writes an HTML report.

This module collects the ``ReportData``; ``jepsen_like.report`` renders them.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from jepsen_like import report
from jepsen_like.checkers.linearizability import MODELS, Result, check
from jepsen_like.cli.exits import ExitCode
from jepsen_like.cli.outputs import refuse_to_overwrite
from jepsen_like.formats import FORMATS, read_file
from jepsen_like.history import Entry
from jepsen_like.report.facts import ReportData
from jepsen_like.report.operations import extract_faults, extract_phases
from jepsen_like.verdict import Verdict
from paxos.input.json_document import parse_json
from paxos.input.text import read_text

VERDICT_LABELS: dict[Verdict, str] = {
    "yes": "Linearizable",
    "no": "Not linearizable",
    "unknown": "Unknown",
}
HISTORY_FILE, RESULT_FILE, REPORT_FILE = "history.jsonl", "result.json", "report.html"


@click.command("report")
@click.option(
    "--model",
    type=click.Choice(sorted(MODELS)),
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
    """
    problem = report.available()
    if problem is not None:
        raise click.ClickException(problem)
    saved_result: dict[str, Any] = {}
    path = source
    if source.is_dir():
        path = source / HISTORY_FILE
        saved_result = _read_result(source / RESULT_FILE)
        model = model or saved_result.get("model")
    if model is None or model not in MODELS:
        raise click.UsageError(f"no model is known for {path}; specify one with --model")
    page = out or (
        source / REPORT_FILE if source.is_dir() else source.with_name(f"{source.name}.html")
    )
    refuse_to_overwrite("--out", page, [path, source / RESULT_FILE, *source.glob("*.jsonl")])
    entries = read_file(path, format_name).entries
    data = build_report_data(path, entries, check(entries, model), saved_result)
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


def build_report_data(
    path: Path, entries: list[Entry], result: Result, saved_result: dict[str, Any]
) -> ReportData:
    """Build the report data for a history.

    Args:
        path: The file that the history was read from.
        entries: The history.
        result: The checker's result.
        saved_result: The contents of the run's ``result.json``, or an empty dict. A recorded "no"
            or "unknown" overrides the checker's "yes", because a run checks more than this history.
    """
    data = ReportData(
        title=f"{path}, as {result.model}",
        verdict=result.verdict,
        sentence=f"{VERDICT_LABELS[result.verdict]}: {result.reason}",
        replay=f"python -m jepsen_like check --model {result.model} {path}",
        history=entries,
        impossible={} if result.entry is None else {result.key: result.entry},
        bands=extract_faults(entries),
        phases=extract_phases(entries),
        counts={"keys": result.keys, "seconds to check": round(result.seconds, 3)},
    )
    if not saved_result:
        return data
    seed, faults = saved_result.get("seed"), saved_result.get("faults")
    if seed is not None:
        data = replace(data, counts={"seed": str(seed), **data.counts})
    if isinstance(faults, dict):
        data = replace(data, effects={str(kind): int(count) for kind, count in faults.items()})
    if result.verdict == "yes" and saved_result.get("verdict") in ("no", "unknown"):
        data = replace(
            data, verdict=saved_result["verdict"], sentence=str(saved_result.get("reason", ""))
        )
    return replace(data, warnings=[str(each) for each in saved_result.get("not_proved") or ()])
