"""``paxos explain``: why a write waits, from what the replicas say about themselves."""

from __future__ import annotations

import sys
from dataclasses import asdict

import click

from paxos.cli.connect import ask_statuses, run
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target, client_options
from paxos.cli.output import print_json, print_line
from paxos.client.admin.explain import Explanation, waiting_lines
from paxos.core.ids import RequestName
from paxos.operations.diagnostics import findings
from paxos.operations.live import LiveCluster
from paxos.operations.status import cluster_document

EXAMPLES = [
    ("a write hangs: what does it wait for?", "paxos explain"),
    ("what became of the one that an error names?", "paxos explain 17.42"),
]


@click.command(cls=CommandWithExamples, examples=EXAMPLES)
@click.argument("request", required=False)
@client_options
def explain(target: Target, request: str | None) -> None:
    """Say what writes wait for: which slot, who has voted, who is silent since when.

    A write is done once enough voters have it on disk. If nothing waits at the leader, the write
    has not reached it: `paxos status` says what is wrong.

    With the name of one REQUEST, as errors show it, say what that waits for, or what became of it.
    If no replica can tell, the exit status is 3.
    """
    if request is not None:
        _explain_one(target, request)
        return
    answers = run(ask_statuses, target)
    if all(answer.document is None for answer in answers):
        raise CommandError(Exit.UNREACHABLE, "no replica answered", "`paxos status` says why.")
    document = cluster_document(target.cluster, answers)
    leader = next((node for node in document["nodes"] if node["role"] == "leader"), None)
    if target.json:
        node, waiting = (None, None) if leader is None else (leader["node"], leader["waiting"])
        print_json({"leader": node, "waiting": waiting})
    elif leader is None:
        for finding in findings(document, answers):
            print_line(finding.text)
    elif leader["waiting"] is None:
        print_line(f"nothing: node {leader['node']} leads, and all that it was asked is decided")
    else:
        needed = document["configuration"]["quorums"]["phase2"]
        for line in waiting_lines(leader["waiting"], needed):
            print_line(line)


def _explain_one(target: Target, request: str) -> None:
    try:
        name = RequestName.read(request)
    except ValueError as error:
        raise CommandError(Exit.USAGE, str(error)) from error
    live = LiveCluster(target.endpoints, target.cluster or "", target.timeout_s)
    found: Explanation = run(live.explain, name)
    if target.json:
        fields = asdict(found)
        del fields["lines"]
        print_json(fields)
    else:
        for line in found.lines:
            print_line(line)
    if found.state == "unknown":
        sys.exit(Exit.UNKNOWN)
