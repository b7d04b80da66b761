"""``paxos fleet``: a table of sites, with problems first.

``paxos.fleet.sites`` determines each site's state.
"""

from __future__ import annotations

import json
import sys
import time
from collections import Counter
from collections.abc import Sequence
from typing import Any, Final

import click
import trio

from paxos.cli.config.common import store_options
from paxos.cli.connect import open_client, run
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.live_table import live_table
from paxos.cli.options import Target
from paxos.cli.output import TROUBLE, Marked, print_json, print_line, print_table
from paxos.cli.standard_streams import stdout_ok
from paxos.cli.task.options import live_options
from paxos.fleet.fleet import Fleet
from paxos.fleet.sites import STATES, Site, site_fields
from paxos.input.quantities import duration_text

COLUMNS: Final = ("site", "state", "revision", "for", "last seen", "what")
SPARE: Final = ("for",)

CALM_MAX: Final = 20
"""Maximum number of healthy sites to list on a terminal, so that problems stay on screen."""

LOOK_S: Final = 2.0
"""Refresh interval of the live table."""

EXAMPLES = [
    ("find the sites that need attention", "paxos fleet"),
    (
        "show a live table of eu/ (omit --refreshes to run until Ctrl-C)",
        "paxos fleet eu/ --live --refreshes 1",
    ),
    ("print all sites as JSON", "paxos fleet --json"),
    ("remove a decommissioned site", "paxos fleet --forget site-9"),
]


@click.command(cls=CommandWithExamples, examples=EXAMPLES)
@click.argument("prefix", default="")
@live_options
@click.option(
    "--all", "everything", is_flag=True, help="List every healthy site, even on a terminal."
)
@click.option("--forget", metavar="SITE", help="Delete the reports of a decommissioned site.")
@store_options
def fleet(
    target: Target,
    *,
    machine: str,
    prefix: str,
    live: bool,
    refreshes: int | None,
    everything: bool,
    forget: str | None,
) -> None:
    """Show the health and sync status of every site.

    A site appears after its first report, from `paxos edge` or `paxos report`. PREFIX filters sites
    by path. Sites with problems are listed first. The states are:

    \b
      bad       a program at the site reports bad health
      lags      the site has not applied a change that is minutes old
      offline   the site's edge has stopped, or has been silent for 25 minutes
      drifts    a program's active settings differ from the configuration
      changing  the site has not yet applied a recent change
      fine      the site is healthy and up to date
    """  # noqa: D301 - click needs a literal backspace to keep the list unwrapped
    if live and target.json:
        raise click.UsageError("--live cannot be used with --json; use `paxos config watch --json`")
    if refreshes is not None and not live:
        raise click.UsageError("--refreshes requires --live")
    if forget is not None:
        _forget(target, machine, forget)
        return

    async def act() -> Sequence[Site]:
        async with open_client(target) as client:
            sites = Fleet(client, machine)
            if live:
                await _show_live(sites, prefix, refreshes, everything=everything)
                return ()
            return await sites.sites(prefix)

    found = run(act)
    if live:
        return
    if target.json:
        for site in found:
            print_json(site_fields(site))
        return
    if not found:
        print_line("no site has reported: run `paxos edge` there, or `paxos report`")
        return
    rows, caption = _shown(found, everything=everything or not sys.stdout.isatty())
    print_table(COLUMNS, rows, spare=SPARE, folds="what")
    print_line(caption)


async def _show_live(sites: Fleet, prefix: str, refreshes: int | None, *, everything: bool) -> None:
    with live_table(COLUMNS, SPARE, "what") as table:
        shown = 0
        while stdout_ok():
            table.show(*_shown(await sites.sites(prefix), everything=everything))
            shown += 1
            if shown == refreshes:
                return
            await trio.sleep(LOOK_S)


def _forget(target: Target, machine: str, site: str) -> None:
    async def act() -> int:
        async with open_client(target) as client:
            return await Fleet(client, machine).forget(site)

    count = run(act)
    if target.json:
        print_json({"site": site, "reports": count})
    if not count:
        raise CommandError(Exit.REFUSED, f"{site} has reported nothing; nothing was changed")
    if not target.json:
        print_line(f"deleted the reports of {site}")


def _shown(sites: Sequence[Site], *, everything: bool) -> tuple[list[list[str]], str]:
    """Return the table rows, and a caption with the number of sites in each state."""
    counts = Counter(site.state for site in sites)
    text = ", ".join(f"{counts[state]} {state}" for state in STATES if counts[state])
    caption = f"{len(sites)} site{'s' * (len(sites) != 1)}: {text}" if sites else "no site"
    shown = list(sites)
    if not everything:
        calm = [site for site in sites if site.state == "fine"]
        shown = [site for site in sites if site.state != "fine"] + calm[:CALM_MAX]
        if len(calm) > CALM_MAX:
            caption += f"; --all lists {len(calm) - CALM_MAX} more that are fine"
    now = time.time()
    return [_row(site, now) for site in shown], caption


def _row(site: Site, now: float) -> list[str]:
    is_trouble = site.state not in ("fine", "changing")
    revision = "-" if site.revision is None else str(site.revision)
    if site.wanted != site.revision:
        revision = f"{revision}, not {site.wanted}"
    return [
        site.name or "(all)",
        Marked(site.state, TROUBLE) if is_trouble else site.state,
        revision,
        _ago(site.since, now),
        _ago(site.seen, now),
        "; ".join(_remarks(site)),
    ]


def _ago(moment: float | None, now: float) -> str:
    return "-" if moment is None else duration_text(int(max(0.0, now - moment)) * 1_000_000)


def _remarks(site: Site) -> list[str]:
    drifts = [
        f"{each.name} is {_text(each.runs)}, not {_text(each.wanted)}" for each in site.drifts
    ]
    return [site.detail, *drifts] if site.detail else drifts


def _text(value: Any) -> str:
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False, default=repr)
    return text if len(text) <= 40 else f"{text[:40]}..."
