"""The ``paxos config`` command group.

Its subcommands are thin wrappers around ``statemachines.edge_config.client``. ``paxos.cli.connect``
maps failed requests to messages and exit statuses.
"""

from __future__ import annotations

import click

from paxos.cli.help_examples import GroupWithExamples
from paxos.cli.lazy_commands import load_command

EXAMPLES = [
    ("write a key", "paxos config put site-7/cam-3/fps 25"),
    ("read it back", "paxos config get site-7/cam-3/fps"),
    ("list all keys with a prefix", "paxos config list site-7/"),
]

_COMMANDS = {
    "put": "changes:put",
    "get": "reads:get",
    "delete": "changes:delete",
    "list": "reads:list_",
    "watch": "reads:watch",
    "history": "reads:history",
    "txn": "changes:txn",
    "import": "importing:import_",
    "export": "reads:export",
    "effective": "effective:effective",
    "conflicts": "conflicts:conflicts",
    "schema": "schema:schema",
    "compact": "changes:compact",
}


class _ConfigGroup(GroupWithExamples):
    """A group that imports only the subcommand that runs."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(_COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        location = _COMMANDS.get(cmd_name)
        return load_command(f"paxos.cli.config.{location}") if location else None


@click.group(cls=_ConfigGroup, examples=EXAMPLES)
def config() -> None:
    """Read, write and watch keys in the configuration store.

    Keys are paths such as site-7/cam-3/fps. Values are text, JSON or arbitrary bytes. Every change
    increments a store-wide revision number. Reads are linearizable by default; see --level.
    """
