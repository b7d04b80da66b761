"""The data directory lock excludes other processes: locally, across machines and after a fork."""

from __future__ import annotations

import errno
import fcntl
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from paxos.storage.base import DirectoryInUse, StorageError
from paxos.storage.lock import LOCK_NAME, hold, holder

real_fcntl, real_flock = fcntl.fcntl, fcntl.flock


@pytest.fixture
def copies(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[int]]:
    """Copies of all that is opened, as a forked child has them."""
    made: list[int] = []
    real_open = os.open

    def copied(*arguments: object, **options: object) -> int:
        descriptor = real_open(*arguments, **options)
        made.append(os.dup(descriptor))
        return descriptor

    monkeypatch.setattr(os, "open", copied)
    yield made
    for descriptor in made:
        os.close(descriptor)


def test_directory_is_free_once_released_although_a_forked_child_has_the_descriptors(
    tmp_path: Path, copies: list[int]
) -> None:
    lock = hold(tmp_path)
    assert len(copies) == 2
    lock.release()
    hold(tmp_path).release()


def test_machine_that_keeps_the_directory_lock_to_itself_is_kept_out_by_the_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a network file system, a directory lock is local to each machine."""
    monkeypatch.setattr(fcntl, "flock", lambda *_: None)
    lock = hold(tmp_path)
    assert holder(tmp_path) == os.getpid()
    with pytest.raises(DirectoryInUse, match=f"process {os.getpid()} is using"):
        hold(tmp_path)
    (tmp_path / LOCK_NAME).read_bytes()  # closing another descriptor does not release the lock
    with pytest.raises(DirectoryInUse):
        hold(tmp_path)
    (tmp_path / LOCK_NAME).write_text("")  # a process on another machine has no local PID
    with pytest.raises(DirectoryInUse, match="on this machine or another"):
        hold(tmp_path)
    lock.release()
    assert list(tmp_path.iterdir()) == []
    hold(tmp_path).release()


def test_file_that_was_removed_before_it_was_locked_holds_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / LOCK_NAME
    removals = [path.unlink, lambda: (path.unlink(), path.touch())]

    def late(descriptor: int, command: int, argument: bytes) -> object:
        if removals:
            removals.pop()()
        return real_fcntl(descriptor, command, argument)

    monkeypatch.setattr(fcntl, "fcntl", late)
    monkeypatch.setattr(fcntl, "flock", lambda *_: None)
    lock = hold(tmp_path)
    assert removals == []
    with pytest.raises(DirectoryInUse):
        hold(tmp_path)
    lock.release()


@pytest.mark.parametrize("error", [errno.ENOLCK, errno.EOPNOTSUPP])
def test_file_system_without_locks_is_refused_with_the_way_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: int
) -> None:
    def refuse(*_: object) -> None:
        raise OSError(error, os.strerror(error))

    monkeypatch.setattr(fcntl, "fcntl", refuse)
    with pytest.raises(StorageError, match=r"cannot be locked.*use a local disk"):
        hold(tmp_path)


def test_kernel_without_locks_of_open_files_locks_the_file_otherwise(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def unknown(*_: object) -> None:
        raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))

    def only_files(descriptor: int, operation: int) -> None:
        if not os.path.samestat(os.fstat(descriptor), tmp_path.stat()):
            real_flock(descriptor, operation)

    monkeypatch.setattr(fcntl, "fcntl", unknown)
    monkeypatch.setattr(fcntl, "flock", only_files)
    lock = hold(tmp_path)
    with pytest.raises(DirectoryInUse):
        hold(tmp_path)
    lock.release()
    hold(tmp_path).release()
