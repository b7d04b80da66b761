"""``paxos doctor``: looks for what would go wrong later, before a cluster runs and while it does.

What is looked at is ``paxos.operations.preflight``'s; of the running cluster, ``findings``'.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from typing import Any

import click

from paxos.cli.connect import ask_statuses, run
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target, client_options
from paxos.cli.output import TROUBLE, Marked, print_json, print_table, warn
from paxos.cluster import ClusterFile
from paxos.cluster.credentials import credentials_of
from paxos.operations import preflight
from paxos.operations.diagnostics import different_states, findings
from paxos.operations.live import LiveCluster
from paxos.operations.preflight import Check
from paxos.operations.status import NodeAnswer, cluster_document
from paxos.security.settings import CredentialsInvalid

EXAMPLES = [
    ("on each machine, before its node starts and now and then", "paxos doctor"),
    ("for a script", "paxos doctor --json"),
]


@click.command(cls=CommandWithExamples, examples=EXAMPLES)
@client_options
def doctor(target: Target) -> None:
    """Look for what would go wrong: disks, clocks, limits, addresses, certificates, replicas.

    It looks at this machine, at the data directories of the configuration file that are on it, and
    at the replicas that answer. Run it on each machine. It changes nothing. What it finds comes
    first, with what to do about it; then the exit status is 1.
    """
    checks = [] if target.file is None else _of_this_machine(target.file)
    checks += run(_of_the_cluster, target)
    found = [finding for check in checks for finding in check.findings]
    if target.json:
        print_json({"checks": [_fields(check) for check in checks]})
    else:
        for check in checks:
            for finding in check.findings:
                warn(f"{check.what}: {finding.text}", TROUBLE, finding.remedy)
        rows = [(each.what, _verdict(each), each.found) for each in checks]
        print_table(("looked at", "", "found"), rows, folds="found")
    if found:
        count = f"{len(found)} thing{'s' * (len(found) > 1)}"
        raise CommandError(Exit.REFUSED, f"{count} to look after")


def _verdict(check: Check) -> str:
    return Marked("look", TROUBLE) if check.findings else "well"


def _fields(check: Check) -> dict[str, Any]:
    told = [{"text": each.text, "remedy": each.remedy} for each in check.findings]
    return {"what": check.what, "found": check.found, "findings": told}


def _of_this_machine(cluster: ClusterFile) -> list[Check]:
    checks = [preflight.addresses(cluster), preflight.open_files(cluster.serving.clients_max)]
    for entry in cluster.entries:
        directory = cluster.data_directory(entry.id)
        if directory.is_dir():
            checks.append(preflight.disk(f"disk of node {entry.id}", directory))
    if cluster.tls is not None:
        checks += _certificates(cluster)
    return checks


def _certificates(cluster: ClusterFile) -> Iterator[Check]:
    """Look at the certificates that are on this machine."""
    for node in (None, *(entry.id for entry in cluster.entries)):
        try:
            own = credentials_of(cluster, node)().own
        except CredentialsInvalid:
            if node is None:
                raise
            continue  # it is on that node's machine
        yield preflight.certificate(own, time.time())


async def _of_the_cluster(target: Target) -> list[Check]:
    answers = await ask_statuses(target)
    documents = [answer.document for answer in answers if answer.document is not None]
    if not documents:
        warn("no replica answers, so only this machine was looked at")
        return []
    document = cluster_document(target.cluster, answers)
    found = [each for each in findings(document, answers) if each.is_urgent or each.remedy]
    different = different_states(document)
    if different:
        found.insert(0, different)
    told = f"{len(documents)} of {len(answers)} answer"
    return [
        Check("replicas", told, tuple(found)),
        preflight.pythons(documents),
        preflight.clocks(await _offsets(target, answers)),
    ]


async def _offsets(target: Target, answers: Sequence[NodeAnswer]) -> dict[int, float]:
    """Return by how much each node's clock differs from this machine's, at the least."""
    live = LiveCluster(target.endpoints, target.cluster or "", target.timeout_s)
    offsets = {}
    for answer in answers:
        if answer.document is None:
            continue  # it did not answer a moment ago, and would be waited for again
        before = time.time()
        said = await live.status(answer.url)
        after = time.time()
        if isinstance(said, str) or "clock" not in said:
            continue  # it does not answer, or is of a release that does not say
        clock = said["clock"]
        offsets[said["node"]] = min(clock - before, 0.0) + max(clock - after, 0.0)
    return offsets
