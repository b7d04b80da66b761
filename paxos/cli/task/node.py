"""``paxos node``: commands for worker nodes. For replicas, see ``paxos member``."""

from __future__ import annotations

from itertools import count

import click

from paxos.cli.config.common import read_level_option
from paxos.cli.connect import run
from paxos.cli.help_examples import CommandWithExamples, GroupWithExamples
from paxos.cli.live_table import live_table
from paxos.cli.options import Target
from paxos.cli.outcomes import report_change, report_write_errors
from paxos.cli.output import print_json, print_table
from paxos.cli.standard_streams import stdout_ok
from paxos.cli.task.common import open_task_log, wait_for_change
from paxos.cli.task.fields import NODE_COLUMNS, node_fields, node_row, stats_text
from paxos.cli.task.options import (
    live_table_options,
    now_us,
    task_log_options,
    validate_live_options,
)
from statemachines.common.client import Level
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.responses import Changed, NodeList

OPTIONAL_COLUMNS = ("load", "speed", "price", "lease")
"""Columns to drop on a narrow terminal, in this order."""

EXAMPLES = [
    ("list worker nodes and their load", "paxos node list"),
    ("stop placing new tasks on a node", "paxos node drain edge-1"),
]


@click.group(cls=GroupWithExamples, examples=EXAMPLES)
def node() -> None:
    """List and drain task workers (for replicas, see member).

    Each `paxos worker` registers a cloud or edge node with a capacity, a speed, a price and labels.
    Worker nodes are not replicas; to manage replicas, use `paxos member`.
    """


@node.command(
    "list",
    cls=CommandWithExamples,
    examples=[
        ("list all worker nodes", "paxos node list"),
        (
            "show a live table (omit --refreshes to run until Ctrl-C)",
            "paxos node list --live --refreshes 1",
        ),
        ("print JSON", "paxos node list --json"),
    ],
)
@read_level_option
@live_table_options
@task_log_options
def list_(target: Target, *, machine: str, level: Level, live: bool, refreshes: int | None) -> None:
    """List worker nodes, sorted by name.

    "used" is the capacity taken by the node's claimed tasks. "queued" is the number of tasks
    waiting for the node. "lease" is the time until its registration expires, unless renewed.
    """
    validate_live_options(target, live, refreshes)

    async def execute() -> NodeList | None:
        async with open_task_log(target, machine) as log:
            if live:
                await _show_live(log, level, refreshes)
                return None
            return await log.nodes(level)

    listing = run(execute)
    if listing is None:
        return
    if target.json:
        for each in listing.nodes:
            print_json(node_fields(each) | {"slot": listing.slot})
    else:
        rows = [node_row(each, now_us()) for each in listing.nodes]
        print_table(NODE_COLUMNS, rows, optional_columns=OPTIONAL_COLUMNS)


async def _show_live(log: TaskLogClient, level: Level, refreshes_max: int | None) -> None:
    with live_table(NODE_COLUMNS, OPTIONAL_COLUMNS) as table:
        for refresh_count in count(1):
            stats = await log.stats(level)
            listing = await log.nodes(level)
            table.show([node_row(each, now_us()) for each in listing.nodes], stats_text(stats))
            if refresh_count == refreshes_max or not stdout_ok():
                return
            await wait_for_change(log, stats.revision)


@node.command(
    cls=CommandWithExamples,
    examples=[
        ("drain a node before maintenance", "paxos node drain edge-1"),
        ("put it back into service", "paxos node drain edge-1 --undo"),
    ],
)
@click.argument("name", metavar="NODE")
@click.option("--undo", is_flag=True, help="Accept new tasks again.")
@task_log_options
def drain(target: Target, *, machine: str, name: str, undo: bool) -> None:
    """Stop placing new tasks on a node.

    The node finishes its claimed tasks, and its queued tasks move to other nodes. It stays drained
    until --undo, even if its worker restarts. Exits with status 1 if the node does not exist.
    """

    async def execute() -> Changed:
        async with open_task_log(target, machine) as log:
            return await log.drain(name, not undo)

    with report_write_errors(target, node=name):
        result = run(execute)
    text = f"{name} takes new work again" if undo else f"{name} gets no new work"
    report_change(target, "done", result.revision, result.slot, text, node=name)
