"""The ``paxos member`` commands that reconfigure the cluster.

Each command returns when its change is complete. The procedures are in ``paxos.operations``, and
the progress output is in ``progress``.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path

import click

from paxos.cli.admin_common import run_admin_operation
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.member.move import confirm_move
from paxos.cli.member.options import (
    ROLES,
    member_urls,
    nodes_argument,
    pair_urls_with_dirs,
    parse_node_ids,
    priority_option,
    quorum_options,
    require_cluster_file,
    role_option,
    wait_option,
)
from paxos.cli.member.progress import ProgressReporter
from paxos.cli.options import Target, admin_options, validate_endpoint
from paxos.cli.output import print_json, print_line, warn
from paxos.codec.configuration_json import configuration_fields
from paxos.core.config import Configuration, Governing, Member, Part
from paxos.core.consensus.quorum import has_small_write_quorum
from paxos.net.status import format_nodes
from paxos.operations import membership_plans as plans
from paxos.operations.changes import Changes, JoinRequest
from paxos.operations.confirmation import SMALL_QUORUM_NOTE, always_confirms
from paxos.operations.live import LiveCluster
from paxos.operations.membership_plans import QuorumChoice, quorums_text

EXAMPLE_URL_OPTIONS = "--url tcp://127.0.0.1:7004 --url tcp://127.0.0.1:7005"
NO_TIMEOUT_S = float("inf")

urls_option = click.option(
    "--url",
    "urls",
    multiple=True,
    required=True,
    metavar="URL",
    help="Listen address of the new node, such as tcp://10.0.0.4:7001. Repeat for each DIR.",
)
directories_argument = click.argument(
    "directories", metavar="DIR...", nargs=-1, required=True, type=click.Path(path_type=Path)
)


def run_membership_change(
    target: Target,
    wait_s: float,
    done_message: str,
    task: Callable[[Changes], Awaitable[Configuration]],
) -> None:
    """Run a membership change with progress output, then print the new configuration."""
    reporter = ProgressReporter(target.json)

    async def work(cluster: LiveCluster) -> Configuration:
        configuration = await task(Changes(cluster, reporter, wait_s))
        if has_small_write_quorum(configuration.quorums):
            statuses = (await cluster.ask_members()).values()
            if always_confirms([each for each in statuses if not isinstance(each, str)]):
                warn(SMALL_QUORUM_NOTE)
        return configuration

    with reporter.display():
        configuration = run_admin_operation(target, work)
    if target.json:
        fields = configuration_fields(Governing(0, configuration))
        del fields["first"]
        print_json({"event": "done", "configuration": fields})
        return
    print_line(done_message)
    print_line(configuration_text(configuration))


def configuration_text(configuration: Configuration) -> str:
    """Format the members and quorums as one line."""
    names = {role: [str(m.node) for m in configuration.members if m.part is role] for role in Part}
    groups = [f"voters {', '.join(names[Part.VOTER])}"]
    groups += [f"witnesses {', '.join(names[Part.WITNESS])}"] if names[Part.WITNESS] else []
    groups += [f"learners {', '.join(names[Part.LEARNER])}"] if names[Part.LEARNER] else []
    quorums = quorums_text(configuration.quorums)
    return f"configuration {configuration.version}: {'; '.join(groups)}; {quorums}"


@click.command(
    cls=CommandWithExamples,
    examples=[
        ("add a voter", "paxos member add --url tcp://127.0.0.1:7004 ./node-4"),
        (
            "grow from 3 to 5 nodes in one command",
            f"paxos member add ./node-4 ./node-5 {EXAMPLE_URL_OPTIONS}",
        ),
        (
            "add a learner, to promote later with `paxos member promote`",
            "paxos member add --as learner --url tcp://127.0.0.1:7004 ./node-4",
        ),
    ],
)
@directories_argument
@urls_option
@role_option(*ROLES, default="voter")
@priority_option
@quorum_options
@wait_option
@admin_options
def add(
    target: Target,
    *,
    directories: tuple[Path, ...],
    urls: tuple[str, ...],
    part: str,
    priority: int | None,
    quorums: QuorumChoice,
    wait_s: float,
) -> None:
    """Add nodes to the cluster.

    A new node joins as a learner, catches up, and is then promoted to voter. The command needs a
    cluster file, such as any member's cluster.toml. It creates DIR with the node's cluster.toml and
    data directory, and prints the command that starts the node. Move DIR to the new machine before
    its first start. Alternatively, run the command on that machine.

    The command returns when the node has caught up and is a voter. With --as learner, it returns as
    soon as the node has joined.

    A witness votes, but stores no state and never leads. A node cannot change between voter and
    witness. The full voters must be able to form a phase-2 quorum without the witnesses.

    If the command is interrupted, run it again with the same DIR to resume.
    """
    file = require_cluster_file(target)
    new_nodes = [
        JoinRequest(url, directory, Part[part.upper()], priority or 0)
        for url, directory in pair_urls_with_dirs(member_urls(target, urls), directories)
    ]
    role_text = "is a learner" if part == "learner" else f"is a {part} now"
    run_membership_change(
        target,
        wait_s,
        f"done: the new node {role_text}"
        if len(new_nodes) == 1
        else f"done: each new node {role_text}",
        lambda changes: changes.add(file, new_nodes, quorums),
    )


@click.command(
    cls=CommandWithExamples,
    examples=[
        ("promote a learner", "paxos member promote 4"),
        ("promote two learners at once", "paxos member promote 4 5"),
    ],
)
@nodes_argument
@priority_option
@quorum_options
@wait_option
@admin_options
def promote(
    target: Target,
    *,
    nodes: tuple[int, ...],
    priority: int | None,
    quorums: QuorumChoice,
    wait_s: float,
) -> None:
    """Promote learners to voters.

    Use this after `paxos member add --as learner`. Nothing changes until the nodes are reachable
    and have caught up.
    """
    roles = dict.fromkeys(nodes, (Part.VOTER, priority))
    run_membership_change(
        target,
        wait_s,
        f"done: {format_nodes(nodes)} now a voter"
        if len(nodes) == 1
        else f"done: {format_nodes(nodes)} now voters",
        lambda changes: changes.promote(roles, quorums),
    )


@click.command(
    cls=CommandWithExamples,
    examples=[
        ("remove one node", "paxos member remove 4"),
        ("shrink from 5 to 3 nodes at once", "paxos member remove 4 5"),
    ],
)
@nodes_argument
@quorum_options
@admin_options
def remove(target: Target, *, nodes: tuple[int, ...], quorums: QuorumChoice) -> None:
    """Remove members from the cluster.

    The nodes are first demoted to learners, then removed. If one is the leader, it transfers
    leadership. The nodes to remove can be down, as long as the rest of the cluster is running.
    Their data can be deleted when the command returns.

    With your own state machines, the removal of a voter also waits for a snapshot, so that no
    restart needs that voter to confirm results. For a large state, raise --timeout.

    A removed `paxos serve` exits within seconds or, if it was offline, when it reconnects. If it
    cannot reach any member, stop it yourself. A program that embeds the node keeps running.
    """
    run_membership_change(
        target,
        NO_TIMEOUT_S,
        f"done: {format_nodes(nodes)} removed; the old data can be deleted",
        lambda changes: changes.remove(nodes, quorums),
    )


@click.command(
    cls=CommandWithExamples,
    examples=[
        (
            "replace node 3 after a failure or data loss, or to change hardware",
            "paxos member replace 3 --url tcp://127.0.0.1:7004 ./node-4",
        ),
        (
            "replace two nodes at once",
            f"paxos member replace 2,3 ./node-4 ./node-5 {EXAMPLE_URL_OPTIONS}",
        ),
    ],
)
@click.argument(
    "olds", metavar="OLD[,OLD...]", callback=lambda _ctx, _param, text: parse_node_ids(text)
)
@directories_argument
@urls_option
@wait_option
@admin_options
def replace(
    target: Target,
    *,
    olds: tuple[int, ...],
    directories: tuple[Path, ...],
    urls: tuple[str, ...],
    wait_s: float,
) -> None:
    """Replace running or failed members with new nodes.

    Works like `paxos member add`, but each new node inherits the old node's role, priority and
    place in the quorums. The old node is removed by the same command, and the number of voters
    never drops. The old node's data can be deleted when the command returns.

    Use this for a node that has lost its data. The new node can reuse the URL, but never the old
    node ID.
    """
    file = require_cluster_file(target)
    new = pair_urls_with_dirs(member_urls(target, urls), directories)
    if len(olds) != len(new):
        raise click.UsageError(
            f"cannot replace {len(olds)} nodes with {len(new)}: give one DIR and --url for each"
        )
    new_nodes = {old: JoinRequest(*each) for old, each in zip(olds, new, strict=True)}
    run_membership_change(
        target,
        wait_s,
        f"done: {format_nodes(olds)} replaced; the old data can be deleted",
        lambda changes: changes.replace(file, new_nodes),
    )


@click.command(
    cls=CommandWithExamples,
    examples=[
        ("prefer node 1 as the leader", "paxos member update 1 --priority 10"),
        (
            "update the address after moving a node to another machine",
            "paxos member update 3 --url tcp://127.0.0.1:7003",
        ),
        ("demote a voter to a learner", "paxos member update 4 --as learner"),
    ],
)
@nodes_argument
@click.option("--url", metavar="URL", callback=validate_endpoint, help="The node's new address.")
@priority_option
@role_option("learner", default=None)
@quorum_options
@admin_options
def update(
    target: Target,
    *,
    nodes: tuple[int, ...],
    url: str | None,
    priority: int | None,
    part: str | None,
    quorums: QuorumChoice,
) -> None:
    """Change a member's address or priority, or demote it.

    To move a node, stop it, move its data directory, run this command with --url, and restart the
    node with `paxos serve --url URL`. For a node with a peer list, give its own cluster.toml as
    --config. The command then writes the confirmation into that directory and needs no quorum, so
    all nodes can move at once. If a majority is running, you can also confirm a new URL from any
    host, with --endpoints. To correct a wrong URL, run the command again.

    --url also changes the spelling of a stored URL. The cluster otherwise keeps a URL that it has
    stored with a lowercase host, no last slash and no query, because the node may listen there. It
    also keeps a stored last slash or query if the settings have neither. To change only a query,
    edit it in every node's settings, and restart. Logs and errors hide a URL's password and query,
    but cluster.toml does not.

    To confirm a move to another disk, give --config and the node's unchanged URL. A rename within a
    file system needs no confirmation. Neither does an edge, or a cluster of one.

    Never confirm a backup, or a copy of a running node: it lacks the node's latest votes. A node
    refuses the confirmation if it finds that its original is running.

    The original directory must never vote again. If it is still at its path, the command checks
    that the copy is current, and makes the original count as a copy. Otherwise, delete the original
    yourself: for example on the previous host, or below the new disk's mount point.
    """
    if url is None and priority is None and part is None:
        raise click.UsageError("nothing to change: give --url, --priority or --as learner")
    if url is not None and len(nodes) > 1:
        raise click.UsageError("--url can be used with only one node")
    if url is not None:
        (url,) = member_urls(target, [url])
        if priority is None and part is None and confirm_move(target, nodes[0], url):
            if target.json:
                print_json({"event": "confirmed", "node": nodes[0], "url": url})
            else:
                print_line(
                    f"done: node {nodes[0]} may run at {url}. The cluster will record this URL when"
                    " a majority of the voters is running"
                )
            return

    def apply_update(member: Member) -> Member:
        return member._replace(
            url=member.url if url is None else url,
            priority=member.priority if priority is None else priority,
            part=member.part if part is None else Part.LEARNER,
        )

    def plan(latest: Configuration) -> Configuration:
        members = [apply_update(plans.require_member(latest, node)) for node in nodes]
        return plans.with_updated_members(latest, members, quorums)

    run_membership_change(
        target, NO_TIMEOUT_S, f"done: {format_nodes(nodes)}", lambda changes: changes.apply(plan)
    )


@click.command(
    cls=CommandWithExamples,
    examples=[
        ("use majority quorums (the default)", "paxos member quorums --majority"),
        (
            "fast writes: an election needs all three voters, a write only one",
            "paxos member quorums --phase1 3 --phase2 1",
        ),
        (
            "list the quorums explicitly, by node ID",
            "paxos member quorums --phase1-set 1,2 --phase1-set 1,3 --phase2-set 1",
        ),
    ],
)
@quorum_options
@admin_options
def quorums(target: Target, *, quorums: QuorumChoice) -> None:
    """Set the election (phase 1) and write (phase 2) quorums.

    Every phase-1 quorum must intersect every phase-2 quorum; otherwise the change is refused. A
    smaller phase-2 quorum makes writes faster, but more voters must then be available to elect a
    leader.

    A smaller phase-2 quorum is also less durable, because an acknowledged write is guaranteed to be
    on only that many disks. With --phase2 1, the loss of one disk can lose acknowledged writes.

    Without majority quorums, every membership change must state the new quorums. The results of
    your own state machines still wait for a majority, unless the cluster confirms results only
    around deployments.
    """
    if quorums == plans.KEEP_QUORUMS:
        raise click.UsageError("specify the quorums: --majority, sizes or sets")
    run_membership_change(
        target,
        NO_TIMEOUT_S,
        "done",
        lambda changes: changes.apply(
            lambda latest: plans.with_updated_members(latest, (), quorums)
        ),
    )
