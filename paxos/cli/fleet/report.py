"""``paxos report``: health and active settings, reported by a program at a site."""

from __future__ import annotations

from typing import get_args

import click
import trio

from paxos.cli.config.common import store_options
from paxos.cli.connect import open_client, run
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target
from paxos.cli.outcomes import report_write_errors
from paxos.cli.output import print_json, print_line
from paxos.fleet.fleet import Fleet
from paxos.fleet.reports import Health

RETRY_DELAY_S = 5.0
"""Delay before retrying a report that was rate-limited."""


@click.command(
    cls=CommandWithExamples,
    examples=[
        (
            "report that site 7 is healthy and its camera runs at 25 fps",
            "paxos report site-7 cam-3/fps=25",
        ),
        ("report a failure", "paxos report site-7 --health bad --detail 'cam-3 does not answer'"),
    ],
)
@click.argument("site")
@click.argument("runs", nargs=-1, metavar="[SETTING=VALUE]...")
@click.option(
    "--health",
    type=click.Choice(get_args(Health)),
    default="ok",
    show_default=True,
    help="The program's health.",
)
@click.option(
    "--detail", default="", metavar="TEXT", help="A human-readable explanation of the health."
)
@click.option(
    "--program",
    default="main",
    show_default=True,
    metavar="NAME",
    help="Name of the program at the site.",
)
@store_options
def report(
    target: Target,
    *,
    machine: str,
    site: str,
    runs: tuple[str, ...],
    health: Health,
    detail: str,
    program: str,
) -> None:
    """Report a program's health and active settings at a site.

    Reports are used by `paxos fleet` and by rollouts. SETTING is a key relative to SITE: for
    site-7/cam-3/fps, use cam-3/fps.

    A report replaces the program's previous one, and is written only if it differs or a rollout
    asks for a sign of life, so repeat the command regularly. Reports are rate-limited to one per
    minute, so the command may wait up to a minute. A report that the program has become unhealthy
    is sent immediately, and so is an answer to a rollout.

    This command cannot tell a rollout that your program has restarted, so run it only once the
    program has done some work. It also works through an edge, even while the site is offline.
    """
    for each in runs:
        if "=" not in each.removeprefix("="):
            raise click.UsageError(f"{each!r} is not SETTING=VALUE; write it like cam-3/fps=25")
    settings = dict(each.split("=", 1) for each in runs)

    async def execute() -> None:
        async with open_client(target) as client:
            fleet = Fleet(client, machine, reports_uptime=False)
            while True:
                if await fleet.report(
                    site, health=health, detail=detail, runs=settings, program=program
                ):
                    return
                await trio.sleep(RETRY_DELAY_S)

    with report_write_errors(target):
        run(execute)
    if target.json:
        print_json({"outcome": "done", "site": site, "program": program, "health": health})
    else:
        print_line(f"{site}: {program} is {health}")
