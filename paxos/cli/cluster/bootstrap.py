"""``paxos bootstrap``: the one step that tells a first start from a loss of all volumes."""

from __future__ import annotations

import click
import trio

import transports
from paxos.cli.connect import fetch_statuses, run
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target, admin_options
from paxos.cli.output import print_json, print_line, warn
from paxos.connect import transports_for
from paxos.error_texts import NodeWaiting, ProbeForbidden, parse_connection_error
from paxos.errors import ConnectionDenied
from paxos.formation import probes
from paxos.formation.bootstrap_rules import BootstrapRules, Formed
from paxos.formation.messages import Probe, ProbeResponse
from paxos.net.urls import format_url_errors
from paxos.support.url_secrets import hide_url_secrets

ROUND_INTERVAL_S = 0.2
"""The pause between rounds of probes. A waiting node decides at least twice a second."""

NOTICE_DELAY_S = 3.0
"""The reason for a wait is printed once it has lasted this long."""

EXAMPLES = [("after the first start of the nodes in PAXOS_PEERS", "paxos bootstrap")]


@click.command("bootstrap", cls=CommandWithExamples, examples=EXAMPLES)
@admin_options
def bootstrap(target: Target) -> None:
    """Let empty nodes form a new cluster.

    Nodes with public URLs and no archive wait for this command, because they cannot tell their
    first start from a loss of all volumes. Run it once, by hand. In a start script, it would
    replace a lost cluster with an empty one.

    It needs the secret or an administrator's certificate, unless the nodes use plaintext. It waits
    up to --timeout for every node to start, and returns when the cluster has a leader. If a node
    already belongs to a cluster, it changes nothing.

    It permits a new cluster only while every URL answers and is empty, and never once it has seen a
    node with data. Nodes do not keep that permission, so a command that has timed out leaves
    nothing pending. After --timeout, it exits with status 4, or with 3 if it had given permission.

    Some empty nodes form a cluster without this command. They do if all have an archive and it is
    empty, which shows that nothing was lost. They also do if every URL has a loopback address or
    localhost, is unix:// or memory://, or belongs to your own transport, which this command cannot
    reach. One embedded node without peers, or in development mode, starts as a program creates its
    SQLite file. A single `paxos serve` at a public URL does need the command.

    Only the spelling of a URL counts. tcp://db1:7001 needs the command even where db1 resolves to
    127.0.1.1, so a DNS failure cannot change the rule.

    With or without the command, nodes form no cluster while PAXOS_CLUSTER is set, or while members
    of an older cluster still connect to their URLs. Nor do they while the archive has data or
    cannot be read; to form an empty cluster anyway, start them without PAXOS_ARCHIVE. Their peer
    lists must be equal too. But if A, B and C all list exactly A, B and C, they can form a cluster,
    and a node D that lists all four then joins it.
    """
    formed = run(_bootstrap, target)
    if target.json:
        print_json({"cluster_id": formed.cluster, "is_new": formed.is_new})
    elif formed.is_new:
        print_line(f"formed cluster {formed.cluster}")
    else:
        print_line(f"cluster {formed.cluster} has already formed; nothing was changed")


async def _bootstrap(target: Target) -> Formed:
    rules = BootstrapRules(target.cluster or "")
    transport_for = transports_for(target.source, transports.transport_for)
    reason, notice_at = "no node has answered", trio.current_time() + NOTICE_DELAY_S

    async def ask(url: str, probe: Probe) -> None:
        answers[url] = await probes.probe(url, transport_for, probe)

    with trio.move_on_after(target.timeout_s):
        while True:
            answers: dict[str, ProbeResponse | str] = dict.fromkeys(target.endpoints, "")
            async with trio.open_nursery() as nursery:
                for url in target.endpoints:
                    nursery.start_soon(ask, url, rules.probe)
            if denials := _denials(answers):
                raise CommandError(
                    Exit.UNREACHABLE,
                    hide_url_secrets(f"the connection was denied ({format_url_errors(denials)})"),
                    "This command needs the nodes' secret (PAXOS_SECRET_FILE) or an administrator's"
                    " certificate (PAXOS_TLS_CERT). A token or another certificate is not enough.",
                )
            outcome = rules.decide(answers)
            if isinstance(outcome, Formed):
                return outcome
            if outcome.reason != reason:
                reason, notice_at = outcome.reason, trio.current_time() + NOTICE_DELAY_S
            elif trio.current_time() >= notice_at:
                warn(f"waiting: {reason}")
                notice_at = float("inf")
            await trio.sleep(ROUND_INTERVAL_S)
    raise await _timeout_error(target, reason, has_permitted=rules.has_permitted)


def _denials(answers: dict[str, ProbeResponse | str]) -> dict[str, str]:
    """Return the reasons if every node rejects the command's credentials, so waiting is useless."""
    # A waiting node answers an administrator's probe, and refuses only a token.
    causes = (ConnectionDenied, ProbeForbidden, NodeWaiting)
    denials = {
        url: each
        for url, each in answers.items()
        if isinstance(each, str) and isinstance(parse_connection_error(each), causes)
    }
    return denials if len(denials) == len(answers) else {}


async def _timeout_error(target: Target, reason: str, *, has_permitted: bool) -> CommandError:
    """Add the reason of a waiting node, which may know more, such as a peer that it cannot dial."""
    message = f"gave up after {target.timeout_s:g} s: {reason}"
    for response in await fetch_statuses(target):
        if isinstance(cause := parse_connection_error(response.reason), NodeWaiting):
            warn(hide_url_secrets(f"{response.url} is waiting: {cause.detail}"))
    if has_permitted:
        hint = "The cluster may just have formed. It is safe to run this command again."
        return CommandError(Exit.UNKNOWN, message, hint)
    return CommandError(Exit.UNREACHABLE, message, "Nothing was changed.")
