"""``paxos init``: founds a cluster. Only translates options; ``paxos.cluster`` does the work."""

from __future__ import annotations

import re
from pathlib import Path

import click

from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import base_port_option, json_option, storage_option, transport_option
from paxos.cli.output import print_json, print_line, serve_line

MACHINES = {
    "config": "statemachines.edge_config:EdgeConfig",
    "tasks": "statemachines.task_log:TaskLog",
}
"""The state machines of a new cluster, by the name that commands address them with."""


EXAMPLES = [
    ("three replicas on this machine, ports 7001 to 7003", "paxos init ./cluster --replicas 3"),
    (
        "five, over WebSocket, ports 9001 to 9005",
        "paxos init ./cluster --replicas 5 --transport ws --base-port 9001",
    ),
    ("three, on a network that nobody trusts", "paxos init ./cluster --replicas 3 --secure"),
    (
        "on three machines, with a directory for each",
        "paxos init ./cluster --host a.example --host b.example --host c.example --secure",
    ),
    (
        "a second state machine on the same log",
        "paxos init ./cluster --replicas 3 --machine drafts=statemachines.edge_config:EdgeConfig",
    ),
]


@click.command(cls=CommandWithExamples, examples=EXAMPLES)
@click.argument("directory", metavar="DIR", type=click.Path(path_type=Path))
@click.option(
    "--replicas",
    type=click.IntRange(1, 9),
    metavar="N",
    help="How many replicas, all on this machine. 3 survive the loss of one, 5 of two.",
)
@click.option(
    "--host",
    "hosts",
    multiple=True,
    metavar="NAME",
    help="In place of --replicas: the machine of a replica, as the others reach it; repeat it for"
    " each. They listen on port P. DIR gets a directory for each machine.",
)
@transport_option
@base_port_option
@storage_option
@click.option(
    "--machine",
    "machines",
    multiple=True,
    metavar="NAME=MODULE:CLASS",
    help="Another state machine on the same log; may be repeated.",
)
@click.option(
    "--http",
    default="",
    metavar="HOST:PORT",
    help="Where each machine's replica has its pages for monitoring, like 0.0.0.0:9101."
    " Replicas on one machine take this port and those after it.",
)
@click.option(
    "--secure",
    is_flag=True,
    help="Encrypt all connections. Makes a private authority, and certificates, in DIR/tls.",
)
@json_option
def init(
    *,
    directory: Path,
    replicas: int | None,
    hosts: tuple[str, ...],
    transport: str,
    base_port: int,
    storage: str,
    machines: tuple[str, ...],
    http: str,
    secure: bool,
    as_json: bool,
) -> None:
    """Found a cluster: configuration file and data directories.

    Writes DIR/cluster.toml and makes a data directory for each node beside it. DIR must be empty
    or not exist. Each node's data directory gets its identity here and nowhere
    else: to move a node to another machine, stop it and move its directory; never copy it.
    """
    from paxos import cluster
    from paxos.core.errors import ConfigurationInvalid
    from paxos.operations.host_bundles import part_by_machine
    from paxos.storage.base import StorageError

    if (replicas is None) is not bool(hosts):
        raise click.UsageError("give --replicas for this machine, or --host for each of several")
    hosts = tuple(_host(each.strip()) for given in hosts for each in given.split(","))
    try:
        made = cluster.found(
            directory,
            replicas=replicas or len(hosts),
            machines=MACHINES | dict(map(_named_machine, machines)),
            transport=transport,
            base_port=base_port,
            storage="sqlite" if storage == "sqlite" else "segments",
            secure=secure,
            hosts=hosts,
            http=http,
        )
        parts = part_by_machine(made) if hosts else {}
    except (ConfigurationInvalid, StorageError) as error:
        raise CommandError(Exit.USAGE, str(error)) from error
    except OSError as error:
        raise CommandError(Exit.USAGE, f"{directory}: cannot be written: {error}") from error
    if as_json:
        nodes = [
            {"node": entry.id, "url": entry.url, "data": entry.data}
            | ({"machine": str(parts[entry.id])} if parts else {})
            for entry in made.nodes
        ]
        print_json({"cluster_id": made.cluster, "config": str(made.path), "nodes": nodes})
        return
    print_line(f"founded cluster {made.cluster} in {made.path}")
    for node, path in parts.items():
        start = serve_line("cluster.toml", node)
        print_line(f"  {path}: move it to {hosts[node - 1]}; in it: {start}")
    for entry in made.nodes if not parts else ():
        print_line(f"  {serve_line(made.path, entry.id)}    # {entry.url}")
    if secure:
        key = made.path.parent / "tls" / "authority.key"
        print_line(f"connections are encrypted; whoever has {key} can join: keep it off the nodes")


def _host(text: str) -> str:
    """Return a machine's name or address as it stands in a URL."""
    if re.fullmatch(r"[\w.-]+|\[[^]]+\]", text):
        return text
    if text.count(":") > 1 and "/" not in text and "[" not in text:
        return f"[{text}]"
    raise click.UsageError(
        f"--host {text!r} is no name or address, like a.example or 10.0.0.7: the port is"
        " --base-port, the scheme --transport"
    )


def _named_machine(text: str) -> tuple[str, str]:
    name, separator, where = text.partition("=")
    if not separator or not name or not where:
        raise CommandError(
            Exit.USAGE,
            f"--machine {text!r} is not NAME=MODULE:CLASS",
            "Write it like --machine drafts=statemachines.edge_config:EdgeConfig.",
        )
    return name, where
