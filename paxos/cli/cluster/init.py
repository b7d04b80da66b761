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

EPILOG = """
Commands read the cluster file from --config or PAXOS_CONFIG, and reject replicas of another
cluster. In Python, pass its path to open_client, or its path and a node ID to open_node. The file
lists only the initial members. Once all of them are gone, use a file that `paxos member add` wrote.

Restart such a node only on failure, because a removed node exits with status 0. A node whose log is
lost, corrupt or rolled back exits, and prints the command that replaces it. A node on a copied
directory exits until you confirm the move with `paxos member update`. PAXOS_ARCHIVE works as with a
peer list, but PAXOS_RESTORE does not: use `paxos restore`.

Such a node reads only the variables of the tuning keys, and PAXOS_ARCHIVE, which must not be empty
at its first start. It ignores PAXOS_HTTP, so use --http here, or --set http=HOST:PORT when you
start it.

With --http, the monitoring port of a restored or added node moves with its node port: 7001 with
9101 becomes 7004 with 9104. A replacement at the same URL keeps the old address.

With --secure, node N needs tls/node-N.pem, tls/authority.pem and tls/revoked.txt; copy them again
after a renewal. A new node gets a certificate if you add it on the machine that has authority.key.
Otherwise, issue one there with `paxos cert issue`. A command with --endpoints and tls:// URLs still
takes its certificate from the file in PAXOS_CONFIG. A restored cluster gets a new CA.

A running cluster can switch to a peer list one node at a time, without downtime:

1. Give each node a directory of its own, with its cluster.toml and its node-N, as --host does.

2. In a secure cluster, run `paxos cert issue node any DIR`. Give every node DIR/tls/node-any.pem as
--tls-cert, and its revoked.txt as --tls-revoked.

3. Restart each node with --data set to that directory, and with --url, --peers and --cluster. You
can still start it with --config and --node, but it then never replaces itself.
"""


@click.command(cls=CommandWithExamples, examples=EXAMPLES, epilog=EPILOG)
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
    cluster, and replace lost data automatically. The nodes of a cluster file neither join nor
    replace themselves. Use `paxos member add` and `paxos member replace` for that.

    Writes the cluster file DIR/cluster.toml, and creates a data directory for each node next to it.
    DIR must be empty or not exist. With --host, move each machine-N directory to its machine; the
    remaining files are for the administrator.

    A data directory contains its node's identity. To move a node to another machine, stop it and
    move the directory. Never copy it, because starting a second copy of a node can lose data.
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
