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
        # Not ``warn``: with warnings as errors, a test of an earlier release would start to fail.
        warnings.showwarning(UserWarning(text), UserWarning, str(log), 0)
    return report
