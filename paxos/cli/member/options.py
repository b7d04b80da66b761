"""Options shared by the ``paxos member`` commands: roles, quorums, new nodes and timeouts."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from functools import wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from paxos.cli.exits import CommandError, Exit
from paxos.cli.options import DurationParam, Target

if TYPE_CHECKING:
    from paxos.cluster import ClusterFile

ROLES = ("voter", "witness", "learner")


def _reject_duplicates(
    _context: object, _parameter: object, nodes: tuple[int, ...]
) -> tuple[int, ...]:
    for node in nodes:
        if nodes.count(node) > 1:
            raise click.BadParameter(f"node {node} is named twice; name it once")
    return nodes


nodes_argument = click.argument(
    "nodes",
    metavar="NODE...",
    nargs=-1,
    required=True,
    type=click.IntRange(min=1),
    callback=_reject_duplicates,
)
priority_option = click.option(
    "--priority",
    type=click.IntRange(min=0),
    metavar="P",
    help="Leader priority. Eligible voters with the highest priority are preferred.",
)


def role_option(*roles: str, default: str | None) -> Callable[[Any], Any]:
    """Return the ``--as`` option, which selects the member role."""
    return click.option(
        "--as",
        "part",
        type=click.Choice(roles),
        default=default,
        show_default=default is not None,
        help="Member role. Voters vote and store the state, witnesses only vote, and learners "
        "only store the state.",
    )


def wait_option(command: Any) -> Any:
    """Add ``--wait`` to a command."""
    return click.option(
        "--wait",
        "wait_s",
        type=DurationParam(min=0, min_open=True),
        default=math.inf,
        metavar="DURATION",
        help="How long to wait for a node to start and catch up. Default: no limit.",
    )(command)


def quorum_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the quorum options, passed to the command as ``quorums``. The default is no change."""

    @click.option("--majority", is_flag=True, help="Any majority of the voters is a quorum.")
    @click.option(
        "--phase1",
        type=click.IntRange(min=1),
        metavar="N",
        help="Number of voters needed to elect a leader.",
    )
    @click.option(
        "--phase2",
        type=click.IntRange(min=1),
        metavar="N",
        help="Number of voters needed to decide a write.",
    )
    @click.option(
        "--phase1-set",
        "phase1_sets",
        multiple=True,
        metavar="1,2,...",
        help="Node IDs of one election quorum. Repeatable.",
    )
    @click.option(
        "--phase2-set",
        "phase2_sets",
        multiple=True,
        metavar="1,2,...",
        help="Node IDs of one write quorum. Repeatable.",
    )
    @wraps(command)
    def with_quorums(
        *args: Any,
        majority: bool,
        phase1: int | None,
        phase2: int | None,
        phase1_sets: tuple[str, ...],
        phase2_sets: tuple[str, ...],
        **kwargs: Any,
    ) -> Any:
        from paxos.operations.membership_plans import QuorumChoice

        if (phase1 is None) != (phase2 is None):
            raise click.UsageError("--phase1 and --phase2 go together")
        if bool(phase1_sets) != bool(phase2_sets):
            raise click.UsageError("--phase1-set and --phase2-set go together")
        if majority + (phase1 is not None) + bool(phase1_sets) > 1:
            raise click.UsageError("specify the quorums in only one way: majority, sizes or sets")
        choice = QuorumChoice(
            majority=majority,
            sizes=None if phase1 is None or phase2 is None else (phase1, phase2),
            phase1_sets=tuple(map(parse_node_ids, phase1_sets)),
            phase2_sets=tuple(map(parse_node_ids, phase2_sets)),
        )
        return command(*args, quorums=choice, **kwargs)

    return with_quorums


def parse_node_ids(text: str) -> tuple[int, ...]:
    """Parse a list of node IDs such as 1,2,3.

    Raises:
        click.BadParameter: The list is malformed or contains a duplicate.
    """
    parts = [part.strip() for part in text.split(",")]
    if not all(part.isdecimal() for part in parts):
        raise click.BadParameter(f"{text!r} is not a list of node ids; write it like 1,2,3")
    return _reject_duplicates(None, None, tuple(int(part) for part in parts))


def require_cluster_file(target: Target) -> ClusterFile:
    """Return the cluster file, which is the template for a new node's file.

    Raises:
        click.UsageError: Only URLs were given.
    """
    if target.file is None:
        raise click.UsageError(
            "with a peer list, start the new node with `paxos serve`, and it joins automatically;"
            " otherwise give --config FILE, the cluster.toml of any member"
        )
    return target.file


def member_urls(target: Target, urls: Sequence[str]) -> list[str]:
    """Return the members' URLs, converted to TLS URLs if the cluster file requires TLS.

    Raises:
        CommandError: TLS is required, and a URL cannot use it.
    """
    from paxos.cluster import ClusterFileInvalid

    try:
        return [url if target.file is None else target.file.member_url(url) for url in urls]
    except ClusterFileInvalid as error:
        raise CommandError(Exit.USAGE, str(error)) from error


def pair_urls_with_dirs(urls: Sequence[str], directories: Sequence[Path]) -> list[tuple[str, Path]]:
    """Return each new node's URL with its directory.

    Raises:
        CommandError: The numbers of URLs and directories differ, or a URL or directory is repeated.
    """
    if len(urls) != len(directories):
        raise CommandError(
            Exit.USAGE,
            f"{len(directories)} directories and {len(urls)} URLs: each new node needs both",
            "Repeat --url, in the order of the directories.",
        )
    for label, values in (("DIR", [path.resolve() for path in directories]), ("--url", urls)):
        if len(set(values)) < len(values):
            raise CommandError(
                Exit.USAGE,
                f"two new nodes have the same {label}",
                f"Give each node a different {label}.",
            )
    return list(zip(urls, directories, strict=True))
