"""The reading back of archived files, at a bounded cost."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor

from paxos.archive.coverage import log_chain
from paxos.archive.errors import FileDeleted, HistoryCorrupt, HistoryTooNew
from paxos.archive.fence import Fence
from paxos.archive.files import ClusterArchive
from paxos.archive.format import FileInfo
from paxos.archive.host import Host
from paxos.archive.steps import Steps, call
from paxos.codec.snapshot import SnapshotInvalid
from paxos.core.ids import Slot

SCRUB_FILES_MAX = 10
SCRUB_BYTES_MAX = 4 * 1024 * 1024
"""One round reads this many files, or stops after the file that exceeds this size."""

SCRUB_BYTES_PER_S = 4096
"""The average rate of one scrubber: 11 GB a month, because providers charge for downloads."""

CORRUPT_FILES_MAX = 1000
"""The owner record remembers the latest corrupt files."""

DOWNLOADS_IN_FLIGHT_MAX = 8


def mark_corrupt(fence: Fence, host: Host, file: FileInfo, error: HistoryCorrupt) -> Steps[None]:
    """Record that a file is unusable. A snapshot then makes up for it, and any gap is reported."""
    if isinstance(error, HistoryTooNew):
        host.log(
            "warning",
            "an archived file needs a later release",
            code="archive_too_new",
            file=file.key,
            why=str(error),
        )
    elif file.key not in fence.record.corrupt:
        host.log(
            "error",
            "an archived file is corrupt",
            code="archive_corrupt",
            file=file.key,
            why=str(error),
        )
        yield from fence.update(
            lambda r: r._replace(corrupt=(*r.corrupt[1 - CORRUPT_FILES_MAX :], file.key))
        )


def mark_intact(fence: Fence, file: FileInfo) -> Steps[None]:
    """Record that a file is usable. It may have been replaced, or a read may have gone wrong."""
    if file.key in fence.record.corrupt:
        yield from fence.update(
            lambda r: r._replace(corrupt=tuple(key for key in r.corrupt if key != file.key))
        )


def verify(archive: ClusterArchive, fence: Fence, host: Host, file: FileInfo) -> Steps[bool]:
    """Read a file back, record the outcome, and return whether it is intact."""
    try:
        yield from call(archive.verify_exact, file)
    except FileDeleted:
        return False  # the next listing shows whether it is needed
    except HistoryCorrupt as error:
        yield from mark_corrupt(fence, host, file, error)
        return False
    yield from mark_intact(fence, file)
    return True


class Scrubber:
    """Verifies a changing list of files in turn, round after round.

    Args:
        after: The slot after which the first round begins.
    """

    def __init__(self, archive: ClusterArchive, fence: Fence, host: Host, after: Slot = 0) -> None:
        self._archive = archive
        self._fence = fence
        self._host = host
        self._cursor = FileInfo(after, 0, 0, 0, 0)  # the file that was verified last
        self._next_round_at = 0.0  # when the last round has been paid for at ``SCRUB_BYTES_PER_S``

    def scrub(self, files: Sequence[FileInfo]) -> Steps[None]:
        """Verify the next of the sorted ``files``, unless earlier rounds have used up the rate."""
        if (now := self._host.view().now) < self._next_round_at:
            return
        size = 0
        from_cursor = sorted(files, key=lambda each: each <= self._cursor)  # it wraps around
        for file in from_cursor[:SCRUB_FILES_MAX]:
            if size < SCRUB_BYTES_MAX:
                yield from verify(self._archive, self._fence, self._host, file)
                self._cursor = file
                size += file.size
        self._next_round_at = now + size / SCRUB_BYTES_PER_S


def find_corrupt(
    check: Callable[[FileInfo], object], files: Iterable[FileInfo]
) -> dict[FileInfo, Exception]:
    """Check what a restore of the latest state would read. Return why each bad file is unusable.

    Like a restore, this falls back to other files that cover the same slots. It blocks.
    """
    unread = set(files)
    intact: set[FileInfo] = set()
    corrupt: dict[FileInfo, Exception] = {}

    def read(file: FileInfo) -> None:
        try:
            check(file)
            intact.add(file)
        except (HistoryCorrupt, SnapshotInvalid) as error:
            corrupt[file] = error

    with ThreadPoolExecutor(DOWNLOADS_IN_FLIGHT_MAX) as pool:
        while True:
            usable = unread | intact
            base = sorted(each for each in usable if each.is_snapshot)[-1:]
            chain = log_chain(usable, base[0].last if base else 0, 2**63)
            if not (needed := unread.intersection([*base, *chain])):
                return corrupt
            list(pool.map(read, needed))
            unread -= needed
