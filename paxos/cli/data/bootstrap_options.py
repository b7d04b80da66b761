"""Options and output shared by ``paxos restore`` and ``paxos recover``."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from paxos.cli.options import base_port_option, storage_option, transport_option
from paxos.cli.output import print_json, print_line, serve_line

if TYPE_CHECKING:
    from paxos.cluster import ClusterFile, StorageKind
    from paxos.core.acl import AccessControlList
    from paxos.operations.bootstrap import BootstrapPlan

REPLICAS_MAX = 9


@dataclass(frozen=True, slots=True)
class Wanted:
    """The options that describe the new cluster.

    Attributes:
        directory: Where to create the cluster.
        urls: The listen address of each node.
        storage: The storage backend for the logs.
    """

    directory: Path
    urls: tuple[str, ...]
    storage: str

    def founding(self, like: ClusterFile) -> BootstrapPlan:
        """Return a ``BootstrapPlan`` with the settings of the cluster file ``like``."""
        from paxos.operations.bootstrap import BootstrapPlan
        from transports.tls_only import encrypted

        storage: StorageKind = "sqlite" if self.storage == "sqlite" else "segments"
        urls = self.urls
        if like.tls is not None:
            urls = tuple(encrypted(url) for url in urls)
        return BootstrapPlan(self.directory, urls, like, storage)


def new_cluster_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add ``DIR`` and the options for the new nodes, passed to the command as one ``Wanted``."""

    @click.argument("directory", metavar="DIR", type=click.Path(path_type=Path))
    @click.option(
        "--replicas",
        type=click.IntRange(1, REPLICAS_MAX),
        metavar="N",
        help="Number of replicas, all on this machine.",
    )
    @transport_option
    @base_port_option
    @click.option(
        "--url",
        "urls",
        multiple=True,
        metavar="URL",
        help="Instead of --replicas: a node's listen address. Repeat for each node.",
    )
    @storage_option
    @wraps(command)
    def with_wanted(
        *args: Any,
        directory: Path,
        replicas: int | None,
        transport: str,
        base_port: int,
        urls: tuple[str, ...],
        storage: str,
        **kwargs: Any,
    ) -> Any:
        from paxos.operations.bootstrap import urls_from

        if (replicas is None) == (not urls):
            raise click.UsageError("give --replicas N, or one --url for each node")
        given = urls or tuple(urls_from(transport, base_port, replicas or 0))
        return command(Wanted(directory, given, storage), *args, **kwargs)

    return with_wanted


def print_new_cluster(
    made: ClusterFile, through: int, as_json: bool, rights: AccessControlList
) -> None:
    """Print the new cluster, the commands that start its nodes, and the restored grants."""
    if as_json:
        nodes = [{"node": entry.id, "url": entry.url, "data": entry.data} for entry in made.nodes]
        fields = {"cluster_id": made.cluster, "config": str(made.path), "through": through}
        kept = [str(each) for each in sorted(rights.grants)] if made.tls is not None else []
        print_json(fields | {"nodes": nodes} | ({"rights": kept} if rights.grants else {}))
        return
    print_line(f"created cluster {made.cluster} in {made.path}; it continues after slot {through}")
    for entry in made.nodes:
        print_line(f"  {serve_line(made.path, entry.id)}    # {entry.url}")
    if rights.grants and made.tls is None:
        print_line(
            "  the ACL was not restored: this cluster has no TLS, so every client has full access"
        )
    elif rights.grants:
        print_line("  restored these grants (`paxos access list`):")
        for grant in sorted(rights.grants):
            print_line(f"    {grant}")
