"""The outbox: an edge's ordered queue of pending writes, and their overlay on the copy.

For each key that it touches, a write records a *base*. This is the revision of the key that the
write saw, or a reference to the earlier pending write that produced the value. The uploader reports
each write's outcome. If the cluster did not accept a write, later writes' bases that refer to that
write are invalidated. An accepted write stays in the overlay until the copy has received it from
the cluster.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from heapq import heappop, heappush
from typing import Final

from statemachines.common.fields import Fields
from statemachines.edge_config.format import PENDING_REVISION_BASE
from statemachines.edge_config.mvcc import REVISION, VALUE, Version

OUTBOX_WRITES_MAX: Final = 10_000
OUTBOX_BYTES_MAX: Final = 4 * 1024 * 1024
"""The size limit of the outbox. One response must fit all pending writes plus keys of the copy."""

WRITE_OVERHEAD_BYTES: Final = 100
"""What a write adds to a page, besides its keys and values. An upload adds at least as much."""

Change = tuple[str, bytes | None, str]
"""A key, its new value (None for a deletion), and the value's content type."""


@dataclass(slots=True)
class OutboxWrite:
    """One write to one or more keys, which is uploaded atomically.

    Attributes:
        number: A sequence number that is never reused.
        command_hash: A hash of the write's slot, time and command. Equal writes in one batch have
            the same hash. Together with ``number``, the hash forms an idempotency key that is
            unique even among copies of the data directory.
        time: When the write was made, in microseconds since the Unix epoch.
        changes: The changed keys and values.
        is_blind_write: Whether this is a blind write, with no conditions or reads. Conflict rules
            apply only to blind writes.
        base_revisions: For each key, the revision or earlier pending write that this write is based
            on. None means that the cluster did not accept that earlier write.
        applied_revision: The revision at which the cluster applied the write, or 0 while it is
            pending.
    """

    number: int
    command_hash: bytes
    time: int
    changes: tuple[Change, ...]
    is_blind_write: bool
    base_revisions: dict[str, int | None] = field(default_factory=dict)
    applied_revision: int = 0

    @property
    def size(self) -> int:
        """The number of bytes that the write counts toward ``OUTBOX_BYTES_MAX``."""
        return sum(len(key) + len(value or b"") for key, value, _ in self.changes)


class Outbox:
    """Pending writes, and uploaded writes that the copy does not have yet. Replicated state.

    Attributes:
        last_write_number: The number of the most recent write.
        last_upload_marker: The value of the site's mark (the cluster key that identifies its last
            upload) after the last processed write, or None if no write has been processed.
        overlay: The versions to overlay on the copy, by key.
    """

    def __init__(self) -> None:
        self.last_write_number = 0
        self.last_upload_marker: bytes | None = None
        self.overlay: dict[str, Version] = {}
        self._writes: dict[int, OutboxWrite] = {}
        # Indexes over ``_writes``, so that the cost per upload does not grow with the backlog.
        self._pending_writes: dict[int, OutboxWrite] = {}
        self._uploaded_writes: list[tuple[int, int]] = []  # a heap of (applied revision, number)
        # Dependent writes, by their base's number.
        self._dependent_writes: dict[int, list[OutboxWrite]] = {}
        self._write_numbers_by_key: dict[str, list[int]] = {}
        self._total_bytes = 0

    def __len__(self) -> int:
        return len(self._writes)

    @property
    def size(self) -> int:
        """The bytes of the writes' keys and values."""
        return self._total_bytes

    @property
    def is_full(self) -> bool:
        """Whether the outbox has reached its count or size limit."""
        return len(self._writes) >= OUTBOX_WRITES_MAX or self._total_bytes >= OUTBOX_BYTES_MAX

    @property
    def head(self) -> OutboxWrite | None:
        """The oldest pending write."""
        return next(iter(self._pending_writes.values()), None)

    @property
    def pending_count(self) -> int:
        """The number of pending writes."""
        return len(self._pending_writes)

    def page(self, after: int, bytes_max: int) -> Iterator[OutboxWrite]:
        """Yield the pending writes after number ``after``, until they reach ``bytes_max``."""
        for write in self._pending_writes.values():
            if bytes_max <= 0:
                return
            if write.number > after:
                yield write
                bytes_max -= WRITE_OVERHEAD_BYTES + write.size
                bytes_max -= sum(map(len, write.base_revisions))

    def version(self, change: Change, time: int) -> Version | None:
        """Return the version that ``change`` would have as part of the next write."""
        key, value, content_type = change
        revision = PENDING_REVISION_BASE + self.last_write_number + 1
        return None if value is None else (key, value, content_type, revision, revision, 1, time)

    def base(self, key: str, committed_version: Version | None) -> int:
        """Return the revision, real or provisional, that a new write to ``key`` is based on.

        Args:
            key: The key.
            committed_version: The key's version in the copy, or None if it is missing there.
        """
        numbers = self._write_numbers_by_key.get(key)
        if not numbers:
            return 0 if committed_version is None else committed_version[REVISION]
        write = self._writes[numbers[-1]]
        if not write.applied_revision:
            return PENDING_REVISION_BASE + write.number
        return 0 if self.overlay[key][VALUE] is None else write.applied_revision

    def add(
        self,
        command_hash: bytes,
        time: int,
        changes: Sequence[Change],
        base_revisions: Mapping[str, int],
        *,
        is_blind_write: bool,
    ) -> int:
        """Append a pending write, and return its provisional revision."""
        self.last_write_number += 1
        self._insert_write(
            OutboxWrite(
                self.last_write_number,
                command_hash,
                time,
                tuple(changes),
                is_blind_write,
                dict(base_revisions),
            )
        )
        return PENDING_REVISION_BASE + self.last_write_number

    def record_outcome(self, number: int, revision: int | None, last_upload_marker: bytes) -> None:
        """Record the outcome of uploading the write with this ``number``.

        ``revision`` is the revision at which the cluster applied the write, or None if the cluster
        did not apply it as written.
        """
        self.last_upload_marker = last_upload_marker
        write = self._pending_writes.pop(number, None)
        if write is None:
            return
        deleted_keys = {key for key, value, _ in write.changes if value is None}
        for other in self._dependent_writes.pop(number, ()):
            for key, base in other.base_revisions.items():
                if base == PENDING_REVISION_BASE + number:
                    other.base_revisions[key] = (
                        0 if revision is not None and key in deleted_keys else revision
                    )
        if revision is None:
            self._drop_write(write)
        else:
            write.applied_revision = revision
            heappush(self._uploaded_writes, (revision, number))

    def drop_replicated_writes(self, revision: int) -> None:
        """Drop the uploaded writes that the copy, now at ``revision``, has received."""
        while self._uploaded_writes and self._uploaded_writes[0][0] <= revision:
            self._drop_write(self._writes[heappop(self._uploaded_writes)[1]])

    def _insert_write(self, write: OutboxWrite) -> None:
        self._writes[write.number] = write
        self._total_bytes += write.size
        if write.applied_revision:
            heappush(self._uploaded_writes, (write.applied_revision, write.number))
        else:
            self._pending_writes[write.number] = write
        for base in write.base_revisions.values():
            if base is not None and base > PENDING_REVISION_BASE:
                self._dependent_writes.setdefault(base - PENDING_REVISION_BASE, []).append(write)
        for key, _, _ in write.changes:
            self._write_numbers_by_key.setdefault(key, []).append(write.number)
            self._update_overlay(key)

    def _drop_write(self, write: OutboxWrite) -> None:
        del self._writes[write.number]
        self._total_bytes -= write.size
        for key, _, _ in write.changes:
            self._write_numbers_by_key[key].remove(write.number)
            self._update_overlay(key)

    def _update_overlay(self, key: str) -> None:
        numbers = self._write_numbers_by_key[key]
        if not numbers:
            del self._write_numbers_by_key[key], self.overlay[key]
            return
        write = self._writes[numbers[-1]]
        _, value, content_type = next(each for each in write.changes if each[0] == key)
        revision = PENDING_REVISION_BASE + write.number
        version = 0 if value is None else 1
        self.overlay[key] = key, value, content_type, revision, revision, version, write.time

    # --- snapshots --------------------------------------------------------------------------------

    def records(self) -> list[Fields]:
        """Return the outbox as snapshot records. The first record gives the number of writes."""
        head = (self.last_write_number, self.last_upload_marker, len(self._writes))
        return [
            head,
            *(
                (
                    write.number,
                    write.command_hash,
                    write.time,
                    write.changes,
                    write.is_blind_write,
                    tuple(write.base_revisions.items()),
                    write.applied_revision,
                )
                for write in self._writes.values()
            ),
        ]

    @classmethod
    def from_records(cls, records: Iterator[Fields]) -> Outbox:
        """Rebuild an outbox from the output of ``records``, consuming only those records."""
        outbox = cls()
        outbox.last_write_number, outbox.last_upload_marker, count = next(records)
        for _ in range(count):
            (
                number,
                command_hash,
                time,
                changes,
                is_blind_write,
                base_revisions,
                applied_revision,
            ) = next(records)
            outbox._insert_write(
                OutboxWrite(
                    number,
                    command_hash,
                    time,
                    changes,
                    is_blind_write,
                    dict(base_revisions),
                    applied_revision,
                )
            )
        return outbox
