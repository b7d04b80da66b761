"""``paxos config``: the replicated configuration, one command per thing one can do with it.

Only the group stands here. The commands translate arguments to requests of
``statemachines.edge_config.client`` and answers to lines; how a request that failed is told is
decided in ``connect``.
"""

from __future__ import annotations

import click

from paxos.cli.config import changes, conflicts, effective, importing, reads, schema
from paxos.cli.help_examples import GroupWithExamples

EXAMPLES = [
    ("change a key", "paxos config put site-7/cam-3/fps 25"),
    ("read it back", "paxos config get site-7/cam-3/fps"),
    ("everything below a prefix", "paxos config list site-7/"),
]


@click.group(cls=GroupWithExamples, examples=EXAMPLES)
def config() -> None:
    """Read, change and watch the replicated configuration.

    Keys are paths like site-7/cam-3/fps, values are text, JSON or any bytes. Every change has a
    revision, one higher than the one before, over all keys. Reads are linearizable unless
    --level says otherwise.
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
