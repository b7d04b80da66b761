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

from paxos.cli.connect import ask_statuses, run, status_client
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target, client_options
from paxos.cli.output import TROUBLE, Marked, print_json, print_table, warn
from paxos.client.admin.discovery import latest_configuration
from paxos.cluster import ClusterFile
from paxos.cluster.credentials import credentials_of
from paxos.core.ids import NodeId
from paxos.operations import preflight
from paxos.operations.diagnostics import Diagnostic, different_states, findings
from paxos.operations.preflight import Check
from paxos.operations.status import NodeAnswer, cluster_document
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
    answers = run(partial(ask_statuses, target, patient=True))
    checks = [] if target.file is None else _of_this_machine(target.file, answers)
    checks += run(_of_the_cluster, target, answers)
    found = [finding for check in checks for finding in check.findings]
    if target.json:
        print_json({"checks": [_fields(check) for check in checks]})
    else:
        for check in checks:
            for finding in check.findings:
                warn(f"{check.what}: {finding.text}", TROUBLE, finding.remedy)
        rows = [(each.what, _verdict(each), each.found) for each in checks]
        print_table(("check", "", "result"), rows, folds="result")
    if found:
        count = f"{len(found)} problem{'s' * (len(found) > 1)}"
        raise CommandError(Exit.REFUSED, f"{count} found")


def _verdict(check: Check) -> str:
    return Marked("warn", TROUBLE) if check.findings else "ok"


def _fields(check: Check) -> dict[str, Any]:
    told = [{"text": each.text, "remedy": each.remedy} for each in check.findings]
    return {"what": check.what, "found": check.found, "findings": told}


def _of_this_machine(cluster: ClusterFile, answers: Sequence[NodeAnswer]) -> list[Check]:
    checks = [preflight.addresses(cluster), preflight.open_files(cluster.serving.clients_max)]
    nodes = [entry.id for entry in cluster.entries]
    latest = latest_configuration(each.document for each in answers if each.document)
    if latest is not None:
        # The cluster file still lists nodes that have left. A node that has yet to join counts.
        now = latest.configuration
        nodes = [node for node in nodes if now.member(node) or node >= now.next_node]
    for node in nodes:
        directory = cluster.data_directory(node)
        if directory.is_dir():
            checks.append(preflight.disk(f"disk of node {node}", directory))
    return [*checks, *_certificates(cluster, nodes)]


def _certificates(cluster: ClusterFile, nodes: Sequence[NodeId]) -> Iterator[Check]:
    """Check the certificates stored on this machine."""
    if cluster.tls is None:
        return
    yield preflight.certificate(credentials_of(cluster)().own, time.time())
    for node in nodes if cluster.tls.node_certificate else ():
        # A node's certificate is usually on its own machine, and readable only by its own user.
        files = cluster.tls.files(cluster.path, cluster.cluster, node)
        if not all(os.access(path, os.R_OK) for path in (files.certificate, files.key) if path):
            continue
        try:
            yield preflight.certificate(credentials_of(cluster, node)().own, time.time())
        except CredentialsInvalid as error:
            finding = Diagnostic(str(error), preflight.RENEW)
            yield Check(f"certificate of node {node}", "unusable", (finding,))


async def _of_the_cluster(target: Target, answers: list[NodeAnswer]) -> list[Check]:
    documents = [answer.document for answer in answers if answer.document is not None]
    if not documents:
        warn("no replica responded, so only this machine was checked")
        return []
    document = cluster_document(target.cluster, answers)
    found = [each for each in findings(document, answers) if each.is_urgent or each.remedy]
    different = different_states(document)
    if different:
        found.insert(0, different)
    told = f"{len(documents)} of {len(answers)} responded"
    return [
        Check("replicas", told, tuple(found)),
        preflight.pythons(documents),
        preflight.clocks(await _offsets(target, answers)),
    ]


async def _offsets(target: Target, answers: Sequence[NodeAnswer]) -> dict[int, float]:
    """Return a lower bound on each node's clock offset from this machine, in seconds."""
    live = status_client(target, patient=True)
    offsets = {}
    for answer in answers:
        if answer.document is None:
            continue  # avoid waiting for a second timeout
        before = time.time()
        said = await live.status(answer.url)
        after = time.time()
        if isinstance(said, str) or "clock" not in said:
            continue  # unreachable, or its release does not report the clock
        clock = said["clock"]
        offsets[said["node"]] = min(clock - before, 0.0) + max(clock - after, 0.0)
    return offsets
