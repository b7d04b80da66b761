"""``paxos task limit`` and ``paxos task limits``."""

from __future__ import annotations

from contextlib import suppress

import click

from paxos.cli.connect import run, translate_request_errors
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target
from paxos.cli.outcomes import report_change, report_write_errors
from paxos.cli.output import print_json, print_table, warn
from paxos.cli.task.common import open_task_log
from paxos.cli.task.options import task_log_options
from paxos.errors import RequestForbidden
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
        ("return to the defaults", "paxos task limit detect --per-group 1"),
    ],
)
@click.argument("kind")
@click.option(
    "--per-group",
    type=click.IntRange(min=1),
    metavar="N",
    help="How many tasks of one group may run at once. Default: 1.",
)
@click.option(
    "--rate",
    type=float,
    metavar="N",
    help="How many attempts may start per second, in the whole cluster. Default: any number.",
)
@task_log_options
def limit(
    target: Target, *, machine: str, kind: str, per_group: int | None, rate: float | None
) -> None:
    """Set the concurrency limit and the rate limit of a task kind.

    This replaces both limits, so an omitted one returns to its default. They apply to queued tasks
    too. Running tasks continue. It needs the permission administer.
    """
    if per_group is None and rate is None:  # one letter away from the command that only reads
        raise click.UsageError(
            "give --per-group or --rate. To see the limits, run `paxos task limits`. To return to"
            " the defaults, give --per-group 1."
        )
    per_group = per_group or 1
    with translate_request_errors():
        limit_command(kind, per_group, rate)  # validates them without a connection

    async def execute() -> tuple[KindLimit | None, bool, Changed]:
        async with open_task_log(target, machine) as log:
            old, is_known = None, True
            # These reads only add to the report. The command's error names the permission to grant.
            with suppress(RequestForbidden):
                old = next((each for each in await log.kind_limits() if each.kind == kind), None)
                is_known = old is not None or await anext(log.tasks(kind=kind), None) is not None
            return old, is_known, await log.set_limits(kind, per_group, rate)

    with report_write_errors(target):
        old, is_known, result = run(execute)
    text = f"limited {kind} to {_describe(per_group, rate)}"
    if old is not None:
        text += f", instead of {_describe(old.per_group, _to_rate(old.interval))}"
    report_change(target, "done", result.revision, result.slot, text, kind=kind)
    if not is_known:
        warn(
            f"no task has the kind {kind} yet",
            hint="Check its spelling. A Python task's kind is its function's name, without the"
            " module.",
        )


def _describe(per_group: int, rate: float | None) -> str:
    return f"{per_group} per group, at {'any rate' if rate is None else f'{rate:g} per second'}"


def _to_rate(interval_us: int) -> float | None:
    return float(f"{MICRO / interval_us:.5g}") if interval_us else None


@click.command(cls=CommandWithExamples, examples=[("list the limits", "paxos task limits")])
@task_log_options
def limits(target: Target, *, machine: str) -> None:
    """List the task kinds whose limits are not the default."""

    async def execute() -> list[KindLimit]:
        async with open_task_log(target, machine) as log:
            return await log.kind_limits()

    rows = [(kind, count, _to_rate(interval)) for kind, count, interval in run(execute)]
    if target.json:
        for kind, per_group, rate in rows:
            print_json({"kind": kind, "per_group": per_group, "rate": rate})
    else:
        cells = [(kind, str(count), f"{rate:g}/s" if rate else "-") for kind, count, rate in rows]
        print_table(("kind", "per group", "rate"), cells)
