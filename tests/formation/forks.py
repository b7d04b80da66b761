"""``paxos`` processes from a fork server, because imports would take most of the time."""

from __future__ import annotations

import atexit
import multiprocessing
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from importlib import import_module
from itertools import count
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any

from paxos.cli.program import main
from paxos.formation import files

CRASHED = 77

_PRELOADED = (
    *(__name__, "paxos.cli.cluster.serve", "paxos.cluster.startup", "paxos.storage.segments"),
    *("statemachines.edge_config", "statemachines.task_log"),
)


def fork(
    words: Sequence[str],
    environment: Mapping[str, str],
    log: Path,
    crash_after: int = 0,
    timers: Mapping[str, float] | None = None,
) -> BaseProcess:
    """Start ``paxos``. It dies after ``crash_after`` durable writes of formation, unless 0.

    ``timers`` replaces constants of ``paxos.formation``, such as ``member_rules.PROBATION_S``.
    """
    log.write_bytes(b"")
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(list(_PRELOADED))
    process = context.Process(
        target=_run, args=(words, environment, log, crash_after, timers or {})
    )
    process.start()
    return process


def _run(
    words: Sequence[str],
    environment: Mapping[str, str],
    log: Path,
    writes: int,
    timers: Mapping[str, float],
) -> None:
    with log.open("ab") as file:
        os.dup2(file.fileno(), 1)
        os.dup2(file.fileno(), 2)
    if "PYTHONSAFEPATH" in environment:  # it selects another release
        os.execve(sys.executable, [sys.executable, "-m", "paxos.cli", *words], environment)
    os.environ.update(environment)
    for timer, seconds in timers.items():
        module_name, name = timer.split(".")
        module = import_module(f"paxos.formation.{module_name}")
        assert hasattr(module, name), f"there is no timer {timer}"
        setattr(module, name, seconds)
    numbers = count(1)

    def crashing(method: Callable[..., None]) -> Callable[..., None]:
        def call(*arguments: Any) -> None:
            method(*arguments)
            if next(numbers) == writes:
                os._exit(CRASHED)

        return call

    for name in ("write", "rename", "remove", "create_log"):
        setattr(files._RealFileSystem, name, crashing(getattr(files._RealFileSystem, name)))
    sys.argv = ["paxos", *words]
    try:
        main()
    finally:
        # A forked process skips the exit handlers, one of which flushes a node's last lines.
        atexit._run_exitfuncs()
