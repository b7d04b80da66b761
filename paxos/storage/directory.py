"""The identity file (format 1) and exclusive ownership of a node's data directory.

A node's promises are valid only together with the directory that stores them. The identity file
lets a node detect a lost or mixed-up directory instead of silently using it. This module is
independent of the log's back end.
"""

from __future__ import annotations

import re
import zlib
from pathlib import Path

from paxos.storage.base import DataDamaged, Identity, StorageError, WrongIdentity
from paxos.storage.disk import LOCK_NAME, Disk, Lock, ReadableDisk

IDENTITY_NAME = "identity"
IDENTITY_FORMAT = 1
TEMPORARY_SUFFIX = ".tmp"
"""Suffix of unfinished files. They hold no durable data and are deleted at startup."""

_IDENTITY = re.compile(
    rb"paxos identity format 1\ncluster ([0-9a-f]+)\nnode (\d{1,19})\nincarnation (\d{1,19})\n"
)
_CHECKSUM = re.compile(rb"(.*\n)crc32 ([0-9a-f]{8})\n", re.DOTALL)
_FORMAT = re.compile(rb"paxos identity format (\d+)\n")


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
    whole = _CHECKSUM.fullmatch(data)
    if whole is None or int(whole[2], 16) != zlib.crc32(whole[1]):
        raise DataDamaged(
            f"{source}: the identity file is corrupt, so the owner of this directory is unknown;"
            " replace the node with one that has a new ID"
        )
    found = _IDENTITY.fullmatch(whole[1])
    if found is None:
        written = _FORMAT.match(whole[1])
        number = "unknown" if written is None else written[1].decode()
        raise StorageError(
            f"{source}: identity format {number} is not supported; this version reads format"
            f" {IDENTITY_FORMAT}. Run the version that wrote it"
        )
    return Identity(found[1].decode(), int(found[2]), int(found[3]))


def read_identity(disk: ReadableDisk, directory: Path) -> Identity:
    """Return the identity of a data directory.

    Raises:
        WrongIdentity: The directory does not exist or has no identity file.
        DataDamaged: The identity file is corrupt.
    """
    path = directory / IDENTITY_NAME
    try:
        data = disk.read(path)
    except (FileNotFoundError, NotADirectoryError):
        raise WrongIdentity(
            f"{directory}: not a data directory: it has no file '{IDENTITY_NAME}'. If this node's"
            " data was lost, do not recreate it under its old identity: the node would forget its"
            " votes, and decided commands could be lost. Replace the node with one that has a new"
            " ID; `paxos init` is only for a cluster that has never run"
        ) from None
    except OSError as error:
        raise StorageError(f"{path}: cannot be read: {error.strerror or error}") from error
    return decode_identity(data, path)


def check_identity(directory: Path, found: Identity, expected: Identity | None) -> None:
    """Check that a directory has the expected identity, if one is given.

    Raises:
        WrongIdentity: The identities differ. The message lists the differing fields.
    """
    if expected is None or found == expected:
        return
    wrong = [
        f"{name} {have} instead of {want}"
        for name, have, want in zip(Identity._fields, found, expected, strict=True)
        if have != want
    ]
    raise WrongIdentity(
        f"{directory}: belongs to another node: {', '.join(wrong)}; correct the data directory or"
        " the node ID in the cluster file"
    )


def take_directory(disk: Disk, directory: Path, expected: Identity | None) -> tuple[Lock, Identity]:
    """Lock an existing data directory for this process.

    The identity is checked first, so that nothing is written to another node's directory.

    Raises:
        WrongIdentity: The directory belongs to another node or has no identity.
        DirectoryInUse: Another process has locked it.
        DataDamaged: The identity file is corrupt.
    """
    identity = read_identity(disk, directory)
    check_identity(directory, identity, expected)
    return _locked(disk, directory), identity


def start_directory(disk: Disk, directory: Path) -> Lock:
    """Create a directory, or use an existing empty one, and lock it.

    Raises:
        StorageError: The directory is not empty.
    """
    try:
        disk.make_directory(directory)
    except OSError as error:
        raise StorageError(f"{directory}: cannot be created: {error.strerror or error}") from error
    found = [name for name in disk.names(directory) if name != LOCK_NAME]
    if found:
        raise StorageError(
            f"{directory}: is not empty (it contains {', '.join(found[:3])}); a data directory can"
            " only be created in an empty directory"
        )
    return _locked(disk, directory)


def _locked(disk: Disk, directory: Path) -> Lock:
    try:
        return disk.lock(directory)
    except OSError as error:
        raise StorageError(f"{directory}: cannot be used: {error.strerror or error}") from error


def write_identity(disk: Disk, directory: Path, identity: Identity) -> None:
    """Write the identity file durably. This is the last step of creating a data directory."""
    path = directory / IDENTITY_NAME
    beside = path.with_suffix(TEMPORARY_SUFFIX)
    file = disk.create(beside)
    try:
        data = encode_identity(identity)
        if file.write((data,), 0) != len(data):
            raise StorageError(f"{beside}: could not be written in full")
        file.sync()
    finally:
        file.close()
    disk.rename(beside, path)
    disk.sync_directory(directory)
