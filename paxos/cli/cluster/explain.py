"""``paxos explain``: diagnosis of a stalled write, based on the replicas' status reports."""

from __future__ import annotations

import sys
from dataclasses import asdict

import click

from paxos.cli.connect import fetch_statuses, run, status_client
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target, client_options
from paxos.cli.output import print_json, print_line
from paxos.client.admin.explain import Explanation, describe_pending_slot
from paxos.core.ids import RequestName
from paxos.operations.diagnostics import diagnose
from paxos.operations.status import cluster_document

EXAMPLES = [
    ("find out why writes are stalled", "paxos explain"),
    ("look up a request ID from an error message", "paxos explain 17.42"),
]


@click.command(cls=CommandWithExamples, examples=EXAMPLES)
@click.argument("request", required=False)
@client_options
def explain(target: Target, request: str | None) -> None:
    """Explain what a stalled write is waiting for.

    A write completes when a quorum of voters has it on disk. This command shows the undecided slot,
    which voters have accepted it, and how long the others have been silent. If the leader has
    nothing pending, the write has not reached the leader; run `paxos status` to find out why.

    REQUEST is a request ID from an error message. If you give one, the command shows that request's
    progress or outcome, and exits with status 3 if no replica knows the request.
    """
    if request is not None:
        _explain_request(target, request)
        return
    responses = run(fetch_statuses, target)
    if all(response.document is None for response in responses):
        raise CommandError(
            Exit.UNREACHABLE, "no replica responded", "Run `paxos status` for details."
        )
    document = cluster_document(target.cluster, responses)
    leader = next((node for node in document["nodes"] if node["role"] == "leader"), None)
    if target.json:
        node, waiting = (None, None) if leader is None else (leader["node"], leader["waiting"])
        print_json({"leader": node, "waiting": waiting})
    elif leader is None:
        for diagnostic in diagnose(document, responses):
            print_line(diagnostic.text)
    elif leader["waiting"] is None:
        print_line(
            f"nothing is pending: node {leader['node']} is the leader, and all its proposals are "
            "decided"
        )
    else:
        quorum = document["configuration"]["quorums"]["phase2"]
        for line in describe_pending_slot(leader["waiting"], quorum):
            print_line(line)


def _explain_request(target: Target, request: str) -> None:
    try:
        name = RequestName.read(request)
    except ValueError as error:
        raise CommandError(Exit.USAGE, str(error)) from error
    live = status_client(target)
    explanation: Explanation = run(live.explain, name)
    if target.json:
        fields = asdict(explanation)
        del fields["lines"]
        print_json(fields)
    else:
        for line in explanation.lines:
            print_line(line)
    if explanation.state == "unknown":
        sys.exit(Exit.UNKNOWN)
