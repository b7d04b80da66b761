"""``paxos upgrade``: the members' releases, the feature level, and the hold on versions."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click

from paxos.cli.admin_common import operate
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target, operator_options
from paxos.cli.output import print_json, print_line, print_table
from paxos.client.admin.discovery import Survey
from paxos.core.config import Configuration
from paxos.operations import membership_plans as plans
from paxos.operations.live import LiveCluster
from paxos.operations.machine_versions import HELD

EXAMPLES = [
    ("show each member's release and supported feature level", "paxos upgrade --show"),
    ("raise the feature level to the highest that all members support", "paxos upgrade"),
    ("keep the state machines at their versions while you deploy", "paxos upgrade --hold"),
    ("let the deployed versions take effect", "paxos upgrade --release"),
]


@click.command(cls=CommandWithExamples, examples=EXAMPLES)
@click.option("--show", is_flag=True, help="Show the releases without changing anything.")
@click.option(
    "--to",
    type=click.IntRange(min=1),
    metavar="FEATURE",
    help="Target feature level. Default: the highest that every member supports.",
)
@click.option(
    "--hold/--release",
    default=None,
    help="Hold new state machine versions, or let them take effect. Keeps the feature level.",
)
@operator_options
def upgrade(target: Target, *, show: bool, to: int | None, hold: bool | None) -> None:
    """Show node releases and raise the feature level.

    For a rolling upgrade, install the new release on one machine at a time. Restart its node, and
    wait until `paxos status` shows it healthy. Old and new releases can run side by side, and a
    node can still be downgraded.

    Then run this command once to enable the new features. After that, the old release can no longer
    take part in the cluster.

    A new version of a state machine takes effect by itself once every member has rehearsed its
    migration. With --hold it waits until --release, which also retries a failed rehearsal.
    """
    if show and hold is not None:
        raise click.UsageError("--show changes nothing: use it without --hold and --release.")

    async def work(cluster: LiveCluster) -> tuple[Survey, Configuration]:
        found = await cluster.survey()
        latest = found.governing.configuration
        wanted = latest.feature if show else to or latest.feature
        if not show and to is None and hold is None:
            wanted = _understood_by_all(found)
        if hold is not None:
            await cluster.reconfigure(plans.with_hold(plans.with_feature(latest, wanted), hold))
            found = await cluster.survey()
        elif wanted != latest.feature:
            await cluster.reconfigure(plans.with_feature(latest, wanted))
            found = await cluster.survey()
        return found, latest

    found, before = operate(target, work)
    now = max(found.governing.configuration.feature, before.feature)
    rows = [_row(found, node.node) for node in found.governing.configuration.members]
    is_held = before.holds_versions if hold is None else hold
    if target.json:
        levels = {"feature": now, "feature_before": before.feature}
        print_json({**levels, "holds_versions": is_held, "members": rows})
        return
    print_table(("node", "release", "understands"), [_text(row) for row in rows])
    if now != before.feature:
        print_line(f"raised from feature level {before.feature} to {now}")
    elif hold is None:
        print_line(f"the cluster is at feature level {now}; nothing was changed")
    if is_held:
        print_line(HELD)
    elif hold is not None:
        print_line("new state machine versions take effect once every member has rehearsed them")
    known = {row["node"]: row["feature_known"] for row in rows if row["feature_known"] is not None}
    behind = [str(node) for node, feature in known.items() if feature < max(known.values())]
    if behind:
        print_line(f"to raise it further, upgrade node {', '.join(behind)} first")


def _understood_by_all(found: Survey) -> int:
    configuration = found.governing.configuration
    rows = [_row(found, member.node) for member in configuration.members]
    silent = [str(row["node"]) for row in rows if row["feature_known"] is None]
    if silent:
        raise CommandError(
            Exit.REFUSED,
            f"node {', '.join(silent)} did not respond, so its supported feature level is unknown",
            "Start it, or remove it with `paxos member remove`, then retry.",
        )
    return max(configuration.feature, min(int(row["feature_known"]) for row in rows))


def _row(found: Survey, node: int) -> dict[str, Any]:
    document: Mapping[str, Any] | None = found.of(
        plans.the_member(found.governing.configuration, node)
    )
    if document is None:
        return {"node": node, "version": None, "feature_known": None}
    known = document["feature_known"]
    return {"node": node, "version": document.get("version"), "feature_known": known}


def _text(row: Mapping[str, Any]) -> list[str]:
    if row["feature_known"] is None:
        return [str(row["node"]), "unreachable", "-"]
    return [str(row["node"]), str(row["version"]), f"up to {row['feature_known']}"]
