"""One cluster's files in an archive. Every operation blocks, and stays inside its directory."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import takewhile

from paxos.archive.errors import HistoryCorrupt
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
from paxos.archive.store import open_store
from paxos.codec.snapshot import read_stream
from paxos.core.consensus.replicated_clock import Moment
from paxos.core.ids import Slot
from paxos.core.snapshot import Snapshot

_TEMP_SUFFIX_PATTERN = re.compile(r"\.[0-9a-f]{8}\.tmp$")


class ClusterArchive:
    """The directory of ``cluster`` in the archive at ``location``.

    Every method raises ``ArchiveUnreachable`` if a request fails. Those that read raise
    ``HistoryCorrupt`` for a file that is invalid or gone.
    """

    def __init__(self, location: str, cluster: str) -> None:
        self.cluster = cluster
        self.location = f"{location}/{cluster}"
        self._store = open_store(self.location)

    def list_snapshots(self) -> list[FileInfo]:
        """Return the snapshots, oldest first."""
        return self._list("snapshots", "")

    def list_log(self, after: Slot = 0) -> list[FileInfo]:
        """Return the log files that have a slot above ``after``, sorted by their last slot."""
        return self._list("log", log_key_prefix(after + 1))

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
    ) -> None:
        """Write a file. The last three arguments are those of ``Header``."""
        header = Header(f"{self.cluster}/{file.key}", cluster_file, previous, state_digest)
        self._store.write(file.key, encode_file(header, body))

    def _read(self, file: FileInfo) -> tuple[Header, Iterator[bytes]]:
        def chunks() -> Iterator[bytes]:
            try:
                yield from self._store.read(file.key) if file.size else ()  # S3 has no empty range
            except FileNotFoundError as error:
                raise HistoryCorrupt("it was deleted") from error

        return decode_file(f"{self.cluster}/{file.key}", chunks())

    def verify(self, file: FileInfo) -> Header:
        """Check a file's checksum, and return its header."""
        header, body = self._read(file)
        deque(body, maxlen=0)
        return header

    def read_log(self, file: FileInfo) -> tuple[Header, list[Entry]]:
        """Read and verify a log file."""
        header, body = self._read(file)
        return header, decode_entries(file, b"".join(body))

    def open_snapshot(self, file: FileInfo) -> Snapshot:
        """Open a snapshot, which is verified while its parts are read."""
        return read_stream(lambda: self._read(file)[1])

    def expire(self, snapshots: Iterable[FileInfo], cutoff: Moment) -> None:
        """Delete the files that no state at or after ``cutoff`` needs.

        The newest snapshot before the cutoff is kept with everything after it. It must be that old
        by both replicated time and the calendar, so neither a monotonic clock nor the wall clocks
        can expire it by jumping. It is verified first, because the files before it are the only
        other way to those states.
        """
        old = (s for s in snapshots if 0 < s.tag <= cutoff.time and s.latest <= cutoff.calendar)
        base = max(old, default=None)
        if base is None:
            return
        end = log_key_prefix(base.last + 1)
        expired = [
            key
            for key, _ in (
                *self._store.keys("snapshots"),
                *takewhile(lambda each: each[0] < end, self._store.keys("log")),
            )
            # A node that was killed during a write leaves a temporary file.
            if (file := parse_key(_TEMP_SUFFIX_PATTERN.sub("", key)))
            and (file.last < base.last or not file.is_snapshot)
        ]
        try:
            if expired:
                self.verify(base)
        except HistoryCorrupt as error:
            raise HistoryCorrupt(f"nothing expires before {base.key}, because {error}") from error
        for key in expired:
            self._store.delete(key)
