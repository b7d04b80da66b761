"""``paxos config conflicts``: conflicting writes from edge sites, next to the current values.

``paxos.edge.saved_conflicts`` defines the keys under which conflicts are saved.
"""

from __future__ import annotations

import re

import click

from paxos.cli.config.common import open_store, store_options
from paxos.cli.connect import run
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target
from paxos.cli.output import print_json, print_line, value_fields, value_text
from paxos.cli.standard_streams import stdout_ok
from paxos.edge.saved_conflicts import read_conflict
from statemachines.edge_config.client import Delete, EdgeConfigClient
from statemachines.edge_config.keys import printable_key
from statemachines.edge_config.listing import read_internal_keys

DELETE_BATCH_SIZE = 100
"""The maximum number of keys deleted in one transaction."""

_match_conflict_key = re.compile(r"(?:.*/)?\.edge/[^/]+/conflicts/\d+-[0-9a-f]{8}").fullmatch


@click.command(
    cls=CommandWithExamples,
    examples=[
        ("list one site's conflicts", "paxos config conflicts site-7/"),
        ("keep printing new conflicts, as JSON", "paxos config conflicts --follow --json"),
        (
            "delete the conflict records after resolving them",
            "paxos config conflicts site-7/ --forget",
        ),
    ],
)
@click.argument("prefix", default="")
@click.option("--follow", is_flag=True, help="Keep running, and print each new conflict.")
@click.option("--forget", is_flag=True, help="Delete the conflict records that are shown.")
@store_options
def conflicts(target: Target, *, machine: str, prefix: str, follow: bool, forget: bool) -> None:
    """Show write conflicts from edge sites.

    Prints the value that the site wrote and the cluster's current value. Only conflict records
    stored below PREFIX are shown. An edge stores its records under the path of its site.
    """
    if follow and forget:
        raise click.UsageError("give --follow or --forget, not both")

    async def execute() -> None:
        async with open_store(target, machine) as store:
            listing = await read_internal_keys(store, prefix)
            for each in listing.items:
                if _match_conflict_key(each.key):
                    await _print_conflict(target, store, each.key, delete=forget)
            if not follow:
                return
            async for event in store.watch(prefix, after=listing.revision):
                if event.type == "put" and _match_conflict_key(event.key):
                    await _print_conflict(target, store, event.key, delete=False)
                if not stdout_ok():
                    return

    run(execute)


async def _print_conflict(
    target: Target, store: EdgeConfigClient, record_key: str, *, delete: bool
) -> None:
    """Print a conflict, unless its record has been deleted since it was listed."""
    for key, site in (await read_conflict(store, record_key)).items():
        item = (await store.get(key)).item
        cluster = None if item is None else item.value
        name = printable_key(key)
        if target.json:
            values = {"site": value_fields(site), "cluster": value_fields(cluster)}
            print_json({"key": name, **values, "kept_as": printable_key(record_key)})
        else:
            print_line(f"{name}  site: {value_text(site)}  cluster: {value_text(cluster)}")
    if delete:
        keys = [record_key, *[item.key async for item in store.items(f"{record_key}/")]]
        for start in range(0, len(keys), DELETE_BATCH_SIZE):
            await store.transaction(
                [], [Delete(key) for key in keys[start : start + DELETE_BATCH_SIZE]]
            )
