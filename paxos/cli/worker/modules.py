"""Loading the task functions of the modules that ``paxos worker`` is given."""

from __future__ import annotations

import importlib
import os
import sys
import traceback
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from types import ModuleType

from paxos.cli.exits import CommandError, Exit
from paxos.tasks.handlers import background_loop, collect_task_functions, make_handler
from statemachines.worker.handlers import Handler


@contextmanager
def module_handlers(names: Sequence[str], slots: int) -> Iterator[dict[str, Handler]]:
    """Import modules as ``python -m`` would, and provide the handlers of their tasks."""
    sys.path.insert(0, os.getcwd())
    modules = [_load(name) for name in names]
    try:
        functions = collect_task_functions(modules)
    except ValueError as error:
        raise CommandError(Exit.USAGE, str(error)) from error
    with background_loop() as loop:
        yield {each.kind: make_handler(each, loop, slots) for each in functions}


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
