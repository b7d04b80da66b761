"""``paxos quota``: shows and changes the storage quota of a state machine."""

from __future__ import annotations

import click

from paxos.cli.connect import open_client, run
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target, client_options
from paxos.cli.outcomes import report_write_errors
from paxos.cli.output import format_bytes, print_json, print_table
from paxos.cli.task.options import size_callback
from paxos.client.client import Client
from paxos.core.state_machine import CommandFailed
from paxos.error_texts import UnknownBuiltInRequest, UnknownMachine, UnknownTypedRequest
from paxos.errors import RequestForbidden
from statemachines.common.quota import Usage, decode_usage, quota_command, quota_query
from statemachines.typed.interface import KeyUsage, decode_key_usage, quota_request

EXAMPLES = [
    ("show the usage of the configuration store", "paxos quota"),
    ("allow more keys and values", "paxos quota --state 4GiB"),
    ("keep more finished tasks", "paxos quota --machine tasks --history 1GiB"),
    ("keep more idempotency keys", "paxos quota --machine shop --keys 8GiB"),
]


@click.command(cls=CommandWithExamples, examples=EXAMPLES)
@click.option(
    "--machine",
    default="config",
    show_default=True,
    metavar="NAME",
    help="A configuration store, a task log or a typed state machine.",
)
@click.option(
    "--state", callback=size_callback, metavar="SIZE", help="Set the limit for current data."
)
@click.option(
    "--history", callback=size_callback, metavar="SIZE", help="Set the limit for history."
)
@click.option(
    "--keys", callback=size_callback, metavar="SIZE", help="Set the limit for idempotency keys."
)
@client_options
def quota(
    target: Target, *, machine: str, state: int | None, history: int | None, keys: int | None
) -> None:
    """Show or set the storage quota of a state machine.

    The state is the current keys and values, or the unfinished tasks. Each key or task is charged
    its size plus 256 bytes. At the limit, commands that add data are refused, and so are new locks,
    because a lock creates a key. Reads, deletes, lease renewals and overwrites that add no bytes
    still work. Workers can finish their tasks, and edges keep their pending writes.

    The history is the overwritten and deleted values, or the finished tasks. When the history
    exceeds its limit, the oldest entries are discarded. Every replica keeps both state and history
    in memory. History is also limited by count, by default to 10,000 revisions of the store (see
    `paxos config compact`), 32,768 changes of the task log and 100,000 finished tasks.

    If etcd clients use the store, the newest revision that overwrites or deletes more than 4 MiB is
    exempt from the history quota for 60 s, so that watchers can finish reading it. Edges do not
    exempt it.

    A typed state machine has a quota only for its idempotency keys and their results. At the limit,
    commands with new keys are refused.

    An idempotency key is charged 176 bytes plus its encoded result. The usage includes expired keys
    until later keyed commands remove them, eight at a time.

    No quota covers the following buffers, so a node's memory grows after its start even at a
    constant state. It holds the log since its last snapshot, and up to 10,000 slots or 8 MiB before
    that. It keeps 5 MiB of recent results and digests, and an index of watches. It also keeps up to
    10,000 sessions of crashed clients, each with up to 1 KiB of results after 10 minutes.
    """
    if 0 in (state, history, keys):
        raise click.UsageError("a limit must be at least 1 byte")
    if keys is not None and (state, history) != (None, None):
        raise click.UsageError("a state machine has either --keys, or --state and --history")

    async def request() -> Usage | KeyUsage:
        async with open_client(target) as client:
            if keys is not None:
                return await _set_key_quota(client, machine, keys)
            return await _use_storage_quota(client, machine, state, history)

    with report_write_errors(target):
        usage = run(request)
    if target.json:
        print_json({"machine": machine, **usage._asdict()})
        return
    sizes = (
        {"idempotency keys": (usage.bytes, usage.bytes_max)}
        if isinstance(usage, KeyUsage)
        else {
            "state": (usage.state_bytes, usage.state_bytes_max),
            "history": (usage.history_bytes, usage.history_bytes_max),
        }
    )
    rows = [[name, *map(format_bytes, each)] for name, each in sizes.items()]
    print_table((machine, "used", "limit"), rows)


async def _use_storage_quota(
    client: Client, machine: str, state: int | None, history: int | None
) -> Usage | KeyUsage:
    is_query = state is None and history is None
    try:
        if is_query:
            _, response = await client.query(machine, quota_query())
        else:
            _, response = await client.execute(machine, quota_command(state, history))
    except CommandFailed as error:
        if isinstance(error, UnknownTypedRequest) and is_query:  # it is a typed state machine
            return decode_key_usage((await client.query(machine, quota_request()))[1])
        if isinstance(error, UnknownTypedRequest):
            reason = f"{machine} is a typed state machine, whose state and history have no quota"
            raise CommandError(
                Exit.REFUSED, reason, "Use --keys for its idempotency keys."
            ) from error
        if isinstance(error, UnknownBuiltInRequest):
            hint = "Name a built-in state machine, and connect to the cluster, not an edge."
            raise CommandError(Exit.REFUSED, f"{machine} has no quota here", hint) from error
        raise
    return decode_usage(response)


async def _set_key_quota(client: Client, machine: str, bytes_max: int) -> KeyUsage:
    # The query changes nothing, whereas a hand-written machine might apply the unknown command.
    try:
        decode_key_usage((await client.query(machine, quota_request()))[1])
    except (TypeError, CommandFailed) as error:
        if isinstance(error, RequestForbidden | UnknownMachine):
            raise
        reason = f"{machine} has no idempotency keys"
        raise CommandError(
            Exit.REFUSED, reason, "Name a typed state machine with --machine."
        ) from error
    _, response = await client.execute(machine, quota_request(bytes_max))
    return decode_key_usage(response)
