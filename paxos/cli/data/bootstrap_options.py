"""Options and output shared by ``paxos restore`` and ``paxos recover``."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import click

from paxos.cli.hosts import hosts_option
from paxos.cli.options import base_port_option, machines_option
from paxos.cli.output import print_json, print_line, serve_line

if TYPE_CHECKING:
    from paxos.cluster import ClusterFile, StorageKind
    from paxos.core.acl import AccessControlList
    from paxos.core.ids import NodeId
    from paxos.core.snapshot import Snapshot
    from paxos.operations.bootstrap import BootstrapPlan, Progress

REPLICAS_MAX = 9


@dataclass(frozen=True, slots=True)
class Wanted:
    """The options that describe the new cluster.

    Attributes:
        directory: Where to create the cluster.
        urls: The listen address of each node. One without a scheme gets the old cluster's.
        storage: The storage backend for the logs, or None for the old cluster's.
        http: The monitoring address, empty for none, or None for the old cluster's.
        by_host: Whether to create one subdirectory per host.
        machines: ``module:Class`` of state machines, which override the old cluster file's.
    """

    directory: Path
    urls: tuple[str, ...]
    storage: StorageKind | None
    http: str | None = None
    by_host: bool = False
    machines: Mapping[str, str] = field(default_factory=dict)

    def with_machines(self, like: ClusterFile) -> ClusterFile:
        """Return the old cluster file, with the classes that ``--machine`` names."""
        return replace(like, machines={**like.machines, **self.machines})

    def founding(self, like: ClusterFile) -> BootstrapPlan:
        """Return a ``BootstrapPlan`` with the settings of the cluster file ``like``."""
        from paxos.operations.bootstrap import BootstrapPlan
        from transports.tls_only import encrypted

        scheme = "ws" if urlsplit(like.entries[-1].url).scheme in ("ws", "wss") else "tcp"
        urls = tuple(scheme + url if url.startswith("://") else url for url in self.urls)
        if like.tls is not None:
            urls = tuple(encrypted(url) for url in urls)
        storage: StorageKind = (
            "sqlite" if (self.storage or like.storage) == "sqlite" else "segments"
        )
        return BootstrapPlan(self.directory, urls, like, storage, http=self.http)

    def create(self, state: Snapshot, like: ClusterFile, progress: Progress) -> NewCluster:
        """Bootstrap the cluster. It raises the errors of ``bootstrap_from``."""
        from paxos.operations.bootstrap import bootstrap_from
        from paxos.operations.host_bundles import part_by_machine

        plan = self.founding(like)
        made = bootstrap_from(state, plan, progress)
        return NewCluster(made, plan.rights, part_by_machine(made) if self.by_host else {})


@dataclass(frozen=True, slots=True)
class NewCluster:
    """A cluster that was just created, its restored ACL, and each node's directory for its host."""

    file: ClusterFile
    rights: AccessControlList
    bundles: Mapping[NodeId, Path]


def new_cluster_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add ``DIR`` and the options for the new nodes, passed to the command as one ``Wanted``."""

    @click.argument("directory", metavar="DIR", type=click.Path(path_type=Path))
    @click.option(
        "--replicas",
        type=click.IntRange(1, REPLICAS_MAX),
        metavar="N",
        help="Number of replicas, all on this machine.",
    )
    @hosts_option
    @click.option(
        "--transport",
        type=click.Choice(["tcp", "ws"]),
        help="Transport for replicas and clients. Default: that of the old cluster.",
    )
    @base_port_option
    @click.option(
        "--url",
        "urls",
        multiple=True,
        metavar="URL",
        help="Instead of --replicas: a node's listen address. Repeat for each node.",
    )
    @click.option(
        "--storage",
        type=click.Choice(["segments", "sqlite"]),
        help="Storage backend for the write-ahead log (WAL). Default: that of the old cluster.",
    )
    @click.option(
        "--http",
        metavar="HOST:PORT",
        help="Address of the HTTP monitoring endpoints, or '' for none. Replicas on the same "
        "machine use consecutive ports. Default: as in the old cluster.",
    )
    @machines_option(
        "The class or factory function of a state machine that an application passed as an "
        "instance. Repeatable."
    )
    @wraps(command)
    def with_wanted(
        *args: Any,
        directory: Path,
        replicas: int | None,
        hosts: tuple[str, ...],
        transport: str | None,
        base_port: int,
        urls: tuple[str, ...],
        storage: StorageKind | None,
        http: str | None,
        machines: dict[str, str],
        **kwargs: Any,
    ) -> Any:
        from paxos.operations.bootstrap import urls_from

        if sum(map(bool, (replicas, hosts, urls))) != 1:
            raise click.UsageError("give --replicas N, or one --url or --host for each node")
        scheme = transport or ""
        given = urls or tuple(f"{scheme}://{host}:{base_port}" for host in hosts)
        given = given or tuple(urls_from(scheme, base_port, replicas or 0))
        wanted = Wanted(directory, given, storage, http, bool(hosts), machines)
        return command(wanted, *args, **kwargs)

    return with_wanted


def print_new_cluster(new: NewCluster, through: int, as_json: bool) -> None:
    """Print the new cluster, the commands that start its nodes, and the restored grants."""
    made, rights = new.file, new.rights
    if as_json:
        nodes = [
            {"node": entry.id, "url": entry.url, "data": entry.data}
            | ({"machine": str(new.bundles[entry.id])} if new.bundles else {})
            for entry in made.nodes
        ]
        fields = {"cluster_id": made.cluster, "config": str(made.path), "through": through}
        kept = [str(each) for each in sorted(rights.grants)] if made.tls is not None else []
        print_json(fields | {"nodes": nodes} | ({"rights": kept} if rights.grants else {}))
        return
    print_line(f"created cluster {made.cluster} in {made.path}; it continues after slot {through}")
    for entry in made.nodes:
        start = serve_line(made.path, entry.id)
        if new.bundles:
            start = (
                f"{new.bundles[entry.id]}: move it to {urlsplit(entry.url).hostname}; in it:"
                f" {serve_line('cluster.toml', entry.id)}"
            )
        http = f", monitoring at http://{made.http(entry.id)}" if made.http(entry.id) else ""
        print_line(f"  {start}    # {entry.url}{http}")
    if len(made.nodes) == 1 and not new.bundles:
        print_line(
            f"  with a peer list, make {made.path.parent} the data directory of"
            f" {made.nodes[0].url}, empty those of the other nodes, and start all"
        )
    if rights.grants and made.tls is None:
        print_line(
            "  the ACL was not restored: this cluster has no TLS, so every client has full access"
        )
    elif rights.grants:
        print_line("  restored these grants (`paxos access list`):")
        for grant in sorted(rights.grants):
            print_line(f"    {grant}")
