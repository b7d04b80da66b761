"""The ``explore`` command, which model checks the consensus core.

The model checker is in ``jepsen_like.explore``.
"""

from __future__ import annotations

import re
import time

import click

from jepsen_like.cli.exits import ExitCode
from jepsen_like.cli.finite import Duration
from jepsen_like.explore.bounds import Bounds
from jepsen_like.explore.search import search

MEGABYTE = 1_000_000

NODES_MAX = 7
"""The symmetry reduction tries every permutation of the nodes, so its cost is factorial."""

CRASHES_MAX = 9
"""The initial states, one per distribution of the crashes, are built before any limit applies."""


def _parse_node_ids(_: click.Context, __: click.Parameter, text: str | None) -> tuple[int, ...]:
    if text is None:
        return ()
    if not re.fullmatch(f"[1-{NODES_MAX}](,[1-{NODES_MAX}])*", text):
        raise click.BadParameter(f"{text!r} is not a list of IDs from 1 to {NODES_MAX}, like 2,3,4")
    return tuple(sorted(set(map(int, text.split(",")))))


@click.command("explore", context_settings={"show_default": True})
@click.option(
    "--voters",
    type=click.IntRange(1, NODES_MAX),
    default=Bounds.voters,
    help="Number of voters, named n1, n2 and so on.",
)
@click.option(
    "--proposers",
    type=click.IntRange(1, NODES_MAX),
    default=Bounds.proposers,
    help="Number of nodes that may campaign, starting with n1.",
)
@click.option(
    "--ballots",
    type=click.IntRange(min=1),
    default=Bounds.ballots,
    help="Maximum number of campaigns, by all proposers together.",
)
@click.option(
    "--slots", type=click.IntRange(min=1), default=Bounds.slots, help="Number of log slots."
)
@click.option(
    "--alpha",
    type=click.IntRange(min=1),
    default=Bounds.alpha,
    help="Maximum number of slots in flight.",
)
@click.option(
    "--crashes",
    type=click.IntRange(0, CRASHES_MAX),
    default=Bounds.crashes,
    help="Maximum number of crashes, of all nodes together.",
)
@click.option(
    "--quorums",
    type=(int, int),
    metavar="PHASE1 PHASE2",
    help="Quorum sizes. By default, both are majorities.",
)
@click.option(
    "--change-to",
    callback=_parse_node_ids,
    metavar="IDS",
    help="Let leaders propose a membership change to these voters, such as 2,3,4.",
)
@click.option(
    "--reads",
    is_flag=True,
    help="Let followers learn from votes, and check that no read misses an applied slot.",
)
@click.option(
    "--time",
    "seconds",
    type=Duration(min=0),
    default=600,
    metavar="DURATION",
    help="Time limit. If it is exceeded, the verdict is unknown.",
)
@click.option(
    "--memory",
    "megabytes",
    type=click.IntRange(min=1),
    default=4000,
    metavar="MB",
    help="Memory limit of the process in megabytes. If it is exceeded, the verdict is unknown.",
)
def explore_command(
    voters: int,
    proposers: int,
    ballots: int,
    slots: int,
    alpha: int,
    crashes: int,
    quorums: tuple[int, int] | None,
    change_to: tuple[int, ...],
    reads: bool,
    seconds: float,
    megabytes: int,
) -> int:
    """Model check the consensus core exhaustively.

    Visits every state that the real acceptors, proposers and learners can reach within the bounds,
    with any loss, duplication and reordering of messages. A violation is printed with its shortest
    trace.

    Exit status: 0 if every state satisfies the invariants, 1 for a violation, 2 if the time or
    memory limit ended the search, and 3 for invalid options.
    """
    if change_to and slots <= alpha:
        raise click.UsageError(
            f"a membership change takes effect {alpha} slots (--alpha) after its own slot, so"
            f" --change-to needs --slots {alpha + 1} or more, or a lower --alpha"
        )
    bounds = Bounds(voters, proposers, ballots, slots, crashes, alpha, quorums, change_to, reads)
    click.echo(f"bounds: {bounds}")
    started_at = time.process_time()
    result = search(bounds, seconds, megabytes * MEGABYTE)
    cpu_s = time.process_time() - started_at
    counts = f"{result.states:,} states, depth {result.depth}, {cpu_s:.1f} s of CPU"
    if result.violation is not None:
        for line in result.trace:
            click.echo(line)
        click.echo(f"no: violation of {result.violation} ({counts})")
        return ExitCode.VIOLATION
    if result.exceeded_limit is not None:
        click.echo(
            f"unknown: no violation so far, but the {result.exceeded_limit} limit ended the search"
            f" ({counts}); raise --{result.exceeded_limit} or lower the bounds"
        )
        return ExitCode.INCONCLUSIVE
    click.echo(f"yes: no violation in any reachable state ({counts})")
    return ExitCode.PASSED
