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
from paxos.cli.output import ERROR_STYLE, print_json, print_line, print_table
from paxos.cli.standard_streams import stdout_ok
from paxos.cli.styled_cell import StyledCell
from paxos.cli.task.options import live_table_options
from paxos.fleet.fleet import Fleet
from paxos.fleet.sites import STATES_BY_SEVERITY, Site, site_to_json
from paxos.input.quantities import duration_text

COLUMNS: Final = ("site", "state", "revision", "for", "last seen", "what")
OPTIONAL_COLUMNS: Final = ("for",)

HEALTHY_ROWS_MAX: Final = 20
"""Maximum number of healthy sites to list on a terminal, so that problems stay on screen."""

REFRESH_INTERVAL_S: Final = 2.0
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
@live_table_options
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
      held      the cluster does not take the commands that the site has sent
      offline   the site's edge has stopped, is not connected, or is silent
      lags      the site has not applied a change that is minutes old
      rejected  the site has rejected commands that nobody has dismissed
      drifts    a program's active settings differ from the configuration
      unknown   nothing recent shows that the site or its program is running
      changing  the site has not yet applied a recent change
      fine      the site is healthy and up to date

    "for" is how long the site has had its state, or for a fine site the time since its latest
    change. "revision" is the latest change that its edge has received. "last seen" is that edge's
    last sign of life, or the latest report of a site without an edge.

    This command asks every replica which edges are connected. A site is offline as soon as its
    edge's connection closes, and after 2 minutes of silence if the edge is frozen or has lost power
    or its network. A restarted edge is offline until it has reported, which takes about 10 s, and
    the edges of a restarted replica are offline until they reconnect. An edge of release 1.1.0 that
    did not stop cleanly is offline after 25 minutes without a report. Only a client that may write
    a site's reports can make it look online.

    A site without a problem is unknown instead of fine in three cases. First, it has no edge and no
    report from the last 10 minutes. An unchanged report is not written, so run an edge, or put the
    time into the report's detail, which costs a revision a minute. Second, a program has not
    answered a rollout for 3 minutes. Third, no replica that responds has heard from its edge for 2
    minutes, as when you ask through an edge. It is then offline after 25 minutes without a report.

    Reports are keys of up to 16 KiB under SITE/.edge/reports/. An edge reports a change within
    about a minute, and sends a heartbeat every 10 minutes. Each report uses one revision, so 1,000
    idle edges turn over the default history of 10,000 revisions in 100 minutes. The first report of
    a new edge supersedes those of the site's other edges until they report again, so a replaced
    device blocks no rollout.
    """  # noqa: D301 - click needs a literal backspace to keep the list unwrapped
    if live and target.json:
        raise click.UsageError("--live cannot be used with --json; use `paxos config watch --json`")
    if refreshes is not None and not live:
        raise click.UsageError("--refreshes requires --live")
    if forget is not None:
        _delete_site(target, machine, forget)
        return

    async def execute() -> Sequence[Site]:
        async with open_client(target) as client:
            sites = Fleet(client, machine)
            if live:
                await _show_live(sites, prefix, refreshes, show_all=everything)
                return ()
            return await sites.sites(prefix)

    all_sites = run(execute)
    if live:
        return
    if target.json:
        for site in all_sites:
            print_json(site_to_json(site))
        return
    if not all_sites:
        print_line(
            f"no site's name starts with {prefix!r}: `paxos fleet` lists all sites"
            if prefix
            else "no site has reported: run `paxos edge` there, or `paxos report`"
        )
        return
    rows, caption = _rows_and_caption(all_sites, show_all=everything or not sys.stdout.isatty())
    print_table(COLUMNS, rows, optional_columns=OPTIONAL_COLUMNS, wrap_column="what")
    print_line(caption)


async def _show_live(
    fleet_client: Fleet, prefix: str, refreshes_max: int | None, *, show_all: bool
) -> None:
    with live_table(COLUMNS, OPTIONAL_COLUMNS, "what") as table:
        refresh_count = 0
        while stdout_ok():
            table.show(*_rows_and_caption(await fleet_client.sites(prefix), show_all=show_all))
            refresh_count += 1
            if refresh_count == refreshes_max:
                return
            await trio.sleep(REFRESH_INTERVAL_S)


def _delete_site(target: Target, machine: str, site: str) -> None:
    async def execute() -> int:
        async with open_client(target) as client:
            return await Fleet(client, machine).forget(site)

    count = run(execute)
    if target.json:
        print_json({"site": site, "reports": count})
    if not count:
        raise CommandError(Exit.REFUSED, f"{site} has reported nothing; nothing was changed")
    if not target.json:
        print_line(f"deleted the reports of {site}")


def _rows_and_caption(sites: Sequence[Site], *, show_all: bool) -> tuple[list[list[str]], str]:
    """Return the table rows, and a caption with the number of sites in each state."""
    counts = Counter(site.state for site in sites)
    text = ", ".join(f"{counts[state]} {state}" for state in STATES_BY_SEVERITY if counts[state])
    caption = f"{len(sites)} site{'s' * (len(sites) != 1)}: {text}" if sites else "no site"
    visible_sites = list(sites)
    if not show_all:
        healthy_sites = [site for site in sites if site.state == "fine"]
        visible_sites = [site for site in sites if site.state != "fine"] + healthy_sites[
            :HEALTHY_ROWS_MAX
        ]
        if len(healthy_sites) > HEALTHY_ROWS_MAX:
            caption += f"; --all lists {len(healthy_sites) - HEALTHY_ROWS_MAX} more that are fine"
    now = time.time()
    return [_site_row(site, now) for site in visible_sites], caption


def _site_row(site: Site, now: float) -> list[str]:
    has_problem = site.state not in ("fine", "changing")
    revision = "-" if site.revision is None else str(site.revision)
    if site.wanted != site.revision:
        revision = f"{revision}, not {site.wanted}"
    return [
        site.name or "(all)",
        StyledCell(site.state, ERROR_STYLE) if has_problem else site.state,
        revision,
        _format_age(site.state_since, now),
        _format_age(site.seen, now),
        "; ".join(_site_notes(site, now)),
    ]


def _format_age(timestamp: float | None, now: float) -> str:
    return "-" if timestamp is None else duration_text(int(max(0.0, now - timestamp)) * 1_000_000)


def _site_notes(site: Site, now: float) -> list[str]:
    drift_notes = [
        f"{each.name} is {_format_value(each.runs)}, not {_format_value(each.wanted)}"
        for each in site.drifts
    ]
    backlog = site.backlog.describe(now)
    if site.backlog.held or site.backlog.rejected:
        backlog += " (see `paxos edge queue` at the site)"
    liveness = site.offline_reason or site.unknown_reason
    notes = (liveness, site.detail, backlog and f"commands: {backlog}", *drift_notes)
    return [note for note in notes if note]


def _format_value(value: Any) -> str:
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False, default=repr)
    return text if len(text) <= 40 else f"{text[:40]}..."
