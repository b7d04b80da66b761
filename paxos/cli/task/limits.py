"""``paxos task limit`` and ``paxos task limits``."""

from __future__ import annotations

import click

from paxos.cli.connect import run, translate_request_errors
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target
from paxos.cli.outcomes import report_change, report_write_errors
from paxos.cli.output import print_json, print_table
from paxos.cli.task.common import open_task_log
from paxos.cli.task.options import task_log_options
from statemachines.task_log.format import MICRO, KindLimit
from statemachines.task_log.requests import limit_command
from statemachines.task_log.responses import Changed


@click.command(
    cls=CommandWithExamples,
    examples=[
        (
            "run two tasks of each group at once, and start five per second in all",
            "paxos task limit detect --per-group 2 --rate 5",
        ),
        ("return to the defaults", "paxos task limit detect"),
    ],
)
@click.argument("kind")
@click.option(
    "--per-group",
    type=click.IntRange(min=1),
    default=1,
    show_default=True,
    metavar="N",
    help="How many tasks of one group may be under way at once.",
)
@click.option(
    "--rate",
    type=float,
    metavar="N",
    help="How many attempts may start per second, in the whole cluster. Default: any number.",
)
@task_log_options
def limit(target: Target, *, machine: str, kind: str, per_group: int, rate: float | None) -> None:
    """Set the concurrency limit and the rate limit of a task kind.

    This replaces both limits, so an omitted one returns to its default. They apply to queued tasks
    too. Running tasks continue.
    """
    with translate_request_errors():
        limit_command(kind, per_group, rate)  # validates them without a connection

    async def execute() -> Changed:
        async with open_task_log(target, machine) as log:
            return await log.set_limits(kind, per_group, rate)

    with report_write_errors(target):
        result = run(execute)
    rate_text = "any rate" if rate is None else f"{rate:g} per second"
    text = f"limited {kind} to {per_group} per group, at {rate_text}"
    report_change(target, "done", result.revision, result.slot, text, kind=kind)


@click.command(cls=CommandWithExamples, examples=[("list the limits", "paxos task limits")])
@task_log_options
def limits(target: Target, *, machine: str) -> None:
    """List the task kinds whose limits are not the default."""

    async def execute() -> list[KindLimit]:
        async with open_task_log(target, machine) as log:
            return await log.kind_limits()

    rows = [
        (kind, per_group, float(f"{MICRO / interval:.5g}") if interval else None)
        for kind, per_group, interval in run(execute)
    ]
    if target.json:
        for kind, per_group, rate in rows:
            print_json({"kind": kind, "per_group": per_group, "rate": rate})
    else:
        cells = [(kind, str(count), f"{rate:g}/s" if rate else "-") for kind, count, rate in rows]
        print_table(("kind", "per group", "rate"), cells)
