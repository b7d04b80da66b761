"""Shorter periods and a smaller disk, so that a run reaches in minutes what takes users days."""

from __future__ import annotations

import os
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any

CONSTANTS: dict[str, dict[str, float]] = {
    # This must outlast the archive's retention, or a site could not resend after a restore.
    "statemachines.config_copy.send_queue": {"RETENTION_US": 300 * 10**6},
    "statemachines.typed.store.index_cache": {"ENTRIES_MIN": 1},
    "paxos.archive.settings": {"RETENTION_US_MIN": 1},
    "paxos.archive.intervals": {"CHECK_INTERVAL_S": 15, "AUDIT_INTERVAL_S": 30},
    "paxos.formation.member_rules": {"PROBATION_S": 1},
    "paxos.edge.follower": {"RETRY_MAX_S": 2},
    "paxos.edge.sender": {"RETRY_MAX_S": 2},
}
"""The values that replace the library's, by module, lower layers first."""

SMALL_DISK_VARIABLE = "SHOP_SMALL_DISK"
SMALL_DISK_BYTES = 120 * 2**20


def shorten_constants() -> None:
    """Apply ``CONSTANTS``. Call it before other modules import their values."""
    for module_name, values in CONSTANTS.items():
        try:
            module = import_module(module_name)
        except ModuleNotFoundError as error:
            if error.name != module_name:
                raise
            continue  # the previous release lacks this feature
        for name, value in values.items():
            if not hasattr(module, name):
                raise AttributeError(f"{module_name} has no {name}; update {__name__}.CONSTANTS")
            setattr(module, name, value)


def shrink_disk() -> None:
    """Report free space as if the directory in ``SMALL_DISK_VARIABLE`` were a small file system.

    Mounting a real one needs privileges. Unlike there, a write beyond the size succeeds.
    """
    if not (directory := os.environ.get(SMALL_DISK_VARIABLE)):
        return
    real_statvfs = os.statvfs

    def statvfs(path: Any) -> os.statvfs_result:
        free = max(0, SMALL_DISK_BYTES - _used_bytes(Path(directory)))
        return os.statvfs_result((1, 1, SMALL_DISK_BYTES, free, free, *real_statvfs(path)[5:]))

    os.statvfs = statvfs


def _used_bytes(directory: Path) -> int:
    total = 0
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):  # the edge has just deleted it
            total += path.stat().st_size
    return total
