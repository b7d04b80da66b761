"""The check of ``paxos doctor`` that no other machine can use a node without authentication."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from paxos.cluster import HOST_AND_PORT, ClusterFile
from paxos.operations.diagnostics import Diagnostic
from paxos.operations.preflight import PreflightResult
from paxos.support.plaintext import PLAINTEXT_VARIABLE, SECRET_COMMAND
from transports.exposure import is_loopback
from transports.tls_only import is_encrypted

_SUBJECT = "authentication"

_ADD_SECRET = (
    f"create a secret with `{SECRET_COMMAND}`, and give it to every node and client as"
    " PAXOS_SECRET; see docs/operate/security.md"
)
_END_MIGRATION = (
    f"once every node and client has its credential, restart each node without {PLAINTEXT_VARIABLE}"
    " and without `plain = true` in [tls]"
)


class NodePort(NamedTuple):
    """How one node accepts connections.

    Attributes:
        name: The node, for messages.
        urls: The URL that it listens on, and the one at which others reach it.
        has_tls: Whether it accepts mutual TLS.
        has_plaintext: Whether it accepts plaintext. None if its release does not say.
    """

    name: str
    urls: tuple[str, ...]
    has_tls: bool
    has_plaintext: bool | None


def reported_ports(documents: Iterable[Mapping[str, Any]]) -> list[NodePort]:
    """Return the ports of the nodes that have sent these statuses."""
    ports = []
    for each in documents:
        name = "the edge" if each.get("is_edge") else f"node {each['node']}"
        members = each.get("configuration", {}).get("members", ())
        urls = (each["url"], *(m["url"] for m in members if m["node"] == each["node"]))
        certificate = each.get("certificate")
        has_plaintext = certificate.get("accepts_plaintext") if certificate else True
        ports.append(NodePort(name, urls, bool(certificate), has_plaintext))
    return ports


def configured_ports(file: ClusterFile) -> list[NodePort]:
    """Return the ports that a cluster file describes."""
    ports = []
    for entry in file.entries:
        has_tls = file.tls is not None or is_encrypted(entry.url)
        has_plaintext = file.tls.plain if file.tls else not has_tls
        ports.append(NodePort(f"node {entry.id}", (entry.url,), has_tls, has_plaintext))
    return ports


def check_authentication(ports: Sequence[NodePort]) -> PreflightResult:
    """Report the nodes that other machines can use without credentials, and describe the rest."""
    groups: dict[tuple[str, str], list[str]] = {}
    for port in ports:
        groups.setdefault(_describe(port), []).append(port.name)
    problems = tuple(
        Diagnostic(
            f"anybody who reaches {', '.join(names)} can read and change its data without"
            " authentication",
            remedy,
        )
        for (_, remedy), names in groups.items()
        if remedy
    )
    summary = "; ".join(f"{', '.join(names)}: {text}" for (text, _), names in groups.items())
    return PreflightResult(_SUBJECT, summary, problems)


def _describe(port: NodePort) -> tuple[str, str]:
    """Return how a port is protected, and the remedy if it is not."""
    if port.has_plaintext is None:
        return "mutual TLS; this release does not report whether it accepts plaintext too", ""
    if not port.has_plaintext:
        return "mutual TLS is required", ""
    if any(map(_is_public, port.urls)):
        if port.name == "the edge":
            return "none, on a public address", "listen on 127.0.0.1, or on a unix:// socket"
        if port.has_tls:
            return "mutual TLS, but plaintext too, on a public address", _END_MIGRATION
        return "none, on a public address", _ADD_SECRET
    if urlsplit(port.urls[0]).scheme in HOST_AND_PORT:
        return "not required, but only its own machine can connect", ""
    return f"left to the transport {urlsplit(port.urls[0]).scheme}://", ""


def _is_public(url: str) -> bool:
    parts = urlsplit(url)
    is_local = parts.hostname == "localhost" or is_loopback(parts.hostname or "")
    return parts.scheme in HOST_AND_PORT and not is_local
