"""The file operations of formation. Each is durable when it returns."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Protocol

from paxos.cluster import FILE_NAME, ClusterFile, create_data_directory, load
from paxos.core.config import Configuration
from paxos.core.ids import NodeId
from paxos.storage.base import DataDamaged, StorageError
from paxos.storage.disk import (
    TEMPORARY_SUFFIX,
    RealDisk,
    fsync_directory,
    rename_durably,
    write_atomically,
)
from paxos.storage.end_mark import forbid_other_locations, is_file_copy
from paxos.support.directory_pin import DirectoryPin


class NodeFileSystem(Protocol):
    """The contents of a node's directory, by relative name. The simulator has its own."""

    def is_in_place(self) -> bool:
        """Whether the path still leads to the directory that was locked."""

    def names(self) -> list[str]:
        """Return the directory's entries, sorted."""

    def exists(self, name: str) -> bool:
        """Return whether a file or directory exists."""

    def read(self, name: str) -> str:
        """Return a file's text."""

    def load(self) -> ClusterFile:
        """Read and validate ``cluster.toml``."""

    def write(self, name: str, text: str) -> None:
        """Create or replace a file atomically."""

    def write_with_id(self, name: str, make_text: Callable[[str], str]) -> None:
        """Like ``write``, for a text that depends on the new file's ID."""

    def file_id(self, name: str) -> str:
        """Return what a rename of a file keeps, and a copy does not."""

    def rename(self, old: str, new: str) -> None:
        """Rename a file or directory atomically."""

    def remove(self, name: str) -> None:
        """Delete a file, or a directory and its contents."""

    def create_log(self, file: ClusterFile, node: NodeId, name: str) -> None:
        """Create the data directory of ``node`` under ``name``. A crash may leave it incomplete."""

    def read_configuration(self, file: ClusterFile, node: NodeId) -> Configuration | None:
        """Return the latest configuration in the log of ``node``, or None if it is unreadable."""

    def is_file_copy(self, file: ClusterFile, node: NodeId) -> bool:
        """Whether the log of ``node`` is a copy that no operator has confirmed."""

    def describe_damage(self, file: ClusterFile, node: NodeId) -> str:
        """Return where the log of ``node`` is corrupt, or "" if it is intact."""


@contextmanager
def open_locked_directory(directory: Path) -> Iterator[NodeFileSystem]:
    """Create a directory if it is absent, and lock it for the duration of the context.

    Raises:
        StorageError: The directory is in use, or cannot be written.
    """
    disk = RealDisk()
    with wrap_storage_errors(directory):
        disk.make_directory(directory)
        lock = disk.lock(directory)
    try:
        with wrap_storage_errors(directory):
            # A killed process may have renamed a file without making the new name durable.
            fsync_directory(directory)
        yield _RealFileSystem(directory)
    finally:
        lock.release()


class _RealFileSystem:
    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._pin = DirectoryPin(directory)

    def is_in_place(self) -> bool:
        with wrap_storage_errors(self._directory):
            return self._pin.is_in_place

    def names(self) -> list[str]:
        with wrap_storage_errors(self._directory):
            return sorted(os.listdir(self._directory))

    def exists(self, name: str) -> bool:
        # Only absence counts: a failing disk must not look like a lost one.
        with wrap_storage_errors(self._directory / name):
            try:
                (self._directory / name).stat()
            except FileNotFoundError, NotADirectoryError:
                return False
        return True

    def read(self, name: str) -> str:
        with wrap_storage_errors(self._directory / name):
            return (self._directory / name).read_text(encoding="utf-8", errors="replace")

    def load(self) -> ClusterFile:
        return load(self._directory / FILE_NAME)

    def write(self, name: str, text: str) -> None:
        self._write(name, [text.encode()])

    def write_with_id(self, name: str, make_text: Callable[[str], str]) -> None:
        def chunks() -> Iterator[bytes]:  # runs once the temporary file exists
            yield make_text(self.file_id(name + TEMPORARY_SUFFIX)).encode()

        self._write(name, chunks())

    def _write(self, name: str, chunks: Iterable[bytes]) -> None:
        with wrap_storage_errors(self._directory / name):
            self._pin.check()
            write_atomically(self._directory / name, chunks)

    def file_id(self, name: str) -> str:
        with wrap_storage_errors(self._directory / name):
            return " ".join(map(str, RealDisk().file_id(self._directory / name)))

    def rename(self, old: str, new: str) -> None:
        with wrap_storage_errors(self._directory / old):
            self._pin.check()
            rename_durably(self._directory / old, self._directory / new)

    def remove(self, name: str) -> None:
        path = self._directory / name
        with wrap_storage_errors(path):
            self._pin.check()
            if path.is_dir():
                shutil.rmtree(path)
            else:
                path.unlink()
            fsync_directory(path.parent)

    def create_log(self, file: ClusterFile, node: NodeId, name: str) -> None:
        entry = replace(file.node(node), data=name)
        create_data_directory(replace(file, nodes=(entry,), joined=()), node)
        if file.storage == "segments":
            with wrap_storage_errors(self._directory / name):
                forbid_other_locations(self._directory / name, file.identity(node))

    def read_configuration(self, file: ClusterFile, node: NodeId) -> Configuration | None:
        return read_configuration(file, node)

    def describe_damage(self, file: ClusterFile, node: NodeId) -> str:
        return describe_damage(file, node)

    def is_file_copy(self, file: ClusterFile, node: NodeId) -> bool:
        log = file.data_directory(node)
        with wrap_storage_errors(log):
            return is_file_copy(log, file.identity(node))


def describe_damage(file: ClusterFile, node: NodeId) -> str:
    """Return where the log of ``node`` is corrupt, or "" if it is intact."""
    from paxos.storage.read_only import read_directory  # lazy, as below

    log = file.data_directory(node)
    try:
        with wrap_storage_errors(log):
            damage = read_directory(log, keep=False).loaded.damage
    except DataDamaged as error:
        return str(error)
    return "" if damage is None else "; ".join(damage.findings)


def read_configuration(file: ClusterFile, node: NodeId) -> Configuration | None:
    """Return the latest configuration in the log of ``node``, or None if it is unreadable."""
    # Lazy: only a log that was restored, copied or moved to a new URL, is read here.
    from paxos.operations.disaster_recovery import merge_sources, read_sources
    from paxos.operations.membership_plans import PlanRefused

    try:
        sources = read_sources(file, [file.data_directory(node)])
        if sources[0].damage is not None:
            return None
        if not (sources[0].entries or sources[0].snapshot):
            return file.configurations().latest
        return merge_sources(file, sources).active_configurations[-1]
    except PlanRefused, DataDamaged:  # opening the log reports the problem
        return None


@contextmanager
def wrap_storage_errors(path: Path) -> Iterator[None]:
    """Turn an ``OSError`` into a ``StorageError`` that names ``path``."""
    try:
        yield
    except OSError as error:
        raise StorageError(
            f"{path}: cannot be used: {error.strerror or error}; the node needs a writable"
            " directory on a working disk"
        ) from error
