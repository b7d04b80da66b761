"""``paxos task watch``: an ordered stream of task and worker node changes."""

from __future__ import annotations

import click

from paxos.cli.connect import idle_timeout_option, run
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target
from paxos.cli.output import print_json, print_line
from paxos.cli.standard_streams import stdout_ok
from paxos.cli.task.common import is_finished, open_task_log
from paxos.cli.task.fields import change_fields, change_text
from paxos.cli.task.options import task_log_options
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.format import DONE, STATE_NAMES, NodeChange, Task, TaskChange
from statemachines.task_log.requests import Scope


@click.command(
    cls=CommandWithExamples,
    examples=[
        ("watch all changes from now on", "paxos task watch"),
        ("watch one task until it finishes", "paxos task watch t-1"),
        ("watch a node and the tasks placed on it", "paxos task watch --node edge-1"),
        (
            "print the whole history as JSON, then keep watching",
            "paxos task watch --from-revision 1 --json",
        ),
    ],
)
@click.argument("task_id", metavar="[ID]", required=False)
@click.option("--node", metavar="NODE", help="Watch a node, and tasks as they are placed on it.")
@click.option(
    "--from-revision",
    type=click.IntRange(min=1),
    metavar="REVISION",
    help="The first revision to show. Default: the next one.",
)
@click.option("--events", type=click.IntRange(min=1), metavar="N", help="Exit after N changes.")
@idle_timeout_option
@task_log_options
def watch(
    target: Target,
    *,
    machine: str,
    task_id: str | None,
    node: str | None,
    from_revision: int | None,
    events: int | None,
    silence_s: float | None,
) -> None:
    """Stream changes to tasks and worker nodes.

    Runs until interrupted. If a replica fails, the watch continues on another without missing or
    repeating a change. With an ID, it exits when that task finishes: with status 0 if the task
    succeeded, and 1 otherwise.

    --timeout applies only to the first response. Exits with status 1 if the requested revision has
    been compacted.
    """
    if task_id is not None and node is not None:
        raise click.UsageError("give an ID or --node, not both")
    watcher = _Watcher(target, events)

    async def execute() -> None:
        async with open_task_log(target, machine, silence_s) as log:
            if task_id is not None:
                await watcher.task(log, task_id, from_revision)
            elif node is not None:
                await watcher.scope(log, "node", node, from_revision)
            else:
                await watcher.scope(log, "everything", "", from_revision)

    run(execute)
    watcher.end()


class _Watcher:
    """Prints changes until the event limit is reached or the watched task finishes."""

    def __init__(self, target: Target, events: int | None) -> None:
        self._target = target
        self._remaining_events = events
        self._finished_task: TaskChange | Task | None = None

    async def task(self, log: TaskLogClient, task_id: str, from_revision: int | None) -> None:
        """Show the changes of one task until it is finished."""
        result = await log.get(task_id)
        if result.task is None:
            raise CommandError(Exit.REFUSED, f"there is no task {task_id}")
        if from_revision is None and is_finished(result.task):
            self._finished_task = result.task
            return
        after = result.revision if from_revision is None else from_revision - 1
        async for change in log.watch("task", task_id, after=after):
            if not self._print_change(change):
                return
            # A retried task's history includes earlier final states, which must not end the watch.
            is_current_or_newer = change.revision >= result.task.revision
            if is_current_or_newer and isinstance(change, TaskChange) and change.state >= DONE:
                self._finished_task = change
                return

    async def scope(
        self, log: TaskLogClient, scope: Scope, name: str, from_revision: int | None
    ) -> None:
        """Print changes until the event limit is reached."""
        # This read also checks, within the timeout, that a replica is reachable.
        after = (await log.stats()).revision
        if from_revision is not None:
            after = from_revision - 1
        async for change in log.watch(scope, name, after=after):
            if not self._print_change(change):
                return

    def _print_change(self, change: TaskChange | NodeChange) -> bool:
        if self._target.json:
            print_json(change_fields(change))
        else:
            print_line(change_text(change))
        if self._remaining_events is not None:
            self._remaining_events -= 1
        return self._remaining_events != 0 and stdout_ok()

    def end(self) -> None:
        """Exit with status 1 if the watched task finished without a result.

        Raises:
            CommandError: The task is dead or cancelled.
        """
        task = self._finished_task
        if task is None or task.state == DONE:
            return
        name = task.id if isinstance(task, TaskChange) else task.spec.id
        reason = f": {task.reason}" if task.reason else ""
        raise CommandError(Exit.REFUSED, f"{name} is {STATE_NAMES[task.state]}{reason}")
