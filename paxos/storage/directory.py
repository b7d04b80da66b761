"""The identity file (format 1) and exclusive ownership of a node's data directory.

A node's promises are valid only together with the directory that stores them. The identity file
lets a node detect a lost or mixed-up directory instead of silently using it. Both back ends of
the log use this module.
"""

from __future__ import annotations

import re
import zlib
from pathlib import Path

from paxos.codec.newer_format import UPGRADE_ADVICE
from paxos.storage.base import DataDamaged, Identity, StorageError, WrongIdentity
from paxos.storage.disk import LOCK_NAME, LOST_AND_FOUND, TEMPORARY_SUFFIX, Disk, Lock, ReadableDisk

IDENTITY_FILE_NAME = "identity"
IDENTITY_FORMAT = 1

CANDIDATE_FILE = "candidate"
"""The file of a node that starts from a peer list, and has no log yet."""

OLD_LOG_SUFFIX = ".old"
"""Suffix of a log that its node has set aside, because it was corrupt, stale or replaced."""

DATABASE_NAME = "log.sqlite3"
SQLITE_WAL_NAME = DATABASE_NAME + "-wal"
"""SQLite's write-ahead log, which holds the transactions that are not yet checkpointed."""

_IDENTITY_PATTERN = re.compile(
    rb"paxos identity format 1\ncluster ([0-9a-f]+)\nnode (\d{1,19})\nincarnation (\d{1,19})\n"
)
_CHECKSUM_PATTERN = re.compile(rb"(.*\n)crc32 ([0-9a-f]{8})\n", re.DOTALL)
_FORMAT_LINE_PATTERN = re.compile(rb"paxos identity format (\d+)\n")


def encode_identity(identity: Identity) -> bytes:
    """Return the contents of an identity file, as human-readable text."""
    text = (
        f"paxos identity format {IDENTITY_FORMAT}\ncluster {identity.cluster}\n"
        f"node {identity.node}\nincarnation {identity.incarnation}\n"
    ).encode("ascii")
    return text + f"crc32 {zlib.crc32(text):08x}\n".encode("ascii")


def decode_identity(data: bytes, source: Path) -> Identity:
    """Parse the contents of an identity file.

    Args:
        data: The whole file.
        source: The file's path, for error messages.

    Raises:
        DataDamaged: The checksum does not match.
        StorageError: A later version wrote the file.
    """
    checksum_match = _CHECKSUM_PATTERN.fullmatch(data)
    if checksum_match is None or int(checksum_match[2], 16) != zlib.crc32(checksum_match[1]):
        raise DataDamaged(
            f"{source}: the identity file is corrupt, so the owner of this directory is unknown;"
            " replace the node with one that has a new ID"
        )
    match = _IDENTITY_PATTERN.fullmatch(checksum_match[1])
    if match is None:
        format_match = _FORMAT_LINE_PATTERN.match(checksum_match[1])
        number = "unknown" if format_match is None else format_match[1].decode()
        raise StorageError(
            f"{source}: identity format {number} is not supported; this version reads format"
            f" {IDENTITY_FORMAT}: {UPGRADE_ADVICE}. Run the version that wrote it, or a later one"
        )
    return Identity(match[1].decode(), int(match[2]), int(match[3]))


def find_logs(path: Path) -> list[Path]:
    """Return the path if it is a data directory, or else the data directories ``node-N`` in it."""
    if (path / IDENTITY_FILE_NAME).exists():
        return [path]
    logs = (each.parent for each in path.glob(f"node-*/{IDENTITY_FILE_NAME}"))
    return sorted(log for log in logs if not log.suffix)


def read_identity(disk: ReadableDisk, directory: Path) -> Identity:
    """Return the identity of a data directory.

    Raises:
        WrongIdentity: The directory does not exist or has no identity file.
        DataDamaged: The identity file is corrupt.
    """
    path = directory / IDENTITY_FILE_NAME
    try:
        data = disk.read(path)
    except FileNotFoundError, NotADirectoryError:
        raise WrongIdentity(
            f"{directory}: not a data directory: it has no file '{IDENTITY_FILE_NAME}'. If this"
            " node's data was lost, do not recreate it under its old identity: the node would"
            " forget its votes, and decided commands could be lost. Replace the node with one that"
            " has a new ID; `paxos init` is only for a cluster that has never run"
        ) from None
    except OSError as error:
        raise StorageError(f"{path}: cannot be read: {error.strerror or error}") from error
    return decode_identity(data, path)


def check_identity(directory: Path, actual: Identity, expected: Identity | None) -> None:
    """Check that a directory has the expected identity, if one is given.

    Raises:
        WrongIdentity: The identities differ. The message lists the differing fields.
    """
    if expected is None or actual == expected:
        return
    mismatches = [
        f"{name} {actual_value} instead of {expected_value}"
        for name, actual_value, expected_value in zip(
            Identity._fields, actual, expected, strict=True
        )
        if actual_value != expected_value
    ]
    raise WrongIdentity(
        f"{directory}: belongs to another node: {', '.join(mismatches)}; correct the data"
        " directory or"
        " the node ID in the cluster file"
    )


def lock_directory(disk: Disk, directory: Path, expected: Identity | None) -> tuple[Lock, Identity]:
    """Lock an existing data directory for this process.

    The identity is checked first, so that nothing is written to another node's directory.

    Raises:
        WrongIdentity: The directory belongs to another node or has no identity.
        DirectoryInUse: Another process has locked it.
        DataDamaged: The identity file is corrupt.
    """
    identity = read_identity(disk, directory)
    check_identity(directory, identity, expected)
    return _acquire_lock(disk, directory), identity


def create_directory(disk: Disk, directory: Path) -> Lock:
    """Create a directory, or use an existing empty one, and lock it.

    Raises:
        StorageError: The directory is not empty.
    """
    try:
        disk.make_directory(directory)
    except OSError as error:
        raise StorageError(f"{directory}: cannot be created: {error.strerror or error}") from error
    existing = [name for name in disk.names(directory) if name not in (LOCK_NAME, LOST_AND_FOUND)]
    if existing:
        raise StorageError(
            f"{directory}: is not empty (it contains {', '.join(existing[:3])}); a data"
            " directory can"
            " only be created in an empty directory"
        )
    return _acquire_lock(disk, directory)


def _acquire_lock(disk: Disk, directory: Path) -> Lock:
    try:
        return disk.lock(directory)
    except OSError as error:
        raise StorageError(f"{directory}: cannot be used: {error.strerror or error}") from error


def write_identity(disk: Disk, directory: Path, identity: Identity) -> None:
    """Write the identity file durably. This is the last step of creating a data directory."""
    path = directory / IDENTITY_FILE_NAME
    temp_path = path.with_suffix(TEMPORARY_SUFFIX)
    file = disk.create(temp_path)
    try:
        data = encode_identity(identity)
        if file.write((data,), 0) != len(data):
            raise StorageError(f"{temp_path}: could not be written in full")
        file.sync()
    finally:
        file.close()
    disk.rename(temp_path, path)
    disk.sync_directory(directory)
