"""The replay check: runs the current code over a copy of a node's data directory.

It finds changes to a state machine that would alter what the cluster has already acknowledged.
See docs/develop/changing-code.md.
"""

from __future__ import annotations

import os
import warnings
from collections.abc import Callable, Mapping
from pathlib import Path

from paxos.core.state_machine import StateMachine
from paxos.replay.check import (
    NothingToReplay,
    ReplayDiffers,
    ReplayFailed,
    ReplayReport,
    check_data_directory,
)
from paxos.storage.base import WrongIdentity
from paxos.storage.directory import find_logs

__all__ = ["NothingToReplay", "ReplayDiffers", "ReplayFailed", "ReplayReport", "check_replay"]


def check_replay(
    directory: str | os.PathLike[str],
    machines: Mapping[str, StateMachine | Callable[[], StateMachine]],
) -> ReplayReport:
    """Replay a node's log, compare results and states with the recorded ones, and run migrations.

    A command passes if it returns the same result, stores the same data and enqueues the same
    tasks. It must also add keys to a dictionary or ``SortedMap`` in the same order as before. Like
    an upgrade test, the check warns if a migration leaves a field at its default everywhere, or
    shrinks a collection. Nested collections are added up: all ``lines`` of all ``orders`` count as
    one.

    The check has these limits:

    - It sees only the commands that are still in the log. For example, it finds a broken check for
      duplicates only if the log contains a rejected duplicate.
    - It does not compare queries, or the text of a ``CommandFailed``.
    - Only a ``typed.State`` has a checksum of each command's changes. For any other state, a node
      records a checksum of the whole: at a clean shutdown, and about once a second while the state
      is at most 128 KiB. After a crash with a larger state, only results are compared.
    - A power failure, unlike SIGKILL, can lose the last recorded results.

    **At startup**, a node makes the same check. It enforces the results that it was free to send:
    confirmed ones, and all of them while confirmation was inactive. So faulty code that was
    outvoted does not keep the correct code from starting. It enforces a checksum of the whole state
    once the run that recorded it has lasted a minute. In a new cluster, a node that has voted on
    every command does so at once.

    For a ``typed.State`` on the default storage, that check is part of the node's own replay, and
    only a node that was killed needs a copy of the state. In all other cases, the node replays its
    log twice, which roughly doubles its startup time. In between, it resets a hand-written machine
    with ``restore``. So it refuses to start if ``restore`` keeps a part of the old state, or if
    ``snapshot`` depends on the order of a set.

    Args:
        directory: A node's data directory, or a copy of it. It is only read.
        machines: The state machines by name, as factories or new instances. The built-in ones can
            be left out.

    Returns:
        What was checked. Print it for a summary. Its warnings also appear in that of pytest.

    Raises:
        ReplayDiffers: A result or a state differs, or the code cannot run the log or a migration.
        NothingToReplay: The directory has no command that can be checked.
        StorageError: The path is not a data directory, or is corrupt.
    """
    __tracebackhide__ = True
    instances = {
        name: each if isinstance(each, StateMachine) and not isinstance(each, type) else each()
        for name, each in machines.items()
    }
    log, *others = find_logs(Path(directory)) or [Path(directory)]
    if others:
        raise WrongIdentity(f"{directory} holds several nodes; name one, such as {log}")
    report = check_data_directory(log, instances)
    for text in report.warnings:
        # Not ``warn``: these are guesses, and must not fail a test that has warnings as errors.
        warnings.showwarning(UserWarning(text), UserWarning, str(log), 0)
    return report
