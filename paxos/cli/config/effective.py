"""``paxos config effective``: a device's settings after inheritance."""

from __future__ import annotations

import click

from paxos.cli.config.common import (
    item_fields,
    max_age_option,
    open_store,
    read_level_option,
    store_options,
)
from paxos.cli.connect import run
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target
from paxos.cli.output import print_json, print_line, print_table, value_text
from statemachines.common.client import Level
from statemachines.edge_config.client import KeyValue
from statemachines.edge_config.inheritance import read_effective_settings
from statemachines.edge_config.keys import printable_key


@click.command(
    cls=CommandWithExamples,
    examples=[
        ("show the settings of a device", "paxos config effective --device eu/site-7/cam-3"),
        (
            "also show where each setting comes from",
            "paxos config effective --device eu/site-7/cam-3 --explain",
        ),
    ],
)
@read_level_option
@max_age_option
@click.option("--device", required=True, metavar="PATH", help="The device's path.")
@click.option("--explain", is_flag=True, help="Show the key that each setting came from.")
@store_options
def effective(
    target: Target, *, machine: str, level: Level, max_age: float | None, device: str, explain: bool
) -> None:
    """Show a device's settings, including inherited ones.

    A device's own settings are the keys below its path. Any other setting is inherited from the
    nearest "defaults" prefix above it. For eu/site-7/cam-3, the order is eu/site-7/defaults/,
    eu/defaults/, then defaults/. Exits with status 1 if the device has no settings.
    """

    async def execute() -> tuple[int, dict[str, KeyValue]]:
        async with open_store(target, machine) as store:
            return await read_effective_settings(store, device, level, max_age)

    revision, settings = run(execute)
    by_name = {printable_key(name): item for name, item in settings.items()}
    if target.json:
        for name, item in by_name.items():
            print_json({"name": name, **item_fields(item), "store_revision": revision})
    elif explain and by_name:
        rows = [
            (name, value_text(item.value), printable_key(item.key))
            for name, item in by_name.items()
        ]
        print_table(("setting", "value", "from"), rows, device, wrap_column="value")
    else:
        for name, item in by_name.items():
            print_line(f"{name} = {value_text(item.value)}")
    if not by_name:
        raise CommandError(Exit.REFUSED, f"there are no settings for {device}")
