"""``paxos status``: a cluster's problems, followed by a table of its replicas.

``paxos.operations.status`` builds the status document, and ``paxos.operations.diagnostics`` finds
the problems. An unreachable replica still gets a row; the command reports the cluster as
unreachable only if no replica responds.
"""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Sequence
from operator import itemgetter
from typing import Any

import click

import transports
from paxos.cli.access.scope import check_unscoped_grants
from paxos.cli.connect import denial_hint, fetch_statuses, run
from paxos.cli.exits import CommandError, Exit
from paxos.cli.fleet.held_sites import describe_held_sites, read_held_sites
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target, client_options
from paxos.cli.output import (
    ERROR_STYLE,
    LEADER_STYLE,
    format_bytes,
    print_json,
    print_line,
    print_table,
    warn,
)
from paxos.cli.styled_cell import StyledCell
from paxos.error_texts import NodeWaiting, OtherCluster, parse_connection_error
from paxos.fleet.backlog import describe_send_queue
from paxos.input.quantities import duration_text
from paxos.net.urls import format_url_errors
from paxos.operations.confirmation import describe_code
from paxos.operations.cut_off import wait_for_reconnection
from paxos.operations.diagnostics import (
    STUCK_NODE_HINT,
    Diagnostic,
    check_divergence,
    diagnose,
    split_remedy,
)
from paxos.operations.machine_versions import ON_HOLD_MESSAGE, machine_versions
from paxos.operations.rotation import describe_secrets
from paxos.operations.status import cluster_document, describe_archive
from paxos.security.credentials import expiry_warning
from paxos.support.url_secrets import hide_url_secrets, without_url_secrets

COLUMNS = (
    *("node", "url", "role", "ballot", "decided", "applied", "lag"),
    *("digest", "snapshot", "clients", "disk"),
)

EDGE_COLUMNS = ("edge", "url", "uplink", "revision", "staleness", "pending", "disk")

OPTIONAL_COLUMNS = ("clients", "snapshot", "ballot", "decided", "digest")
"""Columns to drop on a narrow terminal, in this order."""

EXAMPLES = [
    ("show every replica", "paxos status"),
    (
        "query replicas by URL, and print JSON",
        "paxos status --endpoints tcp://127.0.0.1:7001,tcp://127.0.0.1:7002 --json",
    ),
]


@click.command(cls=CommandWithExamples, examples=EXAMPLES)
@client_options
@click.option(
    "--check",
    is_flag=True,
    help="Exit with status 1 if there is no leader, a voter is down or cut off from the leader, "
    "the cluster tolerates fewer failures than its peer list should, a peer is in another cluster, "
    "a disk hangs, a disk or quota is full, the archive fails, lags by a minute or has a gap, or "
    "an edge cannot follow its cluster, upload or forward.",
)
def status(target: Target, check: bool) -> None:
    """Show each replica's role, lag, digest and disk usage.

    "lag" is the replication lag: the number of decided slots that a replica has yet to apply. A
    slot counts as decided if any responding replica reports it so. "snapshot" is the slot of the
    replica's latest snapshot. Replicas with the same "applied" slot must have the same digest (a
    hash of the state). Members that joined after the cluster file was written are included. A
    fingerprint of each node's code and the versions of your state machines follow the table. For an
    edge, the table shows its uplink, an upper bound on the staleness of its copy, and its pending
    writes and sent commands.

    Problems and operations in progress are printed first, to standard error, with suggested fixes.
    They include the edge sites whose sent commands are held, as of their last reports. Exits with
    status 7 if replica states have diverged.

    A voter is "cut off" if it responds to this command, but exchanges no heartbeats with the
    leader. --check waits up to 3 s for it, because it may only have restarted. A disk hangs if an
    fsync has not returned for 5 s. Differing code does not fail the check, because it is normal
    during a deployment.
    """
    responses = wait_for_reconnection(lambda: run(fetch_statuses, target))
    document = cluster_document(target.cluster, responses)
    document["held_sites"] = None
    if not any(node["reachable"] for node in document["nodes"]):
        if target.json:
            print_json(without_url_secrets(document))
        reasons = {response.url: response.reason for response in responses}
        errors = {url: parse_connection_error(reason) for url, reason in reasons.items()}
        waiting = {url: each for url, each in errors.items() if isinstance(each, NodeWaiting)}
        for url, error in waiting.items():
            cause, remedy, *_ = split_remedy(hide_url_secrets(error.detail))
            warn(f"{hide_url_secrets(url)} is waiting: {cause}", ERROR_STYLE, remedy)
        reasons |= dict.fromkeys(waiting, "waiting")
        hint = (
            "Are they running? Start each with `paxos serve`, or start the program that embeds it."
            f" {STUCK_NODE_HINT}."
        )
        if waiting:
            hint = (
                "A node that is waiting gives the reason and the fix above. Start any that is down."
            )
        elif any(isinstance(each, OtherCluster) for each in errors.values()):
            hint = "After a restore, set PAXOS_CLUSTER to the new ID, or use the new cluster.toml."
        else:
            hint = denial_hint("; ".join(reasons.values())) or hint
        raise CommandError(
            Exit.UNREACHABLE, f"no replica responded ({format_url_errors(reasons)})", hint
        )
    diagnostics = diagnose(document, responses)
    for node in document["nodes"]:
        if node["role"] == "leader" and not node["is_edge"]:
            document["held_sites"] = run(read_held_sites, target, node["url"])
            diagnostics += describe_held_sites(document["held_sites"])
            break
    document, diagnostics = without_url_secrets((document, diagnostics))
    divergence = check_divergence(document)
    if target.json:
        print_json(document)
        if divergence:
            raise CommandError(Exit.DIVERGED, divergence.text, divergence.remedy)
    else:
        tls_urls = tuple(each.url for each in responses if (each.document or {}).get("certificate"))
        if tls_urls:
            diagnostics += run(check_unscoped_grants, target, tls_urls)
        _print_text(document, [divergence, *diagnostics] if divergence else diagnostics)
        if divergence:
            sys.exit(Exit.DIVERGED)
    urgent_problems = [diagnostic.text for diagnostic in diagnostics if diagnostic.is_urgent]
    if check and urgent_problems:
        raise CommandError(
            Exit.REFUSED, f"the cluster needs attention: {'; '.join(urgent_problems)}"
        )


def _print_text(document: dict[str, Any], diagnostics: Sequence[Diagnostic]) -> None:
    for diagnostic in diagnostics:
        style = ERROR_STYLE if diagnostic.is_urgent or diagnostic.remedy else ""
        warn(diagnostic.text, style, diagnostic.remedy)
    credentials = transports.default_credentials()
    cert_warning = expiry_warning(credentials.own, time.time()) if credentials else ""
    if cert_warning:
        warn(f"this command: {cert_warning}", ERROR_STYLE)
    if all(node["edge"] for node in document["nodes"]):
        print_table(EDGE_COLUMNS, [_edge_row(node) for node in document["nodes"]])
        for node in document["nodes"]:
            for queue in node["edge"].get("send_queues", ()):
                print_line(describe_send_queue(queue))
        return
    rows = [_node_row(node) for node in document["nodes"]]
    print_table(COLUMNS, rows, f"cluster {document['cluster_id']}", OPTIONAL_COLUMNS)
    if code := describe_code(document["nodes"]):
        print_line(f"code: {code}")
    if secrets := describe_secrets([node for node in document["nodes"] if node["reachable"]]):
        print_line(f"secret fingerprints: {secrets}")
    for machine in machine_versions(document):
        print_line(str(machine))
    for line in _describe_feeds(document["nodes"]):
        print_line(line)
    if document["archive"]:
        print_line(f"archive: {describe_archive(document['archive'])}")
    if (document["configuration"] or {}).get("holds_versions"):
        print_line(ON_HOLD_MESSAGE)


def _describe_feeds(nodes: Sequence[dict[str, Any]]) -> list[str]:
    """Describe each change feed by its shortest buffer, since any replica may become the leader."""
    lines = []
    feeds = [node["feeds"] for node in nodes if node["feeds"]]
    for name in sorted({name for each in feeds for name in each}):
        usage = min((each[name] for each in feeds if name in each), key=itemgetter("seconds"))
        lines.append(
            f"change feed of {name}: {format_bytes(usage['bytes'])} of"
            f" {format_bytes(usage['bytes_max'])}, covering"
            f" {duration_text(int(usage['seconds']) * 1_000_000)}"
        )
    return lines


def _edge_row(node: dict[str, Any]) -> list[str]:
    edge = node["edge"]
    cause = edge["trouble"]["cause"] if edge["trouble"] else "connecting"
    return [
        edge["site"] or "(all)",
        node["url"],
        "up" if edge["connected"] else StyledCell(f"down ({cause})", ERROR_STYLE),
        str(edge["revision"]),
        "unknown" if edge["age_s"] is None else duration_text(math.ceil(edge["age_s"]) * 1_000_000),
        str(edge["pending_writes"] + sum(each["pending"] for each in edge.get("send_queues", ()))),
        _disk_text(node),
    ]


def _disk_text(node: dict[str, Any]) -> str:
    disk = format_bytes(node["disk_bytes"])
    return StyledCell(f"{disk} FULL", ERROR_STYLE) if node["disk_full"] else disk


def _node_row(node: dict[str, Any]) -> list[str]:
    if not node["reachable"]:
        name = "?" if node["node"] is None else str(node["node"])
        unreachable = StyledCell("unreachable", ERROR_STYLE)
        return [name, node["url"], unreachable, *["-"] * (len(COLUMNS) - 3)]
    role = node["role"] if node["part"] in (None, "voter") else node["part"]
    snapshot = node["snapshot"]
    return [
        str(node["node"]),
        node["url"],
        StyledCell(role, LEADER_STYLE) if role == "leader" else role,
        node["ballot"],
        str(node["decided_through"]),
        "-" if role == "witness" else str(node["applied_through"]),
        str(node["lag"]),
        "-" if role == "witness" else node["digest"][:12] or "-",
        "-" if snapshot is None else str(snapshot["through"]),
        str(node["connections"]),
        _disk_text(node),
    ]
