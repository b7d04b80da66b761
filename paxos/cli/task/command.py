"""The ``paxos task`` command group.

Its subcommands are thin wrappers around ``TaskLogClient``. ``paxos.cli.connect`` maps failed
requests to messages and exit statuses.
"""

from __future__ import annotations

import click

from paxos.cli.help_examples import GroupWithExamples
from paxos.cli.task import changes, explain, limits, logs, reads, schedules, watch

EXAMPLES = [
    ("submit a task, to run on the node with the lowest cost", "paxos task submit t-1 --kind echo"),
    ("list tasks and their nodes", "paxos task list"),
    ("explain a task's placement", "paxos task explain t-1"),
]


@click.group(cls=GroupWithExamples, examples=EXAMPLES)
def task() -> None:
    """Submit and track tasks in the replicated task log.

    A task has an ID, a kind and a binary payload. The cluster places it on a node, whose worker
    (`paxos worker`) claims and runs it. After a failure, a task may run again, but only one result
    is recorded.
    """


for _command in (
    changes.submit,
    reads.list_,
    reads.show,
    logs.logs,
    changes.cancel,
    changes.retry,
    explain.explain,
    watch.watch,
    limits.limit,
    limits.limits,
    schedules.schedules,
    schedules.unschedule,
):
    task.add_command(_command)
