"""``paxos report``: a program on a site says how it is, and what it runs."""

from __future__ import annotations

from typing import get_args

import click
import trio

from paxos.cli.config.common import store_options
from paxos.cli.connect import open_client, run
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target
from paxos.cli.outcomes import changes
from paxos.cli.output import print_json, print_line
from paxos.fleet.fleet import Fleet
from paxos.fleet.reports import Health

AGAIN_S = 5.0
"""Between two tries of a report that comes too soon after the last."""


@click.command(
    cls=CommandWithExamples,
    examples=[
        ("site 7 is well, and its camera runs at 25", "paxos report site-7 cam-3/fps=25"),
        ("it is not", "paxos report site-7 --health bad --detail 'cam-3 does not answer'"),
    ],
)
@click.argument("site")
@click.argument("runs", nargs=-1, metavar="[SETTING=VALUE]...")
@click.option(
    "--health",
    type=click.Choice(get_args(Health)),
    default="ok",
    show_default=True,
    help="How the program is.",
)
@click.option("--detail", default="", metavar="TEXT", help="More about that, for people.")
@click.option(
    "--program",
    default="main",
    show_default=True,
    metavar="NAME",
    help="Which program of the site this is about.",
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
    """Say how a program on SITE is and what it runs, for `paxos fleet` and rollouts.

    SETTING is a key without the site in front: site-7/cam-3/fps is cam-3/fps. Reports take the
    place of the program's last one, and only a change is written. It waits up to a minute if the
    last was less than that ago, except for a program that has fallen ill.
    """
    for each in runs:
        if "=" not in each.removeprefix("="):
            raise click.UsageError(f"{each!r} is not SETTING=VALUE; write it like cam-3/fps=25")
    settings = dict(each.split("=", 1) for each in runs)

    async def act() -> None:
        async with open_client(target) as client:
            fleet = Fleet(client, machine)
            while True:
                if await fleet.report(
                    site, health=health, detail=detail, runs=settings, program=program
                ):
                    return
                await trio.sleep(AGAIN_S)

    with changes(target):
        run(act)
    if target.json:
        print_json({"outcome": "done", "site": site, "program": program, "health": health})
    else:
        print_line(f"{site}: {program} is {health}")
