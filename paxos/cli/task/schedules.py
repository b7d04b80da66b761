"""``paxos task schedules`` and ``paxos task unschedule``."""

from __future__ import annotations

import click

from paxos.cli.connect import run
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target
from paxos.cli.output import print_json, print_line, print_table
from paxos.cli.task.common import open_task_log
from paxos.cli.task.options import task_log_options
from paxos.input.quantities import timestamp_text
from statemachines.task_log.format import ScheduleSummary


@click.command(cls=CommandWithExamples, examples=[("list recurring tasks", "paxos task schedules")])
@task_log_options
def schedules(target: Target, *, machine: str) -> None:
    """List the schedules of recurring tasks.

    Programs create schedules with `client.tasks.schedule`.
    """

    async def execute() -> list[ScheduleSummary]:
        async with open_task_log(target, machine) as log:
            return await log.schedules()

    rows = [each._asdict() | {"next": timestamp_text(each.next)} for each in run(execute)]
    if target.json:
        for row in rows:
            print_json(row)
    else:
        columns = ("name", "kind", "when", "missed", "overlap", "next")
        cells = [[row[name] for name in columns] for row in rows]
        print_table(columns, cells, optional_columns=("missed", "overlap"))


@click.command(
    cls=CommandWithExamples, examples=[("stop a recurring task", "paxos task unschedule nightly")]
)
@click.argument("name")
@task_log_options
def unschedule(target: Target, *, machine: str, name: str) -> None:
    """Delete a schedule, if it exists.

    Tasks that it has already created are unaffected.
    """

    async def execute() -> bool:
        async with open_task_log(target, machine) as log:
            return await log.unschedule(name)

    deleted = run(execute)
    if target.json:
        print_json({"name": name, "deleted": deleted})
    else:
        print_line(f"deleted schedule {name}" if deleted else f"there is no schedule {name}")
