"""``paxos task logs``."""

from __future__ import annotations

import click

from paxos.cli.connect import run
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target
from paxos.cli.output import print_json, print_line, value_text
from paxos.cli.standard_streams import stdout_ok
from paxos.cli.task.common import open_task_log
from paxos.cli.task.options import task_log_options
from paxos.cli.task.values import is_python_task


@click.command(
    cls=CommandWithExamples,
    examples=[
        ("print a task's log, with the errors of its attempts", "paxos task logs t-1"),
        ("keep printing until the task is finished", "paxos task logs t-1 --follow"),
    ],
)
@click.argument("task_id", metavar="ID")
@click.option("--follow", "-f", is_flag=True, help="Print new lines until the task is finished.")
@task_log_options
def logs(target: Target, *, machine: str, task_id: str, follow: bool) -> None:
    """Print the end of a task's log.

    The log has the error of each failed attempt, and what a function has passed to
    current_task().log. For a program, it has standard error, followed by standard output once the
    program has ended. Exits with status 1 if the task does not exist.
    """

    def show(line: str) -> None:
        if target.json:
            print_json({"id": task_id, "line": line})
        else:
            print_line(line)

    async def execute() -> None:
        async with open_task_log(target, machine) as log:
            async for line in log.log_lines(task_id, follow=follow):
                show(line)
                if not stdout_ok():
                    return
            # A successful program's standard output is its result, which the log does not repeat.
            task = (await log.get_detailed(task_id)).task
            if task is not None and task.result and not is_python_task(task):
                for line in value_text(task.result).removesuffix("\n").split("\n"):
                    show(line)

    run(execute)
