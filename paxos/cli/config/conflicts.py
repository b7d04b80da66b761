"""``paxos config conflicts``: writes of edge sites that came too late, beside what there is now.

Which keys keep them is laid down in ``paxos.edge.uploader``.
"""

from __future__ import annotations

import json
import re

import click

from paxos.cli.config.common import open_store, store_options
from paxos.cli.connect import run
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target
from paxos.cli.output import print_json, print_line, value_fields, value_text
from paxos.cli.standard_streams import is_heard
from statemachines.edge_config.client import Delete, EdgeConfigClient, KeyValue

_is_conflict = re.compile(r"(?:.*/)?\.edge/[^/]+/conflicts/\d+-[0-9a-f]{8}").fullmatch


@click.command(
    cls=CommandWithExamples,
    examples=[
        ("those of one site", "paxos config conflicts site-7/"),
        ("and those to come, for a script", "paxos config conflicts --follow --json"),
        ("once they are dealt with", "paxos config conflicts site-7/ --forget"),
    ],
)
@click.argument("prefix", default="")
@click.option("--follow", is_flag=True, help="Go on, and show each new one when it comes.")
@click.option("--forget", is_flag=True, help="Delete what was kept of those that are shown.")
@store_options
def conflicts(target: Target, *, machine: str, prefix: str, follow: bool, forget: bool) -> None:
    """Show writes of edge sites that came too late: the site's value, and the cluster's now.

    Only what is kept below PREFIX is shown: a site keeps it in the first prefix of its scope.
    """
    if follow and forget:
        raise click.UsageError("give --follow or --forget, not both")

    async def act() -> None:
        async with open_store(target, machine) as store:
            start: str | None = ""
            revision: int | None = None
            while start is not None:
                page = await store.summary_page(prefix, start=start, revision=revision)
                for each in page.items:
                    if _is_conflict(each.key):
                        await _show(target, store, each.key, forget=forget)
                start, revision = page.next_key, page.revision
            if not follow:
                return
            async for event in store.watch(prefix, after=revision):
                if event.type == "put" and _is_conflict(event.key):
                    await _show(target, store, event.key, forget=False)
                if not is_heard():
                    return

    run(act)


async def _show(target: Target, store: EdgeConfigClient, kept_as: str, *, forget: bool) -> None:
    """Show a conflict, unless somebody has deleted it meanwhile."""
    there = (await store.get(kept_as)).item
    if there is None:
        return
    kept: dict[str, str | None] = json.loads(there.value)
    for key, at in kept.items():
        site = None if at is None else (await store.get(at)).item
        cluster = (await store.get(key)).item
        if target.json:
            both = {"site": value_fields(_value(site)), "cluster": value_fields(_value(cluster))}
            print_json({"key": key, **both, "kept_as": kept_as})
        else:
            wanted, found = value_text(_value(site)), value_text(_value(cluster))
            print_line(f"{key}  site: {wanted}  cluster: {found}")
    if forget:
        await store.transaction([], [Delete(each) for each in (kept_as, *kept.values()) if each])


def _value(item: KeyValue | None) -> bytes | None:
    return None if item is None else item.value
