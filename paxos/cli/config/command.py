"""The ``paxos config`` command group.

Its subcommands are thin wrappers around ``statemachines.edge_config.client``. ``paxos.cli.connect``
maps failed requests to messages and exit statuses.
"""

from __future__ import annotations

import click

from paxos.cli.config import changes, conflicts, effective, importing, reads, schema
from paxos.cli.help_examples import GroupWithExamples

EXAMPLES = [
    ("write a key", "paxos config put site-7/cam-3/fps 25"),
    ("read it back", "paxos config get site-7/cam-3/fps"),
    ("list all keys with a prefix", "paxos config list site-7/"),
]


@click.group(cls=GroupWithExamples, examples=EXAMPLES)
def config() -> None:
    """Read, write and watch keys in the configuration store.

    Keys are paths such as site-7/cam-3/fps. Values are text, JSON or arbitrary bytes. Every change
    increments a store-wide revision number. Reads are linearizable by default; see --level.
    """


for _command in (
    changes.put,
    reads.get,
    changes.delete,
    reads.list_,
    reads.watch,
    reads.history,
    changes.txn,
    importing.import_,
    reads.export,
    effective.effective,
    conflicts.conflicts,
    schema.schema,
    changes.compact,
):
    config.add_command(_command)
