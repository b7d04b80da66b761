"""``paxos archive``: an operator's decisions about the archive of a running cluster."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

import click

from paxos.archive import admin, intervals
from paxos.archive.errors import HistoryUnavailable
from paxos.archive.files import ClusterArchive
from paxos.archive.settings import parse_archive
from paxos.archive.store import open_store
from paxos.cli.connect import fetch_statuses, run
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples, GroupWithExamples
from paxos.cli.options import Target, client_options
from paxos.cli.output import print_json, print_line, warn
from paxos.error_texts import ArchiveNotOwned, parse_refusal
from paxos.input.quantities import timestamp_text
from paxos.operations.status import cluster_document

_TAKE_OVER_EXAMPLES = [("resume archiving after the cluster has moved", "paxos archive take-over")]
_ACCEPT_EXAMPLES = [("let `status --check` pass after an outage", "paxos archive accept-gaps")]
_ACCESS_HINT = "Run this on a node's machine, as its user and with its variables."


@click.group(cls=GroupWithExamples, examples=[*_TAKE_OVER_EXAMPLES, *_ACCEPT_EXAMPLES])
def archive() -> None:
    """Take over the archive, or accept its gaps.

    Both commands write to the archive themselves, so run them with a node's credentials for it.

    The leader uploads the log about once a second. If it has not uploaded a write after 3 s,
    another node does, so the archive stays at most 5 s behind, even through a failover. A snapshot
    follows each deployment, so that restoring a later time needs only the new code.

    With a retention of 7 days, the archive keeps the newest snapshot that is at least 7 days old,
    and everything after it. Age is the time that the cluster has run, so a wrong clock deletes
    nothing.

    Uploads to a directory stop while it has less than 1 GiB free. If its volume is not mounted, the
    nodes report that, and write nothing into the empty mount point.

    An S3 provider must support `start-after` in ListObjectsV2, because the end of each listing is
    confirmed: one that is cut short would restore too little. A restore needs only to list and get.
    But a location counts as empty only if a temporary object, zz-listing-probe-*, can be written
    there and is listed.
    """


@archive.command("take-over", cls=CommandWithExamples, examples=_TAKE_OVER_EXAMPLES)
@client_options
def take_over(target: Target) -> None:
    """Make this cluster the only one that writes its archive.

    Only nodes with the archive's current owner key write to it. A node's key is valid only in its
    own directory and at its own address, so a copy of the data directories uploads nothing. Members
    pass the key to each other, so a failover, a new node or the move of one node needs no step.

    A cluster that has moved as a whole looks like a copy, and stops archiving until you run this.
    So does a cluster of one with a new URL or disk, and a cluster whose secret was replaced without
    a rotation. If the archive has disappeared, this starts it again.

    If the archive has an owner, the command first watches it for 150 s, and refuses if that
    deployment is still running. It cannot tell a move from a copy whose original is stopped, has no
    leader or cannot reach the archive.

    The store must enforce conditional puts, as S3 does. Otherwise two deployments that start
    together could both write, and `paxos status` warns about that.

    A block-level clone of a disk that runs at the same addresses has a valid key until the original
    has run for two more minutes. A clone that starts sooner can take over the archive, and the
    original then reports that.
    """
    files = _open(target)
    status = _wait_until(target, lambda s: s["error"] or s["has_conditional_puts"] is not None)
    if _needs_take_over(status["error"]):
        _refuse_running_owner(files)
        key = int(status["next_key"])
        _change(lambda: admin.take_over(files, key))
        _wait_until(target, lambda s: not _needs_take_over(s["error"]))
    elif status["is_failing"]:
        raise CommandError(Exit.REFUSED, f"archiving fails for another reason: {status['error']}")
    if target.json:
        print_json({"location": files.location})
    else:
        print_line(f"this cluster owns {files.location}")


@archive.command("accept-gaps", cls=CommandWithExamples, examples=_ACCEPT_EXAMPLES)
@client_options
def accept_gaps(target: Target) -> None:
    """Stop reporting the times that the archive is now known to lack.

    A gap fails `paxos status --check` until it expires or you accept it. Those times still cannot
    be restored, and a later gap is reported again.

    The leader checks every minute that the files for the latest state exist, and slowly rereads the
    archive. If a file is corrupt or missing, it uploads a new snapshot. The times that needed the
    lost file remain a gap.
    """
    files = _open(target)
    gaps = [[*map(timestamp_text, gap)] for gap in _change(lambda: admin.accept_gaps(files))]
    _wait_until(target, lambda status: not any(gap in status["gaps"] for gap in gaps))
    if target.json:
        print_json({"location": files.location, "gaps": gaps})
    else:
        for line in [f"accepted the gap from {a} to {b}" for a, b in gaps] or ["there is no gap"]:
            print_line(line)


def _needs_take_over(error: str) -> bool:
    return isinstance(parse_refusal(error), ArchiveNotOwned)


def _refuse_running_owner(files: ClusterArchive) -> None:
    notice = f"waiting {intervals.OWNER_SILENCE_S:g} s to see that the archive's owner has stopped"
    if _change(lambda: admin.is_owner_running(files, lambda: warn(notice))):
        raise CommandError(
            Exit.REFUSED,
            f"refused: another deployment of this cluster is running, and owns {files.location}",
            "If this is a copy, give it its own archive with `paxos policy --archive`. If the"
            " cluster has moved, stop the old deployment first.",
        )


def _fetch(target: Target) -> tuple[str, dict[str, Any]]:
    """Return the cluster's ID, and the archive's status on its leader."""
    document = cluster_document(target.cluster, run(fetch_statuses, target))
    leader = next((each for each in document["nodes"] if each["role"] == "leader"), None)
    if leader is None:
        raise CommandError(Exit.UNREACHABLE, "no leader responded", "See `paxos status`.")
    if "next_key" not in (leader["archive"] or {}):
        hint = "Set PAXOS_ARCHIVE, and run this release on every node."
        raise CommandError(Exit.REFUSED, "the leader has no archive with an owner", hint)
    return document["cluster_id"], leader["archive"]


def _open(target: Target) -> ClusterArchive:
    cluster, status = _fetch(target)
    location = parse_archive(status["location"]).location  # checks that obstore is installed
    store = open_store(f"{location}/{cluster}", is_patient=False)
    return ClusterArchive(location, cluster, store)


def _change(change: Callable[[], Any]) -> Any:
    try:
        return change()
    except HistoryUnavailable as error:
        raise CommandError(Exit.UNREACHABLE, str(error), _ACCESS_HINT) from error


def _wait_until(target: Target, condition: Callable[[dict[str, Any]], object]) -> dict[str, Any]:
    deadline = time.monotonic() + target.timeout_s
    while not condition(status := _fetch(target)[1]):
        if time.monotonic() > deadline:
            raise CommandError(
                Exit.REFUSED, "the leader's view of the archive has not changed", _ACCESS_HINT
            )
        time.sleep(intervals.POLL_INTERVAL_S)
    return status
