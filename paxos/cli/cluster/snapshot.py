"""``paxos snapshot``: on-demand snapshots and log compaction."""

from __future__ import annotations

import click

from paxos.cli.admin_common import run_admin_operation
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target, admin_options
from paxos.cli.output import format_bytes, print_json, print_line, warn
from paxos.client.admin.requests import AdminRefused
from paxos.core.config import Member, Part
from paxos.core.messages import SnapshotName
from paxos.errors import NoReplicaReachable
from paxos.operations import membership_plans as plans
from paxos.operations.live import LiveCluster

EXAMPLES = [
    ("snapshot every node, one at a time", "paxos snapshot"),
    ("snapshot one node whose disk is nearly full", "paxos snapshot --node 2"),
]


@click.command(cls=CommandWithExamples, examples=EXAMPLES)
@click.option("--node", type=click.IntRange(min=1), metavar="N", help="Snapshot only this node.")
@admin_options
def snapshot(target: Target, node: int | None) -> None:
    """Take a snapshot now and compact the log.

    Nodes take snapshots automatically as their logs grow (see limits.snapshot_log_bytes and
    limits.snapshot_entries). Use this command to free disk space sooner. Nodes keep serving
    meanwhile, and the command returns when the snapshots are durable. A tail of the log is kept for
    followers that lag slightly.
    """

    async def work(cluster: LiveCluster) -> list[tuple[Member, SnapshotName | str]]:
        discovery = await cluster.survey()
        configuration = discovery.governing.configuration
        members = [each for each in configuration.members if each.part is not Part.WITNESS]
        if node is not None:
            members = [plans.require_member(configuration, node)]
        results: list[tuple[Member, SnapshotName | str]] = []
        # One node at a time, so that the other nodes' disks stay free for writes.
        for member in members:
            try:
                results.append((member, await cluster.take_snapshot(discovery.url_of(member))))
            except AdminRefused as error:
                results.append((member, error.reason))
            except NoReplicaReachable as error:
                if node is not None:
                    raise
                results.append((member, error.reason))
        return results

    results = run_admin_operation(target, work)
    for member, name in results:
        _print_snapshot(target, member, name)
    if not any(isinstance(name, SnapshotName) for _, name in results):
        raise CommandError(
            Exit.REFUSED, "no node took a snapshot", "Check the nodes with `paxos status`."
        )


def _print_snapshot(target: Target, member: Member, name: SnapshotName | str) -> None:
    if isinstance(name, str):
        if target.json:
            print_json({"node": member.node, "snapshot": None, "reason": name})
        warn(f"node {member.node} took no snapshot: {name}")
    elif target.json:
        fields = {"through": name.through, "size": name.size, "digest": name.digest.hex()}
        print_json({"node": member.node, "snapshot": fields})
    else:
        size = format_bytes(name.size)
        print_line(f"node {member.node}: a snapshot through slot {name.through}, {size}")
