"""The options and output of ``python -m jepsen_like mutants``, which runs the mutation tests."""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from tests.mutation.patches import ROOT, read_patches
from tests.mutation.runner import Result, SearchOptions, control, run_mutants

NOT_RUN = ("waits", "equivalent", "held")


@click.command("mutants")
@click.option(
    "--from",
    "directory",
    type=click.Path(file_okay=False, path_type=Path),
    default=ROOT / "tests" / "mutants",
    show_default="tests/mutants",
    help="Directory of mutant files (*.toml, *.patch or *.diff).",
)
@click.option("--only", metavar="ID,...", default="", help="Run only the mutants with these IDs.")
@click.option(
    "--jobs",
    type=click.IntRange(min=1),
    help="Number of parallel processes. Default: one per CPU core.",
)
@click.option(
    "--bases",
    type=click.IntRange(min=1),
    default=3,
    show_default=True,
    help="Number of simulator searches per mutant, each starting from a different seed.",
)
@click.option(
    "--seeds",
    type=click.IntRange(min=1),
    help="Maximum seeds per search. Overrides each mutant's seed budget.",
)
@click.option(
    "--shrink",
    type=click.IntRange(min=0),
    default=150,
    show_default=True,
    help="Maximum simulations used to shrink each failure; 0 disables shrinking.",
)
@click.option("--story", is_flag=True, help="Print the steps of each shrunk failure.")
@click.option("--markdown", is_flag=True, help="Print the results as a Markdown table.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line.")
def mutants_command(
    *,
    directory: Path,
    only: str,
    jobs: int | None,
    bases: int,
    seeds: int | None,
    shrink: int,
    story: bool,
    markdown: bool,
    as_json: bool,
) -> int:
    """Check that the tests or the simulator detect each mutant (a deliberately injected bug).

    Each mutant is applied to a copy of the source tree. As a control, the unmodified code then runs
    on the same tests and seeds, and must pass.

    \b
    Exit status:
      0  every runnable mutant was detected by its expected check
      1  a mutant survived, or was detected only by an unexpected check
      2  no mutant can run
      3  there are no mutants, a mutant does not apply, or the control failed
    """
    patches = read_patches(directory, [each.strip() for each in only.split(",") if each.strip()])
    order = SearchOptions(bases, seeds, shrink, jobs or os.cpu_count() or 1)
    if markdown:
        click.echo("| id | mutant | found by | seeds | steps |\n| --- | --- | --- | ---: | ---: |")
    results = []
    for result in run_mutants(patches, order):
        results.append(result)
        if as_json:
            click.echo(json.dumps(fields(result)))
        else:
            click.echo(row(result) if markdown else line(result))
        if story and not as_json:
            click.echo(
                "".join(f"      {step}\n" for step in result.shrunk.get("story", ())), nl=False
            )
    ran, findings = control(results, order.jobs)
    status = exit_status([result.state for result in results], guilty=bool(findings))
    if as_json:
        click.echo(json.dumps(summary(results, status, ran, len(findings))))
    else:
        seen = "; ".join(f"{each.check} ({each.text})" for each in findings) or "no failures"
        click.echo(
            f"control run without mutants, on the same {ran['tests']} tests"
            f" and {ran['cluster']} seeds: {seen}",
            err=markdown,
        )
    return status


def exit_status(states: Sequence[str], *, guilty: bool) -> int:
    """Return the exit status."""
    if guilty or "invalid" in states:
        return 3
    if "not found" in states or "unexpected" in states:
        return 1
    return 0 if "found" in states else 2


def line(result: Result) -> str:
    """Format one result as a line of text."""
    patch = result.patch
    if result.state != "found":
        why = patch.reason or f"{result.trouble}  ({patch.title})"
        return f"{patch.id:<4} {result.state.upper()}: {why}"
    seeds = f"{result.median_seeds:g} seeds, " if result.median_seconds is not None else ""
    steps = f"{result.shrunk['steps']} steps, " if result.shrunk else ""
    by = ", ".join(result.found_by)
    return f"{patch.id:<4} {by}: {patch.title} ({seeds}{steps}{result.wall_s:.1f} s)"


def row(result: Result) -> str:
    """Format one result as a Markdown table row."""
    by = ", ".join(result.found_by) or result.patch.reason or result.state
    seeds = "" if result.median_seconds is None else f"{result.median_seeds:g}"
    return (
        f"| {result.patch.id} | {result.patch.title} | {by} | {seeds}"
        f" | {result.shrunk.get('steps', '')} |"
    )


def fields(result: Result) -> dict[str, Any]:
    """Return one result as a JSON object."""
    patch = result.patch
    told = {"event": "mutant", "id": patch.id, "title": patch.title, "state": result.state}
    told |= {"reason": patch.reason, "trouble": result.trouble}
    if not result.ran:
        return told
    return told | {
        "found_by": result.found_by,
        "profile": "cluster" if result.median_seconds is not None else "tests",
        "budget": patch.seeds,
        "median_seeds": result.median_seeds,
        "median_seconds": result.median_seconds,
        "steps": result.shrunk.get("steps"),
        "wall_s": round(result.wall_s, 2),
        "findings": [
            {"seed": each.seed, "check": each.check, "text": each.text} for each in result.findings
        ],
        "story": result.shrunk.get("story", []),
        "case": result.shrunk.get("case"),
    }


def summary(
    results: Sequence[Result], status: int, ran: dict[str, int], findings: int
) -> dict[str, Any]:
    """Return the summary object, which is the last line of the JSON output."""
    states = [result.state for result in results]
    return {
        "event": "summary",
        "status": status,
        "found": states.count("found"),
        "not_found": states.count("not found") + states.count("unexpected"),
        "invalid": states.count("invalid"),
        "not_run": sum(state in NOT_RUN for state in states),
        "control": {"seeds": ran, "findings": findings},
    }
