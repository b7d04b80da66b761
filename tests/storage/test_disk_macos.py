"""On macOS, files and directories need ``F_FULLFSYNC`` to flush the drive's cache."""

from __future__ import annotations

import fcntl
import os
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from paxos.cluster import write_durably
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.records import AcceptedRecord
from paxos.core.consensus.value import Value
from paxos.storage.base import Identity
from paxos.storage.disk import RealDisk
from paxos.storage.segment_format import BLOCK_BYTES
from paxos.storage.segments import create, open_segments
from paxos.testing.snapshot_checks import save

FULL_SYNC = 51
"""The value of ``F_FULLFSYNC`` on macOS."""

real_fcntl = fcntl.fcntl


class Recording(RealDisk):
    """A macOS disk that records which renames are not yet durable."""

    def __init__(self, unsafe: set[Path]) -> None:
        super().__init__()
        self.flags = None
        self._unsafe = unsafe

    def rename(self, old: Path, new: Path) -> None:
        super().rename(old, new)
        self._unsafe.add(new.parent)


@pytest.fixture
def unsafe(monkeypatch: pytest.MonkeyPatch) -> set[Path]:
    """Directories with a new name that is only in the drive's cache."""
    found: set[Path] = set()

    def recorded(descriptor: int, command: int, argument: bytes | int = 0) -> object:
        if command != FULL_SYNC:
            return real_fcntl(descriptor, command, argument)
        found.discard(Path(os.readlink(f"/proc/self/fd/{descriptor}")))
        return 0

    def too_little(descriptor: int) -> None:
        pytest.fail(f"fsync of {os.readlink(f'/proc/self/fd/{descriptor}')}")

    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", FULL_SYNC, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", recorded)
    monkeypatch.setattr(os, "fsync", too_little)
    monkeypatch.setattr(os, "fdatasync", too_little)
    return found


@pytest.mark.skipif(not Path("/proc/self/fd").exists(), reason="only Linux tells what is synced")
def test_new_segments_and_snapshots_use_fullfsync_on_their_directory(
    tmp_path: Path, unsafe: set[Path]
) -> None:
    disk, directory = Recording(unsafe), tmp_path / "node"
    create(directory, Identity("c0ffee", 3, 99), disk=disk)
    assert unsafe == set()
    log = open_segments(directory, disk=disk, segment_bytes=4 * BLOCK_BYTES)
    log.load()
    assert unsafe == set()
    for slot in range(1, 9):
        log.append([AcceptedRecord(Ballot(1, 1), slot, Value(0, bytes(range(1, 256)) * 20))])
        log.sync()
        assert unsafe == set()
    save(log, 5)
    assert unsafe == set()
    log.close()
    assert len(_segments(directory)) > 4


@pytest.mark.skipif(not Path("/proc/self/fd").exists(), reason="only Linux tells what is synced")
def test_cluster_file_is_written_with_fullfsync(tmp_path: Path, unsafe: set[Path]) -> None:
    unsafe.add(tmp_path)
    write_durably(tmp_path / "cluster.toml", "text")
    assert unsafe == set()


def _segments(directory: Path) -> Sequence[Path]:
    return sorted(directory.glob("segment-*.log"))
