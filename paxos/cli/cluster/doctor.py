"""``paxos doctor``: preflight checks of this machine, and health checks of the running cluster.

The checks are implemented in ``paxos.operations.preflight`` and ``paxos.operations.diagnostics``.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import click

from paxos.archive.preflight import check_restorable, check_writable
from paxos.cli.connect import fetch_statuses, run, status_client
from paxos.cli.exits import CommandError, Exit
from paxos.cli.fleet.held_sites import describe_held_sites, read_held_sites
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target, client_options
from paxos.cli.output import ERROR_STYLE, print_json, print_table, warn
from paxos.cli.styled_cell import StyledCell
from paxos.client.admin.discovery import latest_configuration
from paxos.cluster import FILE_NAME, ClusterFile
from paxos.cluster.credentials import credentials_of
from paxos.cluster.secret_use import node_tls, with_secret
from paxos.cluster.tuning import NODE_KEYS, VARIABLE_KEYS, describe_settings, read_tuning
from paxos.core.errors import ConfigurationInvalid
from paxos.core.ids import NodeId
from paxos.embedding.workers import HOST_LOCK, WorkerFiles
from paxos.error_texts import NodeWaiting, OtherCluster, parse_connection_error
from paxos.formation.settings import NodeSettings, read_settings, resolve_data_path
from paxos.logging.flight_recorder import EVENTS_FILE_NAME
from paxos.operations import preflight
from paxos.operations.authentication import (
    NodePort,
    check_authentication,
    configured_ports,
    reported_ports,
)
from paxos.operations.confirmation import check_confirmation
from paxos.operations.cut_off import wait_for_reconnection
from paxos.operations.diagnostics import STUCK_NODE_HINT, Diagnostic, check_divergence, diagnose
from paxos.operations.dictionaries import check_dictionaries
from paxos.operations.preflight import PreflightResult
from paxos.operations.settings import (
    NodeValues,
    reported_settings,
    summarize_settings,
    with_defaults,
)
from paxos.operations.slow_nodes import check_slow_nodes
from paxos.operations.stalls import check_inline_calls, check_stalls
from paxos.operations.status import NodeResponse, cluster_document, describe_archive
from paxos.operations.stuck_commands import check_commands
from paxos.security.errors import CredentialsInvalid
from paxos.storage.lock import read_holder_pid
from paxos.support.url_secrets import without_url_secrets

EXAMPLES = [
    ("run on each machine before starting its node, and periodically afterwards", "paxos doctor"),
    ("print JSON", "paxos doctor --json"),
]


@click.command(cls=CommandWithExamples, examples=EXAMPLES)
@client_options
def doctor(target: Target) -> None:
    """Check this machine and the cluster for problems.

    Checks disks, clocks, open file limits, ports, addresses and certificates on this machine, and
    the health of the reachable replicas. Run it on each machine, with the node's variables. It
    fails if other machines can use a node without authentication. Addresses and certificates are
    checked once the node has run. It reads back what a restore from the archive needs, and changes
    nothing. If the node is down or hangs, it reads the data directory, and names the command that
    may be the cause.

    It lists each tuning key that some node sets, with its value and its source on every node. With
    --json, it lists the keys that have their defaults too.

    Problems are printed first, each with a suggested fix. Exits with status 1 if there are any. A
    stopped cluster is one, except before the first start of this machine's node.

    "stalls" shows the longest stalls of the last ten minutes, by cause. A stall is a heartbeat that
    is at least 0.1 s late, and one of a second is a problem. "state size" warns unless the election
    timeout allows 1 s for every 2.5 million items of a dictionary. It counts only the top-level
    dictionaries of typed state machines.

    "speed" compares the nodes, and needs half a minute of load to find a problem. A follower that
    is catching up after an outage can look like one with a slow link. A slow follower delays the
    reads through it, and a failover if no other node can lead. A distant leader is accepted if it
    has the highest priority.

    The cluster itself replaces a leader whose link is slow only if a transfer lasts over 2 s, and
    the followers have fast links to each other. They give the leader as long as they would need to
    send 4 MiB, so at 20 Mbit/s with round trips of 100 ms, the failover can exceed 5 s. If the new
    leader's link also degrades within a minute, that leader stays. A traffic shaper that lets
    bursts of 64 KiB pass can cause one needless election.

    A leader whose fsyncs stay slow for about 2 s steps down, if enough other voters for a quorum
    are five times faster. Its priority does not bring the leadership back until one of its votes is
    fast again, which takes a write.
    """
    fetch = partial(fetch_statuses, target, use_full_timeout=True)
    responses = wait_for_reconnection(lambda: run(fetch))
    checks: list[PreflightResult] = []
    if target.file is not None:
        checks += [*_check_logs(target.file, responses), *_check_host(target.file, responses)]
        checks += _check_shared_replica(target.file.path.parent)
    options = click.get_current_context().params
    is_local = not (options["endpoints"] or options["config_file"])
    if is_local:
        checks += _check_environment(target, responses)
    directories = _local_directories(target.file) if target.file else []
    has_node = bool(directories or (is_local and os.environ.get("PAXOS_DATA", "").strip()))
    is_new = has_node and not any((each / EVENTS_FILE_NAME).exists() for each in directories)
    checks += run(_check_cluster, target, responses, is_new)
    checks += _check_authentication(target.file, responses, is_local=is_local)
    if has_node:  # another machine need not have access to the archive
        checks += _read_archive(target, responses)
    diagnostics = [diagnostic for check in checks for diagnostic in check.diagnostics]
    settings = reported_settings([each.document for each in responses if each.document])
    if has_node and not settings:
        settings = {"local": _local_settings(target.file)}
    checks, settings = without_url_secrets((checks, settings))
    if target.json:
        print_json({"checks": [_json_fields(check) for check in checks], "settings": settings})
    else:
        for check in checks:
            for diagnostic in check.diagnostics:
                warn(f"{check.subject}: {diagnostic.text}", ERROR_STYLE, diagnostic.remedy)
        rows = [(each.subject, _format_verdict(each), each.summary) for each in checks]
        rows += [("setting", "ok", line) for line in summarize_settings(settings)]
        if settings:
            rows.append(("settings", "ok", "every tuning key that is not listed has its default"))
        print_table(("check", "", "result"), rows, wrap_column="result")
    if diagnostics:
        count = f"{len(diagnostics)} problem{'s' * (len(diagnostics) > 1)}"
        raise CommandError(Exit.REFUSED, f"{count} found")


def _check_authentication(
    file: ClusterFile | None, responses: Sequence[NodeResponse], *, is_local: bool
) -> list[PreflightResult]:
    """Judge the nodes that respond, or else the settings with which they would start."""
    ports = reported_ports(each.document for each in responses if each.document)
    if not ports and is_local and os.environ.get("PAXOS_DATA") and os.environ.get("PAXOS_URL"):
        with suppress(ConfigurationInvalid):  # ``_check_environment`` reports it
            settings = read_settings()
            tls = node_tls(settings.tls, file.tls if file else None)
            urls = (settings.listen, settings.placement.url)
            ports = [NodePort("this node", urls, tls is not None, tls is None or tls.plain)]
    if not ports and file is not None:
        has_secret = file.tls is None and with_secret(file).tls is not None
        tls = node_tls(with_secret(file).tls, None) if has_secret else file.tls
        ports = configured_ports(replace(file, tls=tls))
    return [check_authentication(ports)] if ports else []


def _with_variables(file: ClusterFile | None) -> ClusterFile:
    """Return the settings that a node would start with in this environment."""
    return read_tuning(None).apply(file or ClusterFile(Path(FILE_NAME), "", (), {}))


def _local_settings(file: ClusterFile | None) -> NodeValues:
    tuning = read_tuning(None, NODE_KEYS if os.environ.get("PAXOS_DATA") else VARIABLE_KEYS)
    tuned = tuning.apply(file or _with_variables(None))
    return with_defaults(describe_settings(tuned, tuned.serving.http))


def _local_directories(cluster: ClusterFile) -> list[Path]:
    return [path for e in cluster.entries if (path := cluster.data_directory(e.id)).is_dir()]


def _check_logs(
    cluster: ClusterFile, responses: Sequence[NodeResponse]
) -> Iterator[PreflightResult]:
    """Look for a command that keeps a member on this machine down, or the whole cluster."""
    documents = [each.document for each in responses if each.document]
    has_leader = any(each["role"] == "leader" for each in documents)
    serving = {each["node"] for each in documents if has_leader}
    for node in _current_nodes(cluster, responses):
        if node not in serving and (directory := cluster.data_directory(node)).is_dir():
            yield from check_commands(node, directory)


def _check_shared_replica(directory: Path) -> Iterator[PreflightResult]:
    """Name the processes that keep old code running. A deployment may be about to end them."""
    if not os.access(directory / HOST_LOCK, os.R_OK | os.W_OK):
        return
    with closing(WorkerFiles(directory)) as files:
        pids = ", ".join(files.find_outdated_processes())
    if pids:
        text = f"process {pids} hosts the replica, so the code of a later server has no effect"
        warn(
            text,
            hint="If that code is newer, restart this process; see docs/develop/embedding.md.",
        )
        yield PreflightResult("note", text)


def _format_verdict(check: PreflightResult) -> str:
    return StyledCell("warn", ERROR_STYLE) if check.diagnostics else "ok"


def _json_fields(check: PreflightResult) -> dict[str, Any]:
    diagnostics = [{"text": each.text, "remedy": each.remedy} for each in check.diagnostics]
    return {"what": check.subject, "found": check.summary, "findings": diagnostics}


def _check_environment(
    target: Target, responses: Sequence[NodeResponse]
) -> Iterator[PreflightResult]:
    """Check the node that the variables describe. It has no cluster file before its first start."""
    data = os.environ.get("PAXOS_DATA", "").strip()
    if target.file is None and not data:
        warn("this machine was not checked", hint="If it runs a node, set PAXOS_DATA.")
    elif target.file is None:
        yield preflight.check_open_files(_with_variables(None).serving.clients_max)
        yield preflight.check_disk("disk", resolve_data_path(data))
    if data and os.environ.get("PAXOS_URL"):
        try:
            settings = read_settings()
        except ConfigurationInvalid as error:
            yield PreflightResult("variables", "invalid", (Diagnostic(str(error)),))
            return
        # Only a warning: an application may read the variable itself.
        for variable, intended in settings.misspelled.items():
            warn(f"{variable} is not a setting", hint=f"Did you mean {intended}?")
        own = [each for each in responses if settings.placement.is_at(each.url)]
        has_process = read_holder_pid(settings.data) is not None  # a hung node has its ports
        if not has_process and not any(each.document or _is_stuck(each) for each in own):
            yield from _check_before_start(settings)
            file = target.file or _with_variables(None)
            if reasons := settings.tuning.apply(file).ignored_variables.values():
                findings = (Diagnostic(each, "correct or unset it") for each in sorted({*reasons}))
                yield PreflightResult("variables", "invalid", tuple(findings))


def _is_stuck(response: NodeResponse) -> bool:
    return isinstance(parse_connection_error(response.reason), NodeWaiting | OtherCluster)


def _check_before_start(settings: NodeSettings) -> Iterator[PreflightResult]:
    """Check what a running node would report by itself."""
    for subject, url in (("port", settings.listen), ("monitoring port", f"//{settings.http}")):
        if (parts := urlsplit(url)).port:
            yield preflight.check_port(subject, parts.hostname or "localhost", parts.port)
    if settings.archive is not None:
        yield check_writable(settings.archive.location)


def _read_archive(target: Target, responses: Sequence[NodeResponse]) -> Iterator[PreflightResult]:
    document = cluster_document(target.cluster, responses)
    if archive := document["archive"]:
        # A node of 1.1.0 reports no slot, but it verifies only an archive that has one.
        through = archive.get("archived_through", int(archive.get("verified_s") is not None))
        yield check_restorable(archive["location"], document["cluster_id"], through)


def _current_nodes(cluster: ClusterFile, responses: Sequence[NodeResponse]) -> list[NodeId]:
    nodes = [entry.id for entry in cluster.entries]
    latest = latest_configuration(each.document for each in responses if each.document)
    if latest is not None:
        # The cluster file still lists nodes that have left. A node that has yet to join counts.
        configuration = latest.configuration
        nodes = [
            node for node in nodes if configuration.member(node) or node >= configuration.next_node
        ]
    return nodes


def _check_host(cluster: ClusterFile, responses: Sequence[NodeResponse]) -> list[PreflightResult]:
    checks = [
        preflight.check_addresses(cluster),
        preflight.check_open_files(_with_variables(cluster).serving.clients_max),
    ]
    nodes = _current_nodes(cluster, responses)
    for node in nodes:
        directory = cluster.data_directory(node)
        if directory.is_dir():
            checks.append(preflight.check_disk(f"disk of node {node}", directory))
    return [*checks, *dict.fromkeys(_check_certificates(cluster, nodes))]  # nodes may share one


def _check_certificates(cluster: ClusterFile, nodes: Sequence[NodeId]) -> Iterator[PreflightResult]:
    """Check the certificates stored on this machine."""
    if cluster.tls is None:
        return
    yield preflight.check_certificate(credentials_of(cluster)().own, time.time())
    for node in nodes if cluster.tls.node_certificate else ():
        # A node's certificate is usually on its own machine, and readable only by its own user.
        files = cluster.tls.files(cluster.path, cluster.cluster, node)
        if not all(os.access(path, os.R_OK) for path in (files.certificate, files.key) if path):
            continue
        try:
            yield preflight.check_certificate(credentials_of(cluster, node)().own, time.time())
        except CredentialsInvalid as error:
            diagnostic = Diagnostic(str(error), preflight.RENEW_HINT)
            yield PreflightResult(f"certificate of node {node}", "unusable", (diagnostic,))


async def _check_cluster(
    target: Target, responses: list[NodeResponse], is_new: bool
) -> list[PreflightResult]:
    documents = [response.document for response in responses if response.document is not None]
    if not documents:
        if not (stuck := list(filter(_is_stuck, responses))):
            text = "no replica responded, so the cluster was not checked"
            if is_new:
                warn(text)
                return []
            remedy = f"start the nodes, or check the URLs; see `paxos status`. {STUCK_NODE_HINT}"
            problem = Diagnostic(text, remedy)
            return [PreflightResult("replicas", f"0 of {len(responses)} responded", (problem,))]
        findings = tuple(Diagnostic(each.reason) for each in stuck)
        return [PreflightResult("replicas", "none serves this cluster", findings)]
    document = cluster_document(target.cluster, responses)
    found = [each for each in diagnose(document, responses) if each.is_urgent or each.remedy]
    diagnostics = [each for each in found if not each.is_note]
    divergence = check_divergence(document)
    if divergence:
        diagnostics.insert(0, divergence)
    summary = f"{len(documents)} of {len(responses)} responded"
    return [
        PreflightResult("replicas", summary, tuple(diagnostics)),
        *(PreflightResult("note", f"{each.text}; {each.remedy}") for each in found if each.is_note),
        *_check_cluster_id(documents),
        *_check_archive(document),
        *check_confirmation(documents),
        *await _check_sites(target, document),
        *check_stalls(documents),
        *check_slow_nodes(documents),
        *check_dictionaries(documents),
        *check_inline_calls(documents),
        preflight.check_python_versions(documents),
        preflight.check_clocks(await _clock_offsets(target, responses)),
    ]


async def _check_sites(target: Target, document: dict[str, Any]) -> list[PreflightResult]:
    """Report the edge sites whose sent commands are held, as of their last reports."""
    for node in document["nodes"]:
        if node["role"] == "leader" and not node["is_edge"]:
            causes = await read_held_sites(target, node["url"], target.timeout_s)
            findings = tuple(describe_held_sites(causes))
            if causes is None:
                remedy = "if the configuration store is large, run this with a longer --timeout"
                problem = findings[0]._replace(remedy=remedy)
                return [PreflightResult("edge sites", "not checked", (problem,))]
            if causes:
                return [PreflightResult("edge sites", f"{len(causes)} held", findings)]
    return []


def _check_cluster_id(documents: Sequence[dict[str, Any]]) -> Iterator[PreflightResult]:
    """Say whether the nodes with a peer list are safe from forming a second cluster."""
    nodes = [each for each in documents if each.get("formation")]
    unpinned = [each for each in nodes if not each["formation"]["is_pinned"]]
    # An empty node knows only its own settings, and not the archive in the cluster's policy.
    if exposed := [each for each in unpinned if not each["formation"].get("has_archive")]:
        yield PreflightResult(
            "cluster ID",
            f"not set on {len(exposed)} of {len(nodes)} nodes, which form a new cluster if they"
            f" lose their disks. In production, set PAXOS_CLUSTER={documents[0]['cluster_id']}",
        )
    elif unpinned:
        yield PreflightResult(
            "cluster ID",
            f"not set on {len(unpinned)} of {len(nodes)} nodes. Their archive keeps them from"
            " forming a new cluster, unless it is lost with their disks",
        )
    elif nodes:
        yield PreflightResult("cluster ID", "set on every node")


def _check_archive(document: dict[str, Any]) -> Iterator[PreflightResult]:
    """Show the archive. A cluster may rely on ``paxos backup``, so having none does not fail."""
    if document["archive"]:
        yield PreflightResult("archive", describe_archive(document["archive"]))
    elif not any(node["is_edge"] for node in document["nodes"]):
        warn(
            "this cluster has no archive, so a wrong command destroys data on every replica",
            hint="Set PAXOS_ARCHIVE on every node; see docs/operate/backup.md.",
        )
        yield PreflightResult("archive", "none")


async def _clock_offsets(
    target: Target, responses: Sequence[NodeResponse]
) -> dict[int, float | None]:
    """Return the argument of ``preflight.check_clocks``."""
    live = status_client(target, use_full_timeout=True)
    offsets: dict[int, float | None] = {}
    for response in responses:
        if response.document is None:
            continue  # avoid waiting for a second timeout
        before = time.time()
        status = await live.status(response.url)
        after = time.time()
        if isinstance(status, str) or "clock" not in status:
            offsets[response.document["node"]] = None
        else:
            clock = status["clock"]
            offsets[status["node"]] = min(clock - before, 0.0) + max(clock - after, 0.0)
    return offsets
