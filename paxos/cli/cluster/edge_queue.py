"""``paxos edge queue``: the commands that a site has sent, and what to do about those that wait."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Sequence
from typing import Any, Final

import click

from paxos.cli.connect import open_client, run
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import TIMEOUT_S, Target, json_option, resolve_target, validate_endpoint
from paxos.cli.output import ERROR_STYLE, format_bytes, print_json, print_line, print_table, warn
from paxos.cli.styled_cell import StyledCell
from paxos.client.client import Client
from paxos.edge import site
from paxos.error_texts import UpgradeRequired, parse_connection_error
from paxos.errors import NoReplicaReachable
from paxos.input.quantities import duration_text
from paxos.operations.diagnostics import describe_send_hold
from statemachines.common.send_format import (
    EDGE_MACHINE,
    Action,
    HoldCause,
    Kind,
    QueueStatus,
    decode_response,
    decode_status,
    encode_request,
)
from statemachines.typed.interface import Rejection, decode_rejections, queue_errors

COLUMNS: Final = ("machine", "pending", "size", "oldest", "rejected", "state")
REJECTION_COLUMNS: Final = ("machine", "number", "sent", "command", "reason")

REJECTIONS_SHOWN_MAX: Final = 20
"""How many rejections of each queue the table has. ``--json`` prints all."""

_COMMAND_CHARS_MAX = 100

_PLANS_AFTER_CHANGE = {
    Action.ACCEPT: "go on, and hold the queue again if another result changes",
    Action.ACCEPT_ALL: "go on, and accept every changed result of this resend",
    Action.SKIP: "turn the later commands that are now in the queue into rejections",
}

EXAMPLES = [
    ("show what waits at this site, and why", "paxos edge queue"),
    ("delete the rejections that you have dealt with", "paxos edge queue shop --dismiss all"),
]


def _parse_dismissals(_context: object, _option: object, values: Sequence[str]) -> list[int] | None:
    """Return the numbers, or None for all."""
    if "all" in values:
        return None
    numbers = [each.strip() for value in values for each in value.split(",")]
    for each in numbers:
        if not (each.isascii() and each.isdigit() and len(each) < 19):
            raise click.BadParameter(f"{each!r} is not the number of a rejection, or `all`")
    return list(map(int, numbers))


@click.command(cls=CommandWithExamples, examples=EXAMPLES)
@click.argument("machine", required=False)
@click.option(
    "--endpoints",
    "url",
    default=site.LISTEN,
    show_default=True,
    callback=validate_endpoint,
    metavar="URL",
    help="The edge's --listen URL.",
)
@click.option(
    "--dismiss",
    "dismissals",
    multiple=True,
    callback=_parse_dismissals,
    metavar="NUMBER,...|all",
    help="Delete these rejections.",
)
@click.option(
    "--resend",
    is_flag=True,
    help="After a restore or a copy: send the commands that the cluster lacks, and go on.",
)
@click.option(
    "--skip",
    is_flag=True,
    help="Go on without the held command. It becomes a rejection, and so do the queued commands of "
    "its class that are held for the same cause. After a changed result, all later commands in the "
    "queue become rejections instead, and so do all commands for a machine that does not exist.",
)
@click.option(
    "--accept",
    is_flag=True,
    help="After a resend has changed a result: go on until the next changed result.",
)
@click.option(
    "--accept-all",
    is_flag=True,
    help="Like --accept, but also accept every later change in this resend.",
)
@click.option(
    "--discard",
    is_flag=True,
    help="After a restore: go on without the commands that the cluster has lost. This is final.",
)
@json_option
def queue(
    *,
    machine: str | None,
    url: str,
    dismissals: list[int] | None,
    resend: bool,
    skip: bool,
    accept: bool,
    accept_all: bool,
    discard: bool,
    as_json: bool,
) -> None:
    """Show and manage the commands that a site has sent.

    An edge has one queue for each state machine that a program has sent commands to. This shows
    each queue's backlog, why it is held if it is, and the commands that the cluster has rejected.
    It works while the site is offline.

    MACHINE selects one queue. The options that change something need it if several qualify.

    A queue is held as "restored" if the cluster has lost commands that it had acknowledged. The
    edge keeps those for a day, unless a full queue evicts them, oldest first. During the hold it
    has their only copy, so it neither evicts nor expires them. --resend sends them again. A command
    that was rejected the first time stays rejected, and a receipt keeps its first result. A
    decision covers only the loss that the edge has reported, so the queue stays held if a second
    restore has increased it.

    A queue is held as "changed" if a resent command has another result, or is rejected this time.
    That command has run, but the next one has not. Programs are not told of the new result, so
    correct any number that they have stored. The edge compares encoded results: a field that new
    code has added counts as a change, and a change that the result omits goes unnoticed. A resend
    takes one round trip for each command, until --accept-all.

    A queue is held as "copied" if another copy of the edge's data directory has uploaded first.
    --resend makes this one independent, and uploads the commands that only it has. Commands that
    were pending in both are applied once. This edge does not know their outcome, so it lists them
    as rejections with is_certain false. A copy from before the first `send`, such as a disk image,
    has no such conflict, but it shares the edge's name in reports.

    If the directory was copied and the cluster is restored as well, make the same decision in every
    copy. To keep the commands, run --resend in each, and again if its hold changes to "copied".
    --discard also gives up the commands that only that directory has, and is refused once another
    copy has uploaded. If one copy discards a shared command and another resends it, either decision
    can win, and the other copy may report the wrong outcome. With three or more copies, a shared
    command can be applied twice.
    """
    flags = {
        "resend": resend,
        "skip": skip,
        "discard": discard,
        "accept": accept,
        "accept-all": accept_all,
    }
    decisions = [name for name, is_given in flags.items() if is_given]
    if len(decisions) > 1:
        raise click.UsageError(f"give only one of --{' and --'.join(decisions)}")
    target = resolve_target(None, (url,), TIMEOUT_S, as_json)

    async def execute() -> None:
        async with open_client(target) as client:
            with queue_errors():
                queues = _select(await _reach_queues(client), machine)
                if dismissals != []:
                    rejecting = _only_queue([each for each in queues if each.rejected] or queues)
                    await _dismiss(target, client, rejecting.machine, dismissals)
                if decisions:
                    held = _only_queue([each for each in queues if each.hold] or queues)
                    await _decide(target, client, held, decisions[0])
                elif dismissals == []:
                    await _show(target, client, queues)

    run(execute)


async def _reach_queues(client: Client) -> list[QueueStatus]:
    """Read the queues for the first time. The usual advice about replicas does not fit an edge."""
    try:
        return await _read_queues(client)
    except NoReplicaReachable as error:
        hint = (
            "Upgrade the edge, which keeps its queues, or run this command with the edge's release."
            if isinstance(parse_connection_error(error.reason), UpgradeRequired)
            else "Start the edge, and pass its --listen URL to --endpoints. That port has no TLS,"
            " so unset PAXOS_TLS_CERT and the other TLS variables for this command."
        )
        message = f"the edge could not be reached: {error.reason}"
        raise CommandError(Exit.UNREACHABLE, message, hint) from error


async def _read_queues(client: Client) -> list[QueueStatus]:
    response = await client.read(EDGE_MACHINE, encode_request(Kind.STATUS))
    return list(map(_quote_changed_result, decode_status(response.data)))


def _quote_changed_result(status: QueueStatus) -> QueueStatus:
    if status.hold is None or status.hold[0] != HoldCause.CHANGED:
        return status
    cause, why, quote = status.hold
    return status._replace(hold=(cause, f"{why}: {quote}", quote))


def _select(queues: list[QueueStatus], machine: str | None) -> list[QueueStatus]:
    selected = [each for each in queues if machine in (None, each.machine)]
    if machine is not None and not selected:
        names = ", ".join(each.machine for each in queues) or "none"
        raise CommandError(Exit.REFUSED, f"this edge has no queue for {machine!r}; it has: {names}")
    return selected


def _only_queue(queues: Sequence[QueueStatus]) -> QueueStatus:
    if not queues:
        raise CommandError(Exit.REFUSED, "no program has sent a command at this edge")
    if len(queues) > 1:
        raise click.UsageError(f"name the queue: {' or '.join(each.machine for each in queues)}")
    return queues[0]


async def _dismiss(target: Target, client: Client, machine: str, numbers: list[int] | None) -> None:
    done = await client.submit(EDGE_MACHINE, encode_request(Kind.DISMISS, machine, numbers))
    count = decode_response(done.data)
    if target.json:
        print_json({"machine": machine, "dismissed": count})
    else:
        print_line(f"dismissed {count} rejection{'s' * (count != 1)}")
    if numbers is not None and count < len(set(numbers)):
        raise CommandError(Exit.REFUSED, f"{machine} has no rejection with some of these numbers")


async def _decide(target: Target, client: Client, held: QueueStatus, decision: str) -> None:
    # Skipped commands are kept as rejections, and discarded ones are not. A script that skips
    # must therefore never discard.
    cause, why, _ = held.hold or ("", "", "")
    if decision == "skip" and cause == HoldCause.RESTORED:
        raise CommandError(Exit.REFUSED, why, "Run --resend, or --discard to give them up.")
    if decision == "skip" and cause == HoldCause.DISAGREEMENT:
        raise CommandError(Exit.REFUSED, why, "Skipping cannot help: the cluster refuses them all.")
    if decision == "discard" and cause != HoldCause.RESTORED:
        raise CommandError(Exit.REFUSED, "--discard is only for a queue that is held as restored")
    if decision == "resend" and cause == HoldCause.CHANGED:
        raise CommandError(Exit.REFUSED, why, "Run --accept, --accept-all or --skip.")
    if decision.startswith("accept") and cause != HoldCause.CHANGED:
        raise CommandError(
            Exit.REFUSED, f"--{decision} is only for a queue that is held as changed"
        )
    action = Action.SKIP if decision == "discard" else Action(decision)
    if cause == HoldCause.CHANGED:
        kind, plan = Kind.DECIDE_CHANGE, _PLANS_AFTER_CHANGE[action]
    else:
        kind, plan = Kind.DECIDE, f"{decision} them as soon as it reaches the cluster"
    await client.submit(EDGE_MACHINE, encode_request(kind, held.machine, action))
    if target.json:
        print_json({"machine": held.machine, "decided": decision})
    else:
        print_line(f"{held.machine}: {why}")
        print_line(f"the edge will {plan}")


async def _read_rejections(client: Client, machine: str) -> AsyncIterator[Rejection]:
    after = 0
    while True:
        response = await client.read(EDGE_MACHINE, encode_request(Kind.REJECTIONS, machine, after))
        if not (page := decode_rejections(response.data)):
            return
        for rejection in page:
            yield rejection
        after = page[-1].number


async def _show(target: Target, client: Client, queues: Sequence[QueueStatus]) -> None:
    now = time.time()
    if target.json:
        for each in queues:
            rejections = [
                _rejection_fields(r) async for r in _read_rejections(client, each.machine)
            ]
            print_json({**each.fields(now), "rejections": rejections})
        return
    if not queues:
        print_line("no program has sent a command at this edge")
        return
    for each in queues:
        if (hold := each.fields(now)["hold"]) is not None:
            diagnostic = describe_send_hold(each.machine, hold)
            warn(diagnostic.text, ERROR_STYLE, diagnostic.remedy)
    print_table(COLUMNS, [_queue_row(each.fields(now)) for each in queues])
    rows = []
    for each in queues:
        response = await client.read(EDGE_MACHINE, encode_request(Kind.REJECTIONS, each.machine, 0))
        page = decode_rejections(response.data)[:REJECTIONS_SHOWN_MAX]
        rows += [_rejection_row(each.machine, rejection) for rejection in page]
    if rows:
        print_line()
        print_table(REJECTION_COLUMNS, rows, optional_columns=("sent",), wrap_column="reason")
    if hidden_count := sum(each.rejected for each in queues) - len(rows):
        print_line(f"--json lists {hidden_count} more rejections")


def _queue_row(fields: dict[str, Any]) -> list[str]:
    age_s, hold = fields["oldest_s"], fields["hold"]
    state = "waiting" if fields["pending"] else "empty"
    return [
        fields["machine"],
        str(fields["pending"]),
        format_bytes(fields["pending_bytes"]),
        "-" if age_s is None else duration_text(int(age_s) * 1_000_000),
        str(fields["rejected"]),
        StyledCell(f"held ({hold['cause']})", ERROR_STYLE) if hold else state,
    ]


def _rejection_row(machine: str, rejection: Rejection) -> list[str]:
    command = rejection._describe_command()
    if len(command) > _COMMAND_CHARS_MAX:
        command = f"{command[: _COMMAND_CHARS_MAX - 3]}..."
    sent = f"{rejection.sent_at:%Y-%m-%dT%H:%M:%SZ}"
    return [machine, str(rejection.number), sent, command, rejection.reason]


def _rejection_fields(rejection: Rejection) -> dict[str, Any]:
    return {
        "number": rejection.number,
        "sent_at": rejection.sent_at.timestamp(),
        "name": rejection.name,
        "command": rejection._describe_command(),
        "reason": rejection.reason,
        "is_certain": rejection.is_certain,
    }
