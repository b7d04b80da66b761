"""The file with a node's vote on results; see ``paxos.core.serving.confirmation.votes``.

It is one record within one disk sector, which is overwritten in place. A write reaches the
operating system before the vote leaves, so it outlasts SIGKILL. It is not fsynced for a command,
because a second fsync would double the latency. ``paxos.replay.lost_results`` makes up for that.
"""

from __future__ import annotations

import os
import struct
import zlib
from collections.abc import Mapping
from hashlib import blake2b
from pathlib import Path
from typing import TYPE_CHECKING

from paxos.codec.newer_format import UPGRADE_ADVICE, names_newer_format
from paxos.core.messages import NO_DIGEST, StateDigest
from paxos.core.serving.confirmation.coordinator import ConfirmationSetup
from paxos.core.serving.confirmation.power_loss import PowerLossGuard
from paxos.core.serving.confirmation.votes import VoteRecord
from paxos.core.state_machine import StateMachine
from paxos.replay.command_text import command_name
from paxos.replay.record import is_built_in
from paxos.storage.base import Identity, StorageError
from paxos.storage.disk import fsync_directory, full_fsync
from paxos.support.forks import close_descriptor, open_descriptor

if TYPE_CHECKING:
    from paxos.logging.setup import NodeLog

VOTE_FILE_NAME = "results.vote.log"  # it matches ``RESULTS_GLOB``

MAGIC = b"paxos vote format 1\n"

# The magic, a hash of the node's identity, and the fields of ``VoteRecord``. A CRC-32 follows.
_LAYOUT = struct.Struct(f">{len(MAGIC)}s8sQQ8sQ8sQQ")
_CHECKSUM_BYTES = 4


class VoteFile:
    """Reads and writes one node's record.

    Args:
        directory: The node's data directory.
        identity: A record of another identity is ignored. For example, a cluster that was
            recovered from a minority may have other commands in the same slots.
        log: The node's logger.
    """

    def __init__(self, directory: Path, identity: Identity, log: NodeLog) -> None:
        self._path = directory / VOTE_FILE_NAME
        self._owner = hash_identity(identity)
        self._epoch = 0  # of the last record that was read or written
        self._log = log
        self._descriptor: int | None = None
        self._has_failed = False

    def read(self) -> VoteRecord:
        """Return the record. A power failure may have lost it, so a corrupt one is only logged."""
        try:
            data = self._path.read_bytes()
        except FileNotFoundError:
            return VoteRecord()
        if names_newer_format(data, MAGIC) and not _was_written_with_magic(data):
            raise StorageError(f"{self._path}: {UPGRADE_ADVICE}")
        body = data[: _LAYOUT.size]
        if len(body) < _LAYOUT.size or not body.startswith(MAGIC) or data != add_checksum(body):
            self._log.warning(
                "vote corrupt: earlier results do not bind this node",
                code="vote_corrupt",
                path=str(self._path),
            )
            return VoteRecord()
        _, owner, epoch, *digests, disputed_slot, answered_through = _LAYOUT.unpack(body)
        if owner != self._owner:
            return VoteRecord()
        self._epoch = epoch
        vote, confirmed = (
            StateDigest(*d) if d[0] else NO_DIGEST for d in (digests[:2], digests[2:])
        )
        return VoteRecord(epoch, vote, confirmed, disputed_slot, answered_through)

    def write(self, record: VoteRecord) -> bool:
        """Replace the record. If that fails, for example on a full disk, the node must not vote."""
        epoch, vote, confirmed, *slots = record
        data = add_checksum(_LAYOUT.pack(MAGIC, self._owner, epoch, *vote, *confirmed, *slots))
        try:
            if self._descriptor is None:
                self._descriptor = open_descriptor(self._path, os.O_WRONLY | os.O_CREAT, 0o600)
                os.ftruncate(self._descriptor, len(data))
            if os.pwrite(self._descriptor, data, 0) < len(data):
                raise OSError("the write was incomplete")
            if epoch != self._epoch:  # rule: epochs_only_advance
                full_fsync(self._descriptor)
                fsync_directory(self._path.parent)
                self._epoch = epoch
        except OSError as error:
            self._report(error)
            return False
        self._has_failed = False
        return True

    def close(self) -> None:
        """Close the file."""
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            close_descriptor(descriptor)

    def _report(self, error: OSError) -> None:
        if not self._has_failed:
            self._has_failed = True
            self._log.error(
                "vote not recorded", code="vote_not_recorded", path=str(self._path), why=str(error)
            )


def make_confirmation_setup(
    machines: Mapping[str, StateMachine], file: VoteFile | None, guard: PowerLossGuard
) -> ConfirmationSetup:
    """Return a replica's setup. Without a file, its vote ends with the process."""
    names = frozenset(name for name, each in machines.items() if not is_built_in(each))
    if file is None:
        return ConfirmationSetup(names, name_command=command_name)
    return ConfirmationSetup(names, file.read(), file.write, command_name, guard=guard)


def _was_written_with_magic(data: bytes) -> bool:
    """Whether the checksum shows that the format number has changed since."""
    rest = data[len(MAGIC) :]
    return MAGIC + rest == add_checksum(MAGIC + rest[:-_CHECKSUM_BYTES])


def hash_identity(identity: Identity) -> bytes:
    """Return the 8 bytes that name the owner of a record."""
    name = f"{identity.cluster} {identity.node} {identity.incarnation}"
    return blake2b(name.encode(), digest_size=8).digest()


def add_checksum(body: bytes) -> bytes:
    """Return a record with its CRC-32."""
    return body + zlib.crc32(body).to_bytes(_CHECKSUM_BYTES)
