"""The worker's outbox: a durable log of task outcomes that the task log has not acknowledged.

Once ``write`` returns, its reports survive a crash or power loss. Corruption is reported, never
skipped. A failed write is not retried, because the disk's state is unknown after an I/O error.

The outbox is one file in a dedicated directory. The file is a sequence of batches, and each batch
is durable before the next one is written::

    magic, body length, batch number (from 0), CRC-32 of number, length and body, body

Batch 0 holds the format, the owner and the reports that were pending when the file was created. It
is durable before the file is renamed into place. Only the last batch can therefore be a torn write.
Recovery drops a torn batch, which is safe because the ``write`` call for it never returned. Invalid
bytes followed by a valid batch are corruption.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Protocol

from msgpack import UnpackException, packb, unpackb

from paxos.core.errors import PaxosError
from paxos.storage.disk import Disk, File, RealDisk

FORMAT: Final = 1
FILE_NAME: Final = "outbox"
FRESH_NAME: Final = "outbox.fresh"
MAGIC: Final = b"POB\x01"
REWRITE_BYTES: Final = 1024 * 1024
"""The file is compacted when it reaches both this size and twice its initial size."""

_HEADER_STRUCT: Final = struct.Struct(">4sIQI")
_DONE_RECORD: Final = 1
_FAILED_RECORD: Final = 2
_ACK_RECORD: Final = 3


class OutboxFailed(PaxosError):
    """A disk operation failed. The outbox accepts no more writes, and its worker must stop."""


class OutboxDamaged(PaxosError):
    """The outbox file is corrupt or holds another owner's reports. The message names the fix."""


@dataclass(frozen=True, slots=True)
class Done:
    """A task's result. ``token`` is the claim's fencing token, which also identifies the report."""

    task: str
    token: int
    result: bytes
    details: bytes = b""


@dataclass(frozen=True, slots=True)
class Failed:
    """A task's failure. If ``retry`` is false, the task must not be retried."""

    task: str
    token: int
    reason: str
    retry: bool


Report = Done | Failed


class Outbox(Protocol):
    """Storage for task outcomes until the task log has acknowledged them."""

    @property
    def pending(self) -> tuple[Report, ...]:
        """The stored reports that have not been settled (acknowledged), oldest first."""

    def write(self, reports: Sequence[Report], settled: Iterable[int] = ()) -> None:
        """Store ``reports``, and remove the reports whose tokens are in ``settled``.

        This method blocks and is not thread-safe.
        """


class MemoryOutbox:
    """An in-memory outbox, which survives a lost connection but not a process restart."""

    def __init__(self) -> None:
        self._pending: dict[int, Report] = {}

    @property
    def pending(self) -> tuple[Report, ...]:
        """The stored reports that have not been settled (acknowledged), oldest first."""
        return tuple(self._pending.values())

    def write(self, reports: Sequence[Report], settled: Iterable[int] = ()) -> None:
        """Store ``reports``, and remove the reports whose tokens are in ``settled``."""
        _check_not_pending(self._pending, reports)
        _apply_write(self._pending, reports, settled)


class FileOutbox:
    """An outbox on disk.

    It keeps a finished task from running again if the worker crashes before the cluster has the
    result. The next worker of this name reports the stored results before it registers, and the
    cluster accepts them if the claim's lease has not expired. A flipped bit in the last stored
    results looks like an interrupted write, so those are dropped, and their tasks run again.

    Args:
        directory: A dedicated directory. It is created if missing, and locked until ``close``.
        owner: Identifies the cluster and node. A file with another owner's reports is rejected,
            because tokens from another cluster refer to different tasks.
        disk: The disk interface, or None for the local file system.
        former_owners: The same node in the clusters that this one was restored from. Their reports
            are kept, because a restored cluster never reuses a token.

    Raises:
        OutboxDamaged: The existing file is corrupt or holds another owner's reports.
        OutboxFailed: A disk operation failed.
        DirectoryInUse: Another process has locked the directory.
    """

    def __init__(
        self,
        directory: Path,
        owner: str,
        disk: Disk | None = None,
        *,
        former_owners: Sequence[str] = (),
    ) -> None:
        self._directory = directory
        self._owner = owner
        self._former_owners = former_owners
        self._disk = disk if disk is not None else RealDisk()
        self._pending: dict[int, Report] = {}
        self._file: File | None = None
        self._write_offset = 0  # where the next batch begins
        self._batch_count = 0  # the number of batches in the file
        self._compaction_threshold = 0  # the file size that triggers compaction
        self._has_failed = False
        try:
            self._disk.make_directory(directory)
            self._lock = self._disk.lock(directory)
        except OSError as error:
            raise OutboxFailed(f"{directory}: cannot be used: {error.strerror or error}") from error
        try:
            self._open()
        except BaseException:
            self._lock.release()
            raise

    @property
    def pending(self) -> tuple[Report, ...]:
        """The stored reports that have not been settled (acknowledged), oldest first."""
        return tuple(self._pending.values())

    def write(self, reports: Sequence[Report], settled: Iterable[int] = ()) -> None:
        """Durably store ``reports``, and remove the reports whose tokens are in ``settled``.

        This method blocks.

        Raises:
            OutboxFailed: This or an earlier disk operation failed. ``reports`` may or may not be
                durable.
            ValueError: A report with the same token is already pending.
        """
        tokens = tuple(settled)
        _check_not_pending(self._pending, reports)
        with self._fail_on_error():
            _apply_write(self._pending, reports, tokens)
            if self._write_offset >= self._compaction_threshold:
                self._rewrite_file()
            else:
                self._append(
                    [*map(_to_record, reports), *((_ACK_RECORD, token) for token in tokens)]
                )

    def close(self) -> None:
        """Close the file and unlock the directory. Stored reports remain on disk."""
        if self._file is not None:
            self._file.close()
            self._file = None
        self._has_failed = True
        self._lock.release()

    # --- reading ---------------------------------------------------------------------------------

    def _open(self) -> None:
        path = self._directory / FILE_NAME
        with self._fail_on_error():
            names = self._disk.names(self._directory)
            data = self._disk.read(path) if FILE_NAME in names else None
        if data is not None:
            try:
                self._recover(data)
            except _NewerFormat:
                raise OutboxDamaged(
                    f"{path}: unsupported format; this version reads format {FORMAT}: a later"
                    " release of multipaxos wrote it, so upgrade this program"
                ) from None
            except _ParseError as error:
                raise OutboxDamaged(
                    f"{path}: {error}; move the file away to continue without it. Tasks whose"
                    " results it contained will run again when their leases expire"
                ) from None
        # Never append to a recovered file, because it may end with a torn write.
        with self._fail_on_error():
            self._rewrite_file()

    def _recover(self, data: bytes) -> None:
        batches = list(_iter_batches(data))
        if not batches:
            raise _ParseError("the file is not an outbox, or its first batch is corrupt")
        _, end = batches[-1]
        if _has_later_batch(data, end):
            raise _ParseError(f"the file is corrupt at byte {end}")
        header, *records = (record for body, _ in batches for record in _unpack_records(body))
        if type(header) is tuple and header and type(header[0]) is int and header[0] > FORMAT:
            raise _NewerFormat
        if type(header) is not tuple or len(header) != 2 or header[0] != FORMAT:
            raise _ParseError(f"unsupported format; this version reads format {FORMAT}")
        for record in records:
            _replay_record(self._pending, record)
        if self._pending and header[1] not in (self._owner, *self._former_owners):
            raise _ParseError(f"the file belongs to {header[1]}, not to {self._owner}")

    # --- writing ---------------------------------------------------------------------------------

    def _rewrite_file(self) -> None:
        """Atomically replace the outbox file with one that holds only the pending reports."""
        temp_path = self._directory / FRESH_NAME
        if FRESH_NAME in self._disk.names(self._directory):
            self._disk.remove(temp_path)  # left by a crash before the rename
        old_file, self._file = self._file, self._disk.create(temp_path)
        if old_file is not None:
            old_file.close()
        self._write_offset = self._batch_count = 0
        self._append([(FORMAT, self._owner), *map(_to_record, self._pending.values())])
        self._compaction_threshold = max(REWRITE_BYTES, 2 * self._write_offset)
        self._disk.rename(temp_path, self._directory / FILE_NAME)
        self._disk.sync_directory(self._directory)

    def _append(self, records: list[tuple[object, ...]]) -> None:
        if self._file is None:
            raise OutboxFailed(f"{self._directory}: the outbox is closed")
        body: bytes = packb(records)
        rest = _encode_batch(self._batch_count, body)
        while rest:
            written = self._file.write_durably((rest,), self._write_offset)
            self._write_offset += written
            rest = rest[written:]
        self._batch_count += 1

    @contextmanager
    def _fail_on_error(self) -> Iterator[None]:
        """Mark the outbox as permanently failed if the body raises."""
        if self._has_failed:
            raise OutboxFailed(f"{self._directory}: the outbox has already failed, or is closed")
        try:
            yield
        except OSError as error:
            self._has_failed = True
            raise OutboxFailed(f"{self._directory}: {error.strerror or error}") from error
        except BaseException:
            self._has_failed = True
            raise


class _NewerFormat(Exception):
    """A later release wrote the file."""


class _ParseError(Exception):
    """The outbox file cannot be parsed. The message gives the reason."""


def _check_not_pending(pending: Mapping[int, Report], reports: Sequence[Report]) -> None:
    for report in reports:
        if report.token in pending:
            raise ValueError(f"token {report.token} of task {report.task} is already pending")


def _apply_write(
    pending: dict[int, Report], reports: Sequence[Report], acked_tokens: Iterable[int]
) -> None:
    pending.update((report.token, report) for report in reports)
    for token in acked_tokens:
        pending.pop(token, None)


def _to_record(report: Report) -> tuple[object, ...]:
    match report:
        case Done():
            details = (report.details,) if report.details else ()
            return _DONE_RECORD, report.task, report.token, report.result, *details
        case Failed():
            return _FAILED_RECORD, report.task, report.token, report.reason, report.retry


def _replay_record(pending: dict[int, Report], record: Any) -> None:
    # Literals for _DONE_RECORD, _FAILED_RECORD and _ACK_RECORD, because bare names would be capture
    # patterns.
    match record:
        case (1, str(task), int(token), bytes(result)):
            pending[token] = Done(task, token, result)
        case (1, str(task), int(token), bytes(result), bytes(details)):
            pending[token] = Done(task, token, result, details)
        case (2, str(task), int(token), str(reason), bool(retry)):
            pending[token] = Failed(task, token, reason, retry)
        case (3, int(token)):
            pending.pop(token, None)
        case _:
            raise _ParseError("the file contains an unknown record type")


def _encode_batch(number: int, body: bytes) -> bytes:
    return _HEADER_STRUCT.pack(MAGIC, len(body), number, _checksum(number, body)) + body


def _checksum(number: int, body: bytes) -> int:
    return zlib.crc32(body, zlib.crc32(struct.pack(">QI", number, len(body))))


def _iter_batches(data: bytes) -> Iterator[tuple[bytes, int]]:
    """Yield the body and end offset of each batch, up to the first invalid one."""
    end = number = 0
    while (body := _read_batch(data, end, number)) is not None:
        end += _HEADER_STRUCT.size + len(body)
        number += 1
        yield body, end


def _read_batch(data: bytes, start: int, number: int | None = None) -> bytes | None:
    """Return the body of the batch at ``start``, or None if it is invalid or misnumbered."""
    if len(data) - start < _HEADER_STRUCT.size:
        return None
    magic, length, stored_batch_number, checksum = _HEADER_STRUCT.unpack_from(data, start)
    if magic != MAGIC or number not in (None, stored_batch_number):
        return None
    begin = start + _HEADER_STRUCT.size
    body = data[begin : begin + length]
    return (
        body if len(body) == length and _checksum(stored_batch_number, body) == checksum else None
    )


def _has_later_batch(data: bytes, start: int) -> bool:
    """Return whether a valid batch begins at or after the offset ``start``.

    Such a batch proves that the bytes before it were durable, so they cannot be a torn write.
    """
    while (start := data.find(MAGIC, start)) >= 0:
        if _read_batch(data, start) is not None:
            return True
        start += 1
    return False


def _unpack_records(body: bytes) -> Sequence[Any]:
    try:
        records = unpackb(body, use_list=False, max_map_len=0, max_ext_len=0)
    except UnpackException, ValueError, TypeError, OverflowError, RecursionError:
        records = None
    if type(records) is not tuple:
        raise _ParseError("a batch is not a list of records")
    return records
