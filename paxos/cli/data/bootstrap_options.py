"""Options and output shared by ``paxos restore`` and ``paxos recover``."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import click

from paxos.cli.hosts import hosts_option
from paxos.cli.options import base_port_option, machines_option
from paxos.cli.output import print_json, print_line, serve_command_line

if TYPE_CHECKING:
    from paxos.cluster import ClusterFile, StorageKind
    from paxos.core.acl import AccessControlList
    from paxos.core.ids import NodeId
    from paxos.core.snapshot import Snapshot
    from paxos.operations.bootstrap import Ancestry, BootstrapPlan, ProgressCallback
    from paxos.operations.protection import CarryOver
    from paxos.security.settings import TlsSettings

REPLICAS_MAX = 9


@dataclass(frozen=True, slots=True)
class ClusterSpec:
    """The options that describe the new cluster.

    Attributes:
        directory: Where to create the cluster.
        urls: The listen address of each node. One without a scheme gets the old cluster's.
        storage: The storage backend for the logs, or None for the old cluster's.
        http: The monitoring address, empty for none, or None for the old cluster's.
        has_host_directories: Whether to create one subdirectory per host.
        machines: ``module:Class`` of state machines, which override the old cluster file's.
        drops_protection: Whether the operator wants a cluster without TLS and without an ACL.
    """

    directory: Path
    urls: tuple[str, ...]
    storage: StorageKind | None
    http: str | None = None
    has_host_directories: bool = False
    machines: Mapping[str, str] = field(default_factory=dict)
    drops_protection: bool = False

    def with_machines(self, template: ClusterFile) -> ClusterFile:
        """Return the old cluster file, with the classes that ``--machine`` names."""
        return replace(template, machines={**template.machines, **self.machines})

    def with_protection(self, template: ClusterFile, *known: TlsSettings | None) -> ClusterFile:
        """Return the old cluster file, with TLS if anything shows that the cluster had it.

        No single source is enough: a cluster file may be older than the cluster's secret, and a
        backup may record no protection, so that only this command's settings are left.

        Args:
            template: The settings for the new cluster.
            known: The old cluster's TLS settings from other sources, newest first.
        """
        from paxos.edge.data_directory import is_edge
        from paxos.security.authority import INITIAL_SETTINGS
        from paxos.security.options import read_options
        from transports.tls_only import is_encrypted

        has_tls_urls = any(map(is_encrypted, self.urls))
        if self.drops_protection:
            if has_tls_urls:
                raise click.UsageError("--drop-protection needs tcp:// or ws:// URLs")
            return replace(template, tls=None)
        if found := [each for each in (template.tls, *known) if each]:
            return replace(template, tls=max(found, key=lambda each: each.secret))
        if is_edge(template):  # the variables are for its uplink
            return template
        if (own := read_options({})) and own.secret:
            return replace(template, tls=own)
        return replace(template, tls=INITIAL_SETTINGS) if own or has_tls_urls else template

    def bootstrap_plan(self, template: ClusterFile) -> BootstrapPlan:
        """Return a ``BootstrapPlan`` with the settings of the cluster file ``template``."""
        from paxos.operations.bootstrap import BootstrapPlan
        from transports.tls_only import to_tls_url

        scheme = "ws" if urlsplit(template.entries[-1].url).scheme in ("ws", "wss") else "tcp"
        urls = tuple(scheme + url if url.startswith("://") else url for url in self.urls)
        if template.tls is not None:
            urls = tuple(to_tls_url(url) for url in urls)
        storage: StorageKind = (
            "sqlite" if (self.storage or template.storage) == "sqlite" else "segments"
        )
        return BootstrapPlan(self.directory, urls, template, storage, http=self.http)

    def create(
        self,
        state: Snapshot,
        template: ClusterFile,
        progress: ProgressCallback | None,
        *,
        has_skipped_numbers: bool = False,
        ancestry: Ancestry | None = None,
        carry_over: CarryOver,
    ) -> BootstrapResult:
        """Bootstrap the cluster. It raises the errors of ``bootstrap_from_snapshot``."""
        from paxos.operations.bootstrap import bootstrap_from_snapshot
        from paxos.operations.host_bundles import split_by_host

        plan = replace(
            self.bootstrap_plan(template),
            has_skipped_numbers=has_skipped_numbers,
            ancestry=ancestry,
            carry_over=carry_over,
            may_drop_acl=self.drops_protection,
        )
        file = bootstrap_from_snapshot(state, plan, progress)
        return BootstrapResult(
            file,
            plan.acl,
            split_by_host(file) if self.has_host_directories else {},
            carry_over.notes,
        )


@dataclass(frozen=True, slots=True)
class BootstrapResult:
    """A cluster that was just created, its restored ACL, and each node's directory for its host."""

    file: ClusterFile
    acl: AccessControlList
    host_directories: Mapping[NodeId, Path]
    protection_notes: Sequence[str]


def new_cluster_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add ``DIR`` and the options for the new nodes, which the command gets as ``ClusterSpec``."""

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
        "The class or factory function of a state machine that your application embeds. Repeatable."
    )
    @click.option(
        "--drop-protection",
        is_flag=True,
        help="Create a cluster without TLS, a secret or an ACL, even if the old one had them.",
    )
    @wraps(command)
    def with_spec(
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
        drop_protection: bool,
        **kwargs: Any,
    ) -> Any:
        from paxos.operations.bootstrap import loopback_urls

        if kwargs.get("dev"):
            if any((replicas, hosts, urls, transport, storage, http)):
                raise click.UsageError(
                    "a development directory records no nodes, addresses or storage: with --dev,"
                    " give only --until, --machine and --keep-tasks"
                )
        elif sum(map(bool, (replicas, hosts, urls))) != 1:
            raise click.UsageError(
                "with a peer list, give the --url of one peer; the others join it. Otherwise"
                " give --replicas N, or one --url or --host for each node"
            )
        if any("," in url for url in urls):
            raise click.UsageError("--url takes one URL: give any one peer; the others join it")
        scheme = transport or ""
        node_urls = urls or tuple(f"{scheme}://{host}:{base_port}" for host in hosts)
        node_urls = node_urls or tuple(loopback_urls(scheme, base_port, replicas or 0))
        spec = ClusterSpec(
            directory, node_urls, storage, http, bool(hosts), machines, drop_protection
        )
        return command(spec, *args, **kwargs)

    return with_spec


def print_new_cluster(
    cluster: BootstrapResult, last_slot: int, as_json: bool, **more_fields: str
) -> None:
    """Print the new cluster, the commands that start its nodes, and the restored grants."""
    from paxos.core.acl import without_token_hash
    from paxos.edge.data_directory import is_edge
    from paxos.security.authority import INITIAL_SETTINGS

    file, acl, origin = cluster.file, cluster.acl, cluster.file.origin
    assert origin is not None
    grants = [str(without_token_hash(each)) for each in sorted(acl.grants)]
    if as_json:
        nodes = [
            {"node": entry.id, "url": entry.url, "data": entry.data}
            | (
                {"machine": str(cluster.host_directories[entry.id])}
                if cluster.host_directories
                else {}
            )
            for entry in file.nodes
        ]
        fields = {"cluster_id": file.cluster, "config": str(file.path), "through": last_slot}
        fields |= {"origin": origin.cluster, "is_successor": origin.is_successor}
        rights = {"rights": grants if file.tls is not None else []} if grants else {}
        if cluster.protection_notes:
            fields["protection"] = cluster.protection_notes
        print_json(fields | more_fields | {"nodes": nodes} | rights)
        return
    if is_edge(file):
        data = shlex.quote(str(file.path.parent))
        print_line(f"created an edge's directory in {data}; it continues after slot {last_slot}")
        print_line(f"start `paxos edge` with --data {data}, and with its other options as before")
        print_line("it follows the same cluster as before; never start the old directory again")
        return
    print_line(
        f"created cluster {file.cluster} in {file.path}; it continues after slot {last_slot}"
    )
    print_line(
        f"it replaces cluster {origin.cluster}, which stops for good if the two meet"
        if origin.is_successor
        else f"it is a copy of cluster {origin.cluster}, and can run beside it: they share no URL"
    )
    if file.tls is not None and file.tls.secret:
        print_line("protection: its nodes and clients need a secret (PAXOS_SECRET)")
    elif file.tls == INITIAL_SETTINGS:
        print_line(f"protection: it needs certificates, from a new CA in {file.path.parent}/tls")
    for note in cluster.protection_notes:
        print_line(f"protection: {note}")
    if len(file.nodes) == 1 and not cluster.host_directories:
        data = shlex.quote(str(file.path.parent))
        for line in (
            "to replace the old cluster, with a peer list:",
            "  1. stop all old nodes, and move their directories aside; restore no other node",
            f"  2. if you set a cluster ID, change it: PAXOS_CLUSTER={file.cluster}",
            f"  3. start this node with PAXOS_DATA={data} PAXOS_URL={file.nodes[0].url}",
            "  4. start the other nodes on empty directories; this node waits for all its peers",
            "  5. with three or more peers, commands wait until the others have caught up",
            "or to start it without a peer list:",
        ):
            print_line(line)
    for entry in file.nodes:
        start = serve_command_line(file.path, entry.id)
        if cluster.host_directories:
            start = (
                f"{cluster.host_directories[entry.id]}: move it to"
                f" {urlsplit(entry.url).hostname}; in it:"
                f" {serve_command_line('cluster.toml', entry.id)}"
            )
        http = f", monitoring at http://{file.http(entry.id)}" if file.http(entry.id) else ""
        print_line(f"  {start}    # {entry.url}{http}")
    if acl.grants and file.tls is None:
        print_line(
            "  the ACL was not restored: this cluster has no TLS, so every client has full access"
        )
    elif acl.grants:
        print_line("  restored these grants (`paxos access list`):")
        for grant in grants:
            print_line(f"    {grant}")
