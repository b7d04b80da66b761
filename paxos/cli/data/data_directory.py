"""The ``DATA_DIR`` argument of the commands that read one node's files."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from paxos.storage.directory import find_logs


class DataDirectory(click.Path):
    """A data directory, or the ``--data`` directory of a node, which holds it as ``node-N``."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Path:
        """Return the directory that contains the log."""
        path = Path(str(super().convert(value, param, ctx)))
        logs = find_logs(path)
        if not logs:
            return path
        if len(logs) > 1:
            self.fail(f"{path} holds several nodes; name one, such as {logs[0]}", param, ctx)
        return logs[0]
