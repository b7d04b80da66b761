"""Import of a command on first use, which keeps the startup of the command line short."""

from __future__ import annotations

import gc
import importlib
import sys
from types import ModuleType

import click


def load_command(location: str) -> click.Command:
    """Import and return the command at ``module:attribute``."""
    module, _, attribute = location.partition(":")
    command = getattr(_import_command(module), attribute)
    assert isinstance(command, click.Command)
    return command


def _import_command(module: str) -> ModuleType:
    """Import a command's module, and exempt what it loads from garbage collection.

    Modules live until the process exits, and scanning them slows a short command noticeably.
    """
    if module in sys.modules or not gc.isenabled():
        return importlib.import_module(module)
    gc.disable()
    try:
        return importlib.import_module(module)
    finally:
        gc.freeze()
        gc.enable()
