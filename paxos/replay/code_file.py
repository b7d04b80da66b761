"""The file that names the code whose results a power failure can lose.

The results record and the vote file are not fsynced when a command is answered. This file is
fsynced at a node's start and stop, and when the code changes. It says which code has computed what
those files may lack; see ``paxos.core.serving.confirmation.power_loss``.

It is one record within one disk sector, which is overwritten in place, so it works on a full disk.
"""

from __future__ import annotations

import os
import struct
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from paxos.core.ids import Slot
from paxos.replay.record import RESULTS_FILE_NAME, ROTATED_FILE_NAME
from paxos.replay.vote_file import VOTE_FILE_NAME, add_checksum, hash_identity
from paxos.storage.base import Identity
from paxos.storage.disk import PRIVATE_MODE, fsync_directory, full_fsync
from paxos.support.directory_pin import DirectoryPin

if TYPE_CHECKING:
    from paxos.logging.setup import NodeLog

CODE_FILE_NAME = "results.code.log"  # it matches ``RESULTS_GLOB``

MAGIC = b"paxos code format 1\n"

STOPPED = "stopped"
"""Takes the place of the boot ID once a node has stopped, and has made its results durable."""

# The magic, a hash of the node's identity, and the fields of ``CodeRecord``. A CRC-32 follows.
_LAYOUT = struct.Struct(f">{len(MAGIC)}s8s64p64pQ?QQQ?")


class CodeRecord(NamedTuple):
    """The contents of the file.

    Attributes:
        boot: The boot ID of the last run, ``STOPPED``, or "" if the system has none.
        code: The fingerprint of the code that has computed the results that are not durable.
        lost_through: An earlier power failure may have lost results of that code up to this slot.
        has_timers: Whether that code has timers, which can compute results in any slot.
        run: The number of the last run in the results record, or 0.
        previous_run: That of the run before, which is the last one if a power failure lost ``run``.
        logged_through: The end of the log at the last power failure, or 0.
        is_foreign: Whether ``code`` is not the node's own, as when it echoes a peer. The results
            record then does not tell what the node has voted for.
    """

    boot: str
    code: str
    lost_through: Slot
    has_timers: bool
    run: int
    previous_run: int
    logged_through: Slot = 0
    is_foreign: bool = False


class CodeFile:
    """Reads and writes one node's record. A record of another identity is ignored."""

    def __init__(self, directory: Path, identity: Identity, log: NodeLog) -> None:
        self.path = directory / CODE_FILE_NAME
        self._owner = hash_identity(identity)
        self._pin = DirectoryPin(directory)
        self._log = log
        self._has_failed = False
        self._has_sync_failed = False

    def read(self) -> CodeRecord | None:
        """Return the record, if there is one. A corrupt one is only logged, like a corrupt vote."""
        try:
            data = self.path.read_bytes()
        except FileNotFoundError:
            return None
        body = data[: _LAYOUT.size]
        if len(body) < _LAYOUT.size or not body.startswith(MAGIC) or data != add_checksum(body):
            if data:  # an empty file was created just before a crash
                self._log.warning(
                    "vote corrupt: earlier results do not bind this node",
                    code="vote_corrupt",
                    path=str(self.path),
                )
            return None
        _, owner, boot, code, *rest = _LAYOUT.unpack(body)
        return CodeRecord(boot.decode(), code.decode(), *rest) if owner == self._owner else None

    def write(self, record: CodeRecord) -> bool:
        """Make the results durable, and then this record. Return whether both have succeeded."""
        boot, code, *rest = record
        data = add_checksum(_LAYOUT.pack(MAGIC, self._owner, boot.encode(), code.encode(), *rest))
        if not self.sync_results():
            return False
        try:
            descriptor = os.open(self.path, os.O_WRONLY | os.O_CREAT, PRIVATE_MODE)
            with open(descriptor, "wb") as file:
                is_new = not os.fstat(descriptor).st_size
                file.write(data)
                file.truncate()
                full_fsync(descriptor)
            if is_new:
                fsync_directory(self.path.parent)
        except OSError as error:
            self._report(error)
            return False
        self._has_failed = False
        return True

    def sync_results(self) -> bool:
        """Fsync the results record and the vote file. It may be called from any thread."""
        if self._has_sync_failed:
            return False  # the next fsync would succeed, although the data is gone
        # The current file comes first, because it may be renamed to the rotated one meanwhile.
        paths = map(self.path.with_name, (VOTE_FILE_NAME, RESULTS_FILE_NAME, ROTATED_FILE_NAME))
        try:
            self._pin.check()
            for path in filter(Path.is_file, paths):
                with path.open("rb") as file:
                    self._sync(file.fileno())
            fsync_directory(self.path.parent)
        except OSError as error:
            self._report(error)
            return False
        return True

    def _sync(self, descriptor: int) -> None:
        try:
            full_fsync(descriptor)
        except OSError:
            self._has_sync_failed = True
            raise

    def _report(self, error: OSError) -> None:
        if not self._has_failed:
            self._has_failed = True
            self._log.error(
                "vote not recorded", code="vote_not_recorded", path=str(self.path), why=str(error)
            )
