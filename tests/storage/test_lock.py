"""The data directory lock excludes other processes: locally, across machines and after a fork."""

from __future__ import annotations

import errno
import fcntl
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from paxos.storage.base import DirectoryInUse, StorageError
from paxos.storage.lock import LOCK_NAME, acquire_lock, read_holder_pid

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


def test_release_unlocks_even_if_a_forked_child_has_the_descriptors(
    tmp_path: Path, copies: list[int]
) -> None:
    lock = acquire_lock(tmp_path)
    assert len(copies) == 2
    lock.release()
    acquire_lock(tmp_path).release()


def test_lock_file_excludes_others_if_directory_locks_are_not_shared(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a network file system, a directory lock is local to each machine."""
    monkeypatch.setattr(fcntl, "flock", lambda *_: None)
    lock = acquire_lock(tmp_path)
    assert read_holder_pid(tmp_path) == os.getpid()
    with pytest.raises(DirectoryInUse, match=f"process {os.getpid()} is using"):
        acquire_lock(tmp_path)
    (tmp_path / LOCK_NAME).read_bytes()  # closing another descriptor does not release the lock
    with pytest.raises(DirectoryInUse):
        acquire_lock(tmp_path)
    (tmp_path / LOCK_NAME).write_text("")  # a process on another machine has no local PID
    with pytest.raises(DirectoryInUse, match="on this machine or another"):
        acquire_lock(tmp_path)
    lock.release()
    assert list(tmp_path.iterdir()) == []
    acquire_lock(tmp_path).release()


def test_lock_is_retried_if_the_lock_file_is_removed_concurrently(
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
    lock = acquire_lock(tmp_path)
    assert removals == []
    with pytest.raises(DirectoryInUse):
        acquire_lock(tmp_path)
    lock.release()


@pytest.mark.parametrize("error", [errno.ENOLCK, errno.EOPNOTSUPP])
def test_file_system_without_locks_is_rejected_with_a_hint(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: int
) -> None:
    def refuse(*_: object) -> None:
        raise OSError(error, os.strerror(error))

    monkeypatch.setattr(fcntl, "fcntl", refuse)
    with pytest.raises(StorageError, match=r"cannot be locked.*use a local disk"):
        acquire_lock(tmp_path)


def test_lock_falls_back_to_flock_without_ofd_locks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def unknown(*_: object) -> None:
        raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))

    def only_files(descriptor: int, operation: int) -> None:
        if not os.path.samestat(os.fstat(descriptor), tmp_path.stat()):
            real_flock(descriptor, operation)

    monkeypatch.setattr(fcntl, "fcntl", unknown)
    monkeypatch.setattr(fcntl, "flock", only_files)
    lock = acquire_lock(tmp_path)
    with pytest.raises(DirectoryInUse):
        acquire_lock(tmp_path)
    lock.release()
    acquire_lock(tmp_path).release()


@pytest.mark.skipif(not hasattr(fcntl, "F_OFD_GETLK"), reason="only OFD locks can be queried")
def test_copy_of_a_locked_directory_has_no_holder(tmp_path: Path) -> None:
    original = tmp_path / "original"
    original.mkdir()
    lock = acquire_lock(original)
    copy = shutil.copytree(original, tmp_path / "copy")
    assert (read_holder_pid(original), read_holder_pid(copy)) == (os.getpid(), None)
    lock.release()
