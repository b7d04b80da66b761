"""``paxos doctor``: preflight checks of this machine, and health checks of the running cluster.

The checks are implemented in ``paxos.operations.preflight`` and ``paxos.operations.diagnostics``.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

import click

from paxos.cli.connect import fetch_statuses, run, status_client
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target, client_options
from paxos.cli.output import ERROR_STYLE, print_json, print_table, warn
from paxos.cli.styled_cell import StyledCell
from paxos.client.admin.discovery import latest_configuration
from paxos.cluster import ClusterFile
from paxos.cluster.credentials import credentials_of
from paxos.core.ids import NodeId
from paxos.operations import preflight
from paxos.operations.diagnostics import Diagnostic, check_divergence, diagnose
from paxos.operations.preflight import Check
from paxos.operations.status import NodeResponse, cluster_document
from paxos.security.settings import CredentialsInvalid

EXAMPLES = [
    ("run on each machine before starting its node, and periodically afterwards", "paxos doctor"),
    ("print JSON", "paxos doctor --json"),
]


@click.command(cls=CommandWithExamples, examples=EXAMPLES)
@client_options
def doctor(target: Target) -> None:
    """Check this machine and the cluster for problems.

    Checks disks, clocks, open file limits, addresses and certificates on this machine, and the
    health of the reachable replicas. Run it on each machine. It changes nothing.

    Problems are printed first, each with a suggested fix. Exits with status 1 if there are any.
    """
    answers = run(partial(fetch_statuses, target, full_timeout=True))
    checks = [] if target.file is None else _check_host(target.file, answers)
    checks += run(_check_cluster, target, answers)
    diagnostics = [finding for check in checks for finding in check.diagnostics]
    if target.json:
        print_json({"checks": [_fields(check) for check in checks]})
    else:
        for check in checks:
            for finding in check.diagnostics:
                warn(f"{check.subject}: {finding.text}", ERROR_STYLE, finding.remedy)
        rows = [(each.subject, _verdict(each), each.summary) for each in checks]
        print_table(("check", "", "result"), rows, wrap="result")
    if diagnostics:
        count = f"{len(diagnostics)} problem{'s' * (len(diagnostics) > 1)}"
        raise CommandError(Exit.REFUSED, f"{count} found")


def _verdict(check: Check) -> str:
    return StyledCell("warn", ERROR_STYLE) if check.diagnostics else "ok"


def _fields(check: Check) -> dict[str, Any]:
    diagnostics = [{"text": each.text, "remedy": each.remedy} for each in check.diagnostics]
    return {"what": check.subject, "found": check.summary, "findings": diagnostics}


def _check_host(cluster: ClusterFile, answers: Sequence[NodeResponse]) -> list[Check]:
    checks = [
        preflight.check_addresses(cluster),
        preflight.check_open_files(cluster.serving.clients_max),
    ]
    nodes = [entry.id for entry in cluster.entries]
    latest = latest_configuration(each.document for each in answers if each.document)
    if latest is not None:
        # The cluster file still lists nodes that have left. A node that has yet to join counts.
        configuration = latest.configuration
        nodes = [
            node for node in nodes if configuration.member(node) or node >= configuration.next_node
        ]
    for node in nodes:
        directory = cluster.data_directory(node)
        if directory.is_dir():
            checks.append(preflight.check_disk(f"disk of node {node}", directory))
    return [*checks, *_certificates(cluster, nodes)]


def _certificates(cluster: ClusterFile, nodes: Sequence[NodeId]) -> Iterator[Check]:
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
            finding = Diagnostic(str(error), preflight.RENEW_HINT)
            yield Check(f"certificate of node {node}", "unusable", (finding,))


async def _check_cluster(target: Target, answers: list[NodeResponse]) -> list[Check]:
    documents = [answer.document for answer in answers if answer.document is not None]
    if not documents:
        warn("no replica responded, so only this machine was checked")
        return []
    document = cluster_document(target.cluster, answers)
    diagnostics = [each for each in diagnose(document, answers) if each.is_urgent or each.remedy]
    divergence = check_divergence(document)
    if divergence:
        diagnostics.insert(0, divergence)
    summary = f"{len(documents)} of {len(answers)} responded"
    return [
        Check("replicas", summary, tuple(diagnostics)),
        preflight.check_python_versions(documents),
        preflight.check_clocks(await _clock_offsets(target, answers)),
    ]


async def _clock_offsets(target: Target, answers: Sequence[NodeResponse]) -> dict[int, float]:
    """Return a lower bound on each node's clock offset from this machine, in seconds."""
    live = status_client(target, full_timeout=True)
    offsets = {}
    for answer in answers:
        if answer.document is None:
            continue  # avoid waiting for a second timeout
        before = time.time()
        status = await live.status(answer.url)
        after = time.time()
        if isinstance(status, str) or "clock" not in status:
            continue  # unreachable, or its release does not report the clock
        clock = status["clock"]
        offsets[status["node"]] = min(clock - before, 0.0) + max(clock - after, 0.0)
    return offsets
