"""``paxos quota``: shows and changes the storage quota of a built-in state machine."""

from __future__ import annotations

import click

from paxos.cli.connect import open_client, run
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target, client_options
from paxos.cli.outcomes import report_write_errors
from paxos.cli.output import format_bytes, print_json, print_table
from paxos.cli.task.options import size_callback
from paxos.core.config import FEATURE_QUOTAS
from paxos.core.state_machine import CommandFailed
from statemachines.common.quota import Usage, decode_usage, quota_command, quota_query

EXAMPLES = [
    ("show the usage of the configuration store", "paxos quota"),
    ("allow more keys and values", "paxos quota --state 4GiB"),
    ("keep more finished tasks", "paxos quota --machine tasks --history 1GiB"),
]


@click.command(cls=CommandWithExamples, examples=EXAMPLES)
@click.option(
    "--machine",
    default="config",
    show_default=True,
    metavar="NAME",
    help="A configuration store or a task log.",
)
@click.option(
    "--state", callback=size_callback, metavar="SIZE", help="Set the limit for current data."
)
@click.option(
    "--history", callback=size_callback, metavar="SIZE", help="Set the limit for history."
)
@client_options
def quota(target: Target, *, machine: str, state: int | None, history: int | None) -> None:
    """Show or set the storage quota of a state machine.

    The state is the current keys and values, or the unfinished tasks. When the state reaches its
    limit, commands that add data are refused; reads and deletes still work.

    The history is the overwritten and deleted values, or the finished tasks. When the history
    exceeds its limit, the oldest entries are discarded. Every replica keeps both state and history
    in memory.
    """
    if 0 in (state, history):
        raise click.UsageError("a limit must be at least 1 byte")

    async def request() -> Usage:
        async with open_client(target) as client:
            try:
                if state is None and history is None:
                    _, response = await client.query(machine, quota_query())
                else:
                    _, response = await client.execute(machine, quota_command(state, history))
            except CommandFailed as error:
                if not str(error).startswith("malformed: unknown"):
                    raise
                raise CommandError(
                    Exit.REFUSED,
                    f"quotas need a cluster at feature level {FEATURE_QUOTAS}",
                    "Upgrade every node, then run `paxos upgrade`. Connect to the cluster, "
                    "not an edge.",
                ) from error
            return decode_usage(response)

    with report_write_errors(target):
        usage = run(request)
    if target.json:
        print_json({"machine": machine, **usage._asdict()})
        return
    rows = [
        ["state", format_bytes(usage.state_bytes), format_bytes(usage.state_bytes_max)],
        ["history", format_bytes(usage.history_bytes), format_bytes(usage.history_bytes_max)],
    ]
    print_table((machine, "used", "limit"), rows)
