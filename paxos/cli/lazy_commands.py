"""Import of a command on first use, which keeps the startup of the command line short."""

from __future__ import annotations

import gc
import importlib
import sys
from types import ModuleType

import click

_SERVER_MODULES = ("paxos.cli.cluster.serve", "paxos.cli.cluster.edge", "paxos.cli.cluster.gateway")


def load_command(location: str) -> click.Command:
    """Import and return the command at ``module:attribute``."""
    module, _, attribute = location.partition(":")
    try:
        command = getattr(_import_command(module), attribute)
    except Exception:
        _explain_unsupported_system()
        raise
    assert isinstance(command, click.Command)
    return command


def _explain_unsupported_system() -> None:
    from paxos.cli.exits import CommandError, Exit
    from paxos.support.platforms import PlatformUnsupported, check_operating_system

    try:
        check_operating_system()
    except PlatformUnsupported as error:
        raise CommandError(Exit.USAGE, str(error)) from None


def _import_command(module: str) -> ModuleType:
    """Import a command's module, and exempt what it loads from garbage collection.

    Modules live until the process exits, and scanning them slows a short command noticeably.
    """
    if module in sys.modules or not gc.isenabled():
        return importlib.import_module(module)
    gc.disable()
    try:
        if module in _SERVER_MODULES:
            _import_structlog_without_rich()
        return importlib.import_module(module)
    finally:
        gc.freeze()
        gc.enable()


def _import_structlog_without_rich() -> None:
    """Import structlog as if rich were not installed, which saves a tenth of a server's start.

    structlog loads rich and Pygments to draw tracebacks, but our logs print them as plain text.
    """
    if "rich" in sys.modules:
        return
    sys.modules["rich"] = None  # type: ignore[assignment]  # makes ``import rich`` fail
    try:
        importlib.import_module("structlog")
    finally:
        del sys.modules["rich"]
