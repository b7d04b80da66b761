"""One cluster's files in an archive. Every operation blocks, and stays inside its directory."""

from __future__ import annotations

import re
import threading
from collections import deque
from collections.abc import Iterable, Iterator

from paxos.archive.coverage import expiry_base
from paxos.archive.errors import FileDeleted, HistoryCorrupt, HistoryTooNew
from paxos.archive.format import (
    Entry,
    FileInfo,
    Header,
    decode_entries,
    decode_file,
    encode_file,
    log_key_prefix,
    parse_key,
)
from paxos.archive.owner import OWNER_KEY, OwnerRecord, decode_owner, encode_owner
from paxos.archive.store import Store, open_store
from paxos.codec.snapshot import SnapshotTooNew, read_stream
from paxos.core.consensus.replicated_clock import Moment
from paxos.core.ids import Slot
from paxos.core.snapshot import Snapshot
from paxos.replay.record import value_checksum

_TEMP_SUFFIX_PATTERN = re.compile(r"\.[0-9a-f]{8}\.tmp$")


class ClusterArchive:
    """The directory of ``cluster`` in the archive at ``location``.

    Every method raises ``ArchiveUnreachable`` if a request fails. Those that read raise
    ``HistoryCorrupt`` for a file that is invalid or gone. ``store`` replaces the default
    store of that directory.

    Attributes:
        cluster: The cluster's ID.
        root: The location of the whole archive.
        location: That of the cluster's directory.
    """

    def __init__(self, location: str, cluster: str, store: Store | None = None) -> None:
        self.cluster = cluster
        self.root = location
        self.location = f"{location}/{cluster}"
        self._store = open_store(self.location) if store is None else store
        # The merged file that was read last. A reader needs it for many deleted files in a row.
        self._merged: tuple[Header, list[Entry]] | None = None
        self._merged_lock = threading.Lock()

    def read_owner(self) -> tuple[OwnerRecord, str] | None:
        """Return the owner record and its version, or None if there is none."""
        found = self._store.read_record(OWNER_KEY)
        return found and (decode_owner(found[0]), found[1])

    def swap_owner(self, record: OwnerRecord, version: str | None) -> bool:
        """Replace that version of the owner record, or create it. Return whether it did."""
        return self._store.swap_record(OWNER_KEY, encode_owner(record), version)

    def replace_owner(self, record: OwnerRecord) -> None:
        """Write the owner record, whatever it is now."""
        self._store.write(OWNER_KEY, [encode_owner(record)])

    def has_files(self) -> bool:
        """Return whether there is any snapshot or log file."""
        return any(parse_key(key) for key, _ in self._store.keys(""))

    def list_snapshots(self) -> list[FileInfo]:
        """Return the snapshots, oldest first."""
        return self._list("snapshots", "")

    def list_log(self, after: Slot = 0) -> list[FileInfo]:
        """Return the log files that have a slot above ``after``, sorted by their last slot."""
        return self._list("log", log_key_prefix(after + 1))

    def list_files(self, after: Slot = 0) -> list[FileInfo]:
        """Return all snapshots and the log files with a slot above ``after``, in one listing."""
        return self._list("", log_key_prefix(after + 1))  # "snapshots" sorts after "log"

    def _list(self, prefix: str, after: str) -> list[FileInfo]:
        # obstore does not guarantee the order of a listing.
        return sorted(filter(None, (parse_key(*each) for each in self._store.keys(prefix, after))))

    def write(
        self,
        file: FileInfo,
        body: Iterable[bytes],
        cluster_file: str,
        previous: int = -1,
        state_digest: str = "",
        earlier_digests: tuple[tuple[Slot, str], ...] = (),
    ) -> None:
        """Write a file. The last four arguments are those of ``Header``."""
        name = f"{self.cluster}/{file.key}"
        header = Header(name, cluster_file, previous, state_digest, earlier_digests)
        self._store.write(file.key, encode_file(header, body))

    def delete(self, files: Iterable[FileInfo]) -> None:
        """Delete files, if they exist."""
        self._store.delete([file.key for file in files])

    def _read(self, file: FileInfo) -> tuple[Header, Iterator[bytes]]:
        def chunks() -> Iterator[bytes]:
            try:
                yield from self._store.read(file.key) if file.size else ()  # S3 has no empty range
            except FileNotFoundError as error:
                raise FileDeleted("it was deleted") from error

        return decode_file(f"{self.cluster}/{file.key}", chunks())

    def verify(self, file: FileInfo) -> Header:
        """Check a file, or the one that it has been merged into, and return its header."""
        try:
            return self.verify_exact(file)
        except FileDeleted:
            if file.is_snapshot:
                raise
            return self._read_merged(file)[0]

    def verify_exact(self, file: FileInfo) -> Header:
        """Check this very file's checksum, and return its header."""
        header, body = self._read(file)
        deque(body, maxlen=0)
        return header

    def read_log(self, file: FileInfo) -> tuple[Header, list[Entry]]:
        """Read and verify a log file, or its part of the file that it has been merged into."""
        try:
            return self.read_exact_log(file)
        except FileDeleted:
            return self._read_merged(file)

    def read_exact_log(self, file: FileInfo) -> tuple[Header, list[Entry]]:
        """Read and verify this very log file."""
        header, body = self._read(file)
        return header, decode_entries(file, b"".join(body))

    def _read_merged(self, file: FileInfo) -> tuple[Header, list[Entry]]:
        with self._merged_lock:
            known = self._merged
            if not known or not known[1][0].slot <= file.first <= file.last <= known[1][-1].slot:
                found = [each for each in self.list_log(file.last - 1) if each.first <= file.first]
                if not found:
                    raise FileDeleted("it was deleted")
                # The longest is the last to be deleted.
                self._merged = known = self.read_exact_log(
                    max(found, key=lambda f: f.last - f.first)
                )
        header, entries = known
        start = file.first - entries[0].slot
        digests = header.state_digests(entries[-1].slot)
        header = header._replace(
            previous=value_checksum(entries[start - 1].value) if start else header.previous,
            state_digest=digests.get(file.last, ""),
            earlier_digests=tuple(e for e in digests.items() if file.first <= e[0] < file.last),
        )
        return header, entries[start : start + file.last + 1 - file.first]

    def open_snapshot(self, file: FileInfo) -> Snapshot:
        """Open a snapshot, which is verified while its parts are read."""
        try:
            return read_stream(lambda: self._read(file)[1])
        except SnapshotTooNew:
            self.verify_exact(file)  # the format number may be corrupt
            raise

    def expire(self, snapshots: Iterable[FileInfo], cutoff: Moment) -> None:
        """Delete the files that no state at or after ``cutoff`` needs.

        The snapshot that replaces them is verified first, because they are the only other way to
        those states.
        """
        base = expiry_base(snapshots, cutoff)
        if base is None:
            return
        expired = [
            key
            for key, _ in self._store.keys("")
            # A node that was killed during a write leaves a temporary file.
            if (file := parse_key(_TEMP_SUFFIX_PATTERN.sub("", key)))
            and file.last + file.is_snapshot <= base.last
        ]
        try:
            if expired:
                self.verify(base)
        except HistoryCorrupt as error:
            kind = HistoryTooNew if isinstance(error, HistoryTooNew) else HistoryCorrupt
            raise kind(f"nothing expires before {base.key}, because {error}") from error
        self._store.delete(expired)
