"""The options that ``run`` and ``life``, the commands with real processes, have in common."""

from __future__ import annotations

import secrets
from functools import partial
from pathlib import Path

import click

from jepsen_like.cli.finite import Duration


def _choose_seed(_context: object, _option: object, seed: int | None) -> int:
    return secrets.randbelow(2**32) if seed is None else seed


seed_option = click.option(
    "--seed",
    type=click.IntRange(min=0),
    callback=_choose_seed,
    metavar="N",
    help="Seed for generating operations and faults; random by default. The timing of real"
    " processes varies, so the same seed may give different results.",
)
no_report_option = click.option("--no-report", is_flag=True, help="Do not write report.html.")

# Each command adds its own help text, and its default timeout.
out_option = partial(
    click.option,
    "--out",
    type=click.Path(file_okay=False, path_type=Path),
    required=True,
    metavar="DIR",
)
timeout_option = partial(
    click.option,
    "--timeout",
    "timeout_s",
    type=Duration(min=0, min_open=True),
    show_default=True,
    metavar="DURATION",
)


def validate_output(out: Path, no_report: bool) -> None:
    """Fail if the directory has earlier results, or if the report could not be rendered."""
    from jepsen_like import report

    if out.exists() and any(out.iterdir()):
        raise click.BadParameter(
            f"{out} is not empty; choose a new directory, because results are never overwritten",
            param_hint="--out",
        )
    problem = None if no_report else report.available()
    if problem is not None:
        raise click.UsageError(f"{problem}, or skip the report with --no-report")
