"""Monitoring addresses for nodes that join a cluster, or that are restored from its backup.

A new node's HTTP port is as far from its own port as that of an existing node. A replacement at the
same URL therefore keeps the address, and a node on another port does not collide with the old one.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import chain
from urllib.parse import urlsplit

from paxos.cluster.model import ClusterFile, NodeEntry

_UNPRIVILEGED_PORTS = range(1024, 65536)
_WILDCARD_OR_LOOPBACK_HOSTS = ("0.0.0.0", "::", "127.0.0.1", "::1", "localhost")  # noqa: S104 - only compared


def with_http_address(
    entry: NodeEntry,
    template: ClusterFile,
    others: Sequence[NodeEntry],
    replaced_id: int | None = None,
) -> NodeEntry:
    """Return a new node's entry, with its own ``http`` unless ``serving.http`` is enough.

    Args:
        entry: The new node.
        template: The cluster file to inherit from.
        others: The nodes whose ports are in use.
        replaced_id: The ID of the node that it replaces.
    """
    monitored_nodes = [each for each in template.entries if template.http(each.id)]
    if not monitored_nodes:
        return entry
    reference = next(
        (each for each in monitored_nodes if each.id == replaced_id), monitored_nodes[0]
    )
    url, reference_url = urlsplit(entry.url), urlsplit(reference.url)
    same_host_nodes = [each for each in others if urlsplit(each.url).hostname == url.hostname]
    if not reference.http and not same_host_nodes:
        return entry
    host, _, port = template.http(reference.id).rpartition(":")
    if (
        url.hostname != reference_url.hostname
        and host.strip("[]") not in _WILDCARD_OR_LOOPBACK_HOSTS
    ):
        # The endpoints have no authentication, so never guess another network to serve them on.
        binds_node_hostname = host.strip("[]") == reference_url.hostname and url.hostname
        host = url.netloc.rpartition(":")[0] if binds_node_hostname and url.port else "127.0.0.1"
    used_ports = {url.port, *(urlsplit(each.url).port for each in same_host_nodes)}
    used_ports |= {
        urlsplit(f"//{each.http or template.serving.http}").port for each in same_host_nodes
    }
    preferred_port = int(port) + (
        url.port - reference_url.port if url.port and reference_url.port else 0
    )
    first = preferred_port if preferred_port in _UNPRIVILEGED_PORTS else int(port)
    free_port = next(
        each
        for each in chain(range(first, _UNPRIVILEGED_PORTS.stop), _UNPRIVILEGED_PORTS)
        if each not in used_ports
    )
    return replace(entry, http=f"{host}:{free_port}")


def with_consecutive_ports(nodes: Sequence[NodeEntry], http: str) -> tuple[NodeEntry, ...]:
    """Give the nodes that share a host consecutive ports, starting at the address ``http``."""
    host, _, first = http.rpartition(":")
    hosts = [urlsplit(each.url).hostname for each in nodes]
    return tuple(
        replace(entry, http=f"{host}:{int(first) + hosts[:index].count(hosts[index])}")
        if http and hosts.count(hosts[index]) > 1
        else entry
        for index, entry in enumerate(nodes)
    )
