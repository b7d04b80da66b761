"""The merging of small log files, which keeps listings and restores short.

A merged file is written beside its parts. They are deleted only after it has been read back, and a
grace period later. So a crash at any point loses nothing, and a reader that has listed a part finds
the merged file instead. A file is deleted only for a longer one, so two nodes may merge at once.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Sequence

from paxos.archive import intervals
from paxos.archive.backlog import ENTRY_OVERHEAD_BYTES, FILE_BYTES_MAX
from paxos.archive.errors import FileDeleted, HistoryCorrupt
from paxos.archive.fence import Fence
from paxos.archive.files import ClusterArchive
from paxos.archive.format import Entry, FileInfo, Header, describe_entries, encode_entries
from paxos.archive.host import Host
from paxos.archive.steps import Steps, call
from paxos.archive.verification import mark_corrupt, mark_intact, verify
from paxos.core.ids import Slot
from paxos.replay.record import value_checksum

FULL_BYTES = FILE_BYTES_MAX // 2
"""A file of this size is not merged."""

PARTS_MIN = 32
"""A run of files that may still grow is merged once it has this many. Each merge costs a put."""

RECENT_BYTES_MAX = 16 * 1024 * 1024
"""The memory for files that await their merge. Downloading them again would cost a request each."""

Part = tuple[Header, list[Entry]]


def _memory(part: Part) -> int:
    return sum(len(entry.value.commands) + ENTRY_OVERHEAD_BYTES for entry in part[1])


def find_redundant(files: Iterable[FileInfo]) -> dict[FileInfo, list[FileInfo]]:
    """Return the log files that no longer one contains, in order, each with those it contains."""
    contents: dict[FileInfo, list[FileInfo]] = {}
    longest = FileInfo(0, 0, 0, 0, 0)
    for file in sorted((f for f in files if f.first), key=lambda f: (f.first, -f.last)):
        if file.last > longest.last:
            contents[longest := file] = []
        # Two files with the same slots have different names only if their histories differ.
        elif (file.first, file.last) != (longest.first, longest.last):
            contents[longest].append(file)
    return contents


def plan_merges(
    log: Sequence[FileInfo], snapshot_slots: Sequence[Slot], ends: Collection[Slot] = ()
) -> Iterator[list[FileInfo]]:
    """Yield the runs of consecutive files that are worth merging.

    A run has only files that expire with the same snapshot. Merging thus never keeps data for
    longer, which a purge relies on.

    Args:
        log: Log files in order, none of which contains another.
        snapshot_slots: The slots of the snapshots, in order.
        ends: Slots at which a run must end.
    """
    run: list[FileInfo] = []
    size = 0
    for file, following in zip(log, [*log[1:], None], strict=False):
        run.append(file)
        size += file.size
        if following is None or (
            following.first > file.last + 1
            or file.last in ends
            or max(file.size, following.size) >= FULL_BYTES
            or size + following.size > FILE_BYTES_MAX
            or bisect_left(snapshot_slots, file.last) != bisect_left(snapshot_slots, following.last)
        ):
            # A file is rewritten only to double its size, which bounds the bytes that are copied.
            while following is None and run and 2 * run[0].size > size:
                size -= run.pop(0).size
            if len(run) >= (PARTS_MIN if following is None else 2):
                yield run
            run = []
            size = 0


class Merger:
    """One node's merges."""

    def __init__(self, archive: ClusterArchive, fence: Fence, host: Host) -> None:
        self._archive = archive
        self._fence = fence
        self._host = host
        # The slots after which the settings or the history have turned out to change. No merged
        # file continues past one.
        self._ends: set[Slot] = set()
        # By key, when each file that contains others was first seen. Those are deleted only
        # ``MERGE_GRACE_S`` later.
        self._seen_at: dict[str, float] = {}
        # This node's own small uploads by key, oldest first, which a merge need not download.
        self._recent: dict[str, Part] = {}
        # The sum of their ``_memory``. No call leaves it above ``RECENT_BYTES_MAX``.
        self._recent_bytes = 0

    def remember(self, file: FileInfo, part: Part) -> None:
        """Keep the contents of a file that this node has uploaded, if it is small."""
        self._take(file.key)
        if (size := _memory(part)) < FULL_BYTES:
            self._recent[file.key] = part
            self._recent_bytes += size
        while self._recent_bytes > RECENT_BYTES_MAX:
            self._take(next(iter(self._recent)))

    def _take(self, key: str) -> Part | None:
        if part := self._recent.pop(key, None):
            self._recent_bytes -= _memory(part)
        return part

    def merge(self, files: Sequence[FileInfo]) -> Steps[None]:
        """Delete the redundant ones among the archive's intact ``files``, and merge small ones."""
        contents = yield from call(find_redundant, files)
        now = self._host.view().now
        self._seen_at = {f.key: self._seen_at.get(f.key, now) for f in contents if contents[f]}
        for file, parts in contents.items():
            is_due = parts and now >= self._seen_at[file.key] + intervals.MERGE_GRACE_S
            if is_due and (yield from verify(self._archive, self._fence, self._host, file)):
                yield from self._fence.confirm()
                yield from call(self._archive.delete, parts)
        slots = [each.last for each in files if each.is_snapshot]
        view = self._host.view()
        # Until a snapshot follows the latest purge, it is unknown which files expire together.
        if view.purge_slot <= max(slots, default=0):
            log = [each for each in contents if each.last <= view.applied_through]
            runs = plan_merges(log, slots, set(self._ends))
            for run in (yield from call(lambda: list(runs))):
                yield from self._merge_run(run)

    def _merge_run(self, run: Sequence[FileInfo]) -> Steps[None]:
        parts: list[Part] = []
        for file in run:
            try:
                header, entries = self._take(file.key) or (
                    yield from call(self._archive.read_exact_log, file)
                )
            except FileDeleted:
                break
            except HistoryCorrupt as error:
                yield from mark_corrupt(self._fence, self._host, file, error)
                break
            if parts and not _continues(parts[-1], header, entries):
                self._ends.add(parts[-1][1][-1].slot)
                yield from self._write(parts)
                parts = []
            parts.append((header, entries))
        yield from self._write(parts)

    def _write(self, parts: Sequence[Part]) -> Steps[None]:
        if len(parts) > 1:
            yield from self._fence.confirm()
            file = yield from call(_write_merged, self._archive, parts)
            self._seen_at[file.key] = self._host.view().now
            yield from mark_intact(self._fence, file)


def _continues(before: Part, header: Header, entries: list[Entry]) -> bool:
    """Whether a file has the settings of the one before, which a restore reads, and its history."""
    last = before[1][-1]
    overlap = last.slot + 1 - entries[0].slot
    previous = value_checksum(entries[overlap - 1].value) if overlap else header.previous
    is_same_history = previous in (-1, value_checksum(last.value))
    return is_same_history and header.cluster_file == before[0].cluster_file


def _write_merged(archive: ClusterArchive, parts: Sequence[Part]) -> FileInfo:
    merged: list[Entry] = []
    digests: dict[Slot, str] = {}
    for header, entries in parts:
        merged += entries[merged[-1].slot + 1 - entries[0].slot :] if merged else entries
        digests |= header.state_digests(entries[-1].slot)
    file = describe_entries(merged)
    first = parts[0][0]
    digest = digests.pop(file.last, "")
    body = [encode_entries(merged)]
    archive.write(file, body, first.cluster_file, first.previous, digest, tuple(digests.items()))
    return file
