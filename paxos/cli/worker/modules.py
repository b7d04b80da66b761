"""Loading the task functions of the modules that ``paxos worker`` is given."""

from __future__ import annotations

import asyncio
import importlib
import os
import sys
import traceback
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from types import ModuleType
from typing import Any

from paxos.cli.exits import CommandError, Exit
from paxos.cli.worker.clients import process_client
from paxos.cli.worker.processes import open_process_pool
from paxos.tasks.attempt import Result, RunningTask, background_loop, owning_threads
from paxos.tasks.functions import TaskFunction
from paxos.tasks.handlers import Runner, collect_task_functions, make_handler, run_in_this_process
from paxos.tasks.signals import reset_signals_after_fork
from statemachines.worker.handlers import Handler, Work


class TaskModules:
    """Modules, imported as ``python -m`` would, and their task functions."""

    def __init__(self, names: Sequence[str]) -> None:
        sys.path.insert(0, os.getcwd())
        modules = [_load(name) for name in names]
        self._names = [module.__name__ for module in modules]
        try:
            self.functions = collect_task_functions(modules)
        except ValueError as error:
            raise CommandError(Exit.USAGE, str(error)) from error

    @asynccontextmanager
    async def open_handlers(
        self, processes: int | None, suspend_limit_s: float, tasks_per_child: int | None = None
    ) -> AsyncIterator[dict[str, Handler]]:
        """Provide handlers that run the functions in child processes, or else in this one."""
        async with AsyncExitStack() as stack:
            runner: Runner
            if processes:
                pool = open_process_pool(self._names, processes, suspend_limit_s, tasks_per_child)
                runner = (await stack.enter_async_context(pool)).run
            else:
                reset_signals_after_fork()
                runner = partial(_run_in_threads, stack.enter_context(background_loop()))
            yield {each.kind: make_handler(each, runner, process_client) for each in self.functions}


async def _run_in_threads(
    loop: asyncio.AbstractEventLoop,
    function: TaskFunction[..., Any],
    work: Work,
    attempt: RunningTask,
    on_start: Callable[[], None],
) -> Result:
    with owning_threads(attempt):
        return await run_in_this_process(loop, function, work, attempt, on_start)


def _load(name: str) -> ModuleType:
    if name.endswith(".py"):
        name = os.path.relpath(name).removesuffix(".py").replace(os.sep, ".")
    missing = CommandError(
        Exit.USAGE,
        f"no module named {name!r}",
        "Give a name like myapp.tasks, and start the worker in the directory that contains myapp.",
    )
    if not all(name.split(".")):
        raise missing
    try:
        return importlib.import_module(name)
    except Exception as error:  # application code can raise anything on import
        if isinstance(error, ModuleNotFoundError) and f"{name}.".startswith(f"{error.name}."):
            raise missing from error
        frames = [f for f in traceback.extract_tb(error.__traceback__) if f.name == "<module>"]
        location = f" ({frames[-1].filename}, line {frames[-1].lineno})" if frames else ""
        raise CommandError(
            Exit.USAGE, f"cannot import {name}: {type(error).__name__}: {error}{location}"
        ) from error
