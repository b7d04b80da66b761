"""``paxos init``: cluster bootstrap, as a thin wrapper around ``paxos.cluster``."""

from __future__ import annotations

from pathlib import Path

import click

from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.hosts import hosts_option
from paxos.cli.options import (
    base_port_option,
    json_option,
    machines_option,
    storage_option,
    transport_option,
)
from paxos.cli.output import print_json, print_line, serve_command_line

EXAMPLES = [
    ("three replicas on this machine, ports 7001 to 7003", "paxos init ./cluster --replicas 3"),
    (
        "five replicas over WebSocket, ports 9001 to 9005",
        "paxos init ./cluster --replicas 5 --transport ws --base-port 9001",
    ),
    (
        "three replicas with mutual TLS, for an untrusted network",
        "paxos init ./cluster --replicas 3 --secure",
    ),
    (
        "three machines, with a directory to move to each",
        "paxos init ./cluster --host a.example --host b.example --host c.example --secure",
    ),
    (
        "an additional state machine on the same log",
        "paxos init ./cluster --replicas 3 --machine drafts=statemachines.edge_config:EdgeConfig",
    ),
]


@click.command(cls=CommandWithExamples, examples=EXAMPLES)
@click.argument("directory", metavar="DIR", type=click.Path(path_type=Path))
@click.option(
    "--replicas",
    type=click.IntRange(1, 9),
    metavar="N",
    help="Number of replicas, all on this machine. 3 tolerate one failure; 5 tolerate two.",
)
@hosts_option
@transport_option
@base_port_option
@storage_option
@machines_option("Add a state machine to the same log. Repeatable.")
@click.option(
    "--http",
    default="",
    metavar="HOST:PORT",
    help="Address of the HTTP monitoring endpoints, such as 0.0.0.0:9101. Replicas on the same "
    "machine use consecutive ports.",
)
@click.option(
    "--secure",
    is_flag=True,
    help="Use mutual TLS (mTLS) on all connections. Creates a private CA and certificates in "
    "DIR/tls.",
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
    machines: dict[str, str],
    http: str,
    secure: bool,
    as_json: bool,
) -> None:
    """Create a cluster file, as an alternative to a peer list.

    Most clusters do not need this command: replicas that start with `paxos serve --peers` form a
    cluster, and replace lost data automatically.

    Writes the cluster file DIR/cluster.toml, and creates a data directory for each node next to it.
    DIR must be empty or not exist.

    A data directory contains its node's identity. To move a node to another machine, stop it and
    move the directory. Never copy it.
    """
    from paxos import cluster
    from paxos.cluster.machines import DEFAULT_MACHINES
    from paxos.core.errors import ConfigurationInvalid
    from paxos.operations.host_bundles import split_by_host
    from paxos.storage.base import StorageError

    if (replicas is None) is not bool(hosts):
        raise click.UsageError("give --replicas for this machine, or --host for each of several")
    try:
        cluster_file = cluster.bootstrap_cluster(
            directory,
            replicas=replicas or len(hosts),
            machines={**DEFAULT_MACHINES, **machines},
            transport=transport,
            base_port=base_port,
            storage="sqlite" if storage == "sqlite" else "segments",
            secure=secure,
            hosts=hosts,
            http=http,
        )
        host_directories = split_by_host(cluster_file) if hosts else {}
    except (ConfigurationInvalid, StorageError) as error:
        raise CommandError(Exit.USAGE, str(error)) from error
    except OSError as error:
        raise CommandError(Exit.USAGE, f"{directory}: cannot be written: {error}") from error
    if as_json:
        nodes = [
            {"node": entry.id, "url": entry.url, "data": entry.data}
            | ({"machine": str(host_directories[entry.id])} if host_directories else {})
            for entry in cluster_file.nodes
        ]
        print_json(
            {"cluster_id": cluster_file.cluster, "config": str(cluster_file.path), "nodes": nodes}
        )
        return
    print_line(f"created cluster {cluster_file.cluster} in {cluster_file.path}")
    for node, path in host_directories.items():
        start = serve_command_line("cluster.toml", node)
        print_line(f"  {path}: move it to {hosts[node - 1]}; in it: {start}")
    for entry in cluster_file.nodes if not host_directories else ():
        print_line(f"  {serve_command_line(cluster_file.path, entry.id)}    # {entry.url}")
    if secure:
        key = cluster_file.path.parent / "tls" / "authority.key"
        print_line(
            f"connections are encrypted; anyone with {key} can join, so keep it off the nodes"
        )
