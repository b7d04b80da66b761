"""The part of ``paxos member update --url`` that runs on a moved node's own directory.

A node opens a file copy of its log only on an operator's word, and a node with a peer list needs
the same word at a new URL. The command leaves it in the directory, because a cluster whose nodes
have all moved has no leader to take it.
"""

from __future__ import annotations

from pathlib import Path

from paxos.cli.admin_common import translate_admin_errors
from paxos.cli.connect import fetch_statuses, run
from paxos.cli.options import Target
from paxos.cli.output import warn
from paxos.formation.directory import HOME_FILE, MOVED_TO_FILE
from paxos.formation.messages import FormatInvalid, Home, decode_home
from paxos.net.urls import address
from paxos.operations.membership_plans import PlanRefused
from paxos.storage.base import Identity
from paxos.storage.disk import write_atomically
from paxos.storage.end_mark import (
    accept_file_copy,
    find_original,
    is_current_copy,
    is_file_copy,
    retire_original,
)
from paxos.storage.lock import read_holder_pid


def confirm_move(target: Target, node: int, url: str) -> bool:
    """Let the log of ``node`` open at ``url``, if it is next to the target's cluster file.

    Returns:
        Whether nothing is left to do, because the URL is not new or the node tells the cluster
        itself. Otherwise, the caller asks the leader.

    Raises:
        CommandError: The directory is a copy, or cannot be written.
    """
    file = target.file
    if file is None or node not in file.urls:
        return False
    log = file.data_directory(node)
    has_home = (log / HOME_FILE).exists()
    with translate_admin_errors():
        is_copy = is_file_copy(log, file.identity(node))
    if not (has_home or is_copy):
        return False
    is_running = read_holder_pid(log) is not None
    is_waiting = not is_running and read_holder_pid(file.path.parent) is not None
    # A waiting node checks for its original itself. The file's URLs may be those of that original.
    responses = [] if is_running or is_waiting else run(fetch_statuses, target)
    documents = {each.url: each.document for each in responses if each.document}
    with translate_admin_errors():
        home = _read_home(log / HOME_FILE) if has_home else Home(file.urls[node])
        originals = [home.original, *(u for u, each in documents.items() if each["node"] == node)]
        if original := next(filter(None, originals), ""):
            raise PlanRefused(
                f"{file.path.parent} is a copy of node {node}, which was running at {original}",
                "A copy lacks the latest votes. To move a node, stop it first, and then move its"
                " directory. To change the URL of a running node, give --endpoints."
                + bool(home.original)
                * f" If the other one was the copy, delete {log / HOME_FILE}.",
            )
        if is_copy:
            _take_place_of_original(log, file.identity(node))
        if address(url) == address(home.url):
            (log / MOVED_TO_FILE).unlink(missing_ok=True)
            return is_copy
        if not has_home:
            return False
        write_atomically(
            log / MOVED_TO_FILE,
            [f"{url}\n".encode()],
            mode=0o644,  # the node may run as another user
            temp_name=f"{MOVED_TO_FILE}.new",  # a node that starts meanwhile deletes *.tmp
        )
    has_leader = any(each["role"] == "leader" for each in documents.values())
    is_taken = any(address(each.url) == address(url) and each.node != node for each in responses)
    return not is_running and (is_taken or not has_leader)


def _take_place_of_original(log: Path, identity: Identity) -> None:
    """Let a copy vote instead of its original, which lacks every later vote."""
    reason = ""
    try:
        if original := find_original(log, identity):
            if read_holder_pid(original) or not is_current_copy(log, original, identity):
                raise PlanRefused(
                    f"{log} is an outdated copy of {original}, which has run since",
                    "A copy lacks the latest votes. Stop the node, and copy its directory again.",
                )
            retire_original(original, identity)
    except OSError as error:  # its disk may be failing, which is a reason to move
        original, reason = None, f" ({error})"
    accept_file_copy(log, identity)
    if original is None:
        warn(
            f"the original of {log} cannot be retired from here{reason}",
            "yellow",
            "If it still exists, also below a mount point, delete it before you start the node.",
        )


def _read_home(path: Path) -> Home:
    try:
        return decode_home(path.read_text("utf-8", "replace"))
    except FormatInvalid as error:
        raise PlanRefused(
            f"{path} is corrupt ({error})", "Start the node, which rewrites it."
        ) from error
