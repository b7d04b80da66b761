"""The ``paxos task`` read commands: list and show."""

from __future__ import annotations

from collections.abc import AsyncIterator
from itertools import count
from typing import Any

import click

from paxos.cli.config.common import read_level_option
from paxos.cli.connect import run
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.live_table import live_table
from paxos.cli.options import Target
from paxos.cli.output import (
    ERROR_STYLE,
    print_json,
    print_line,
    print_table,
    print_value,
)
from paxos.cli.standard_streams import stdout_ok
from paxos.cli.styled_cell import StyledCell
from paxos.cli.task.common import open_task_log, wait_for_change
from paxos.cli.task.fields import (
    TASK_COLUMNS,
    stats_text,
    summary_fields,
    task_fields,
    task_lines,
    task_row,
)
from paxos.cli.task.options import (
    live_table_options,
    now_us,
    task_log_options,
    validate_live_options,
)
from paxos.cli.task.values import result_text
from statemachines.common.client import Level
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.format import DEAD, DONE, STATE_NAMES, Task
from statemachines.task_log.responses import TaskRead

OPTIONAL_COLUMNS = ("priority", "age", "attempt")
"""Columns to drop on a narrow terminal, in this order."""

LIVE_TABLE_ROWS = 40
"""Default number of rows in a live table, about one screen."""


@click.command(
    "list",
    cls=CommandWithExamples,
    examples=[
        ("list all tasks", "paxos task list"),
        ("list the tasks that a node is running", "paxos task list --node edge-1 --state claimed"),
        (
            "show a live table (omit --refreshes to run until Ctrl-C)",
            "paxos task list --live --state ready --refreshes 1",
        ),
        ("print only the IDs", "paxos task list --kind detect --state dead --ids"),
    ],
)
@read_level_option
@click.option(
    "--state", type=click.Choice(list(STATE_NAMES.values())), help="List only tasks in this state."
)
@click.option("--kind", default="", metavar="KIND", help="List only tasks of this kind.")
@click.option("--group", default="", metavar="KEY", help="List only tasks of this group.")
@click.option("--node", default="", metavar="NODE", help="List only tasks on this node.")
@click.option(
    "--limit",
    type=click.IntRange(min=1),
    metavar="N",
    help=f"List at most N tasks. Default: all, or {LIVE_TABLE_ROWS} with --live.",
)
@click.option("--ids", is_flag=True, help="Print only the IDs, one per line.")
@live_table_options
@task_log_options
def list_(
    target: Target,
    *,
    machine: str,
    level: Level,
    state: str | None,
    kind: str,
    group: str,
    node: str,
    limit: int | None,
    ids: bool,
    live: bool,
    refreshes: int | None,
) -> None:
    """List tasks in submission order.

    "attempt" shows the attempts used and the maximum. The summary below the table counts all tasks,
    including those that are not listed.
    """
    validate_live_options(target, live, refreshes)
    if ids and (live or target.json):
        raise click.UsageError("--ids cannot be used with --live or --json")
    filters: dict[str, Any] = {
        "state": state or "",
        "kind": kind,
        "group": group,
        "node": node,
        "level": level,
    }

    async def execute() -> None:
        async with open_task_log(target, machine) as log:
            if live:
                await _show_live(log, filters, limit or LIVE_TABLE_ROWS, refreshes)
            elif ids or target.json:
                async for task, slot in _iter_tasks(log, filters, limit):
                    if ids:
                        print_line(task.spec.id)
                    else:
                        print_json(summary_fields(task) | {"slot": slot})
                    if not stdout_ok():
                        return
            else:
                rows = [_styled_row(task) async for task, _ in _iter_tasks(log, filters, limit)]
                print_table(
                    TASK_COLUMNS, rows, optional_columns=OPTIONAL_COLUMNS, wrap_column="note"
                )
                print_line(stats_text(await log.stats(level)))

    run(execute)


def _styled_row(task: Task) -> list[str]:
    row = list(task_row(task, now_us()))
    if task.state == DEAD:
        state = TASK_COLUMNS.index("state")
        row[state] = StyledCell(row[state], ERROR_STYLE)
    return row


async def _iter_tasks(
    log: TaskLogClient, filters: dict[str, Any], limit: int | None
) -> AsyncIterator[tuple[Task, int]]:
    """Yield (task, slot) over all pages. Tasks may change between two pages."""
    after: int | None = 0
    while after is not None and limit != 0:
        page = await log.page(after=after, limit=limit, **filters)
        for task in page.tasks:
            yield task, page.slot
        after = page.next_after
        if limit is not None:
            limit -= len(page.tasks)


async def _show_live(
    log: TaskLogClient, filters: dict[str, Any], limit: int, refreshes_max: int | None
) -> None:
    with live_table(TASK_COLUMNS, OPTIONAL_COLUMNS, wrap_column="note") as table:
        for refresh_count in count(1):
            stats = await log.stats(filters["level"])
            rows = [_styled_row(task) async for task, _ in _iter_tasks(log, filters, limit)]
            table.show(rows, stats_text(stats))
            if refresh_count == refreshes_max or not stdout_ok():
                return
            await wait_for_change(log, stats.revision)


@click.command(
    cls=CommandWithExamples,
    examples=[
        ("show a task's details", "paxos task show t-1"),
        ("write the exact result bytes to a file", "paxos task show t-1 --raw > result"),
        ("print JSON", "paxos task show t-1 --json"),
    ],
)
@read_level_option
@click.argument("task_id", metavar="ID")
@click.option("--raw", is_flag=True, help="Print only the raw bytes of the result.")
@task_log_options
def show(target: Target, *, machine: str, level: Level, task_id: str, raw: bool) -> None:
    """Show one task.

    The arguments and the result of a Python task are shown as JSON. A date, Decimal or UUID appears
    as a string, and bytes as {"base64": ...}.

    Exits with status 1 if the task does not exist, or if --raw is given and it has no result.
    """
    if raw and target.json:
        raise click.UsageError("give --raw or --json, not both")

    async def execute() -> TaskRead:
        async with open_task_log(target, machine) as log:
            return await log.get_detailed(task_id, level)

    result = run(execute)
    task = result.task
    if task is None:
        raise CommandError(Exit.REFUSED, f"there is no task {task_id}")
    if raw:
        if task.result is None:
            raise CommandError(
                Exit.REFUSED, f"{task_id} is {STATE_NAMES[task.state]}: it has no result"
            )
        print_value(task.result, exact=True)
    elif target.json:
        print_json(task_fields(task) | {"slot": result.slot})
    else:
        lines = task_lines(task, now_us())
        if task.state == DONE:
            lines.append(("result", result_text(task)))
        width = max(len(label) for label, _ in lines)
        for label, text in lines:
            print_line(f"{label.ljust(width)}  {text}".rstrip())
