"""The results record: what a node's state machines returned, in two files beside its log.

The log holds commands, but not their results. This record adds each command's result and effect, so
that changed code can be compared with the code that ran. For a state machine that reports no
effects, it adds some digests of the state. It is not replicated, and no write fsyncs it. Any part
of it may be missing, which reduces what can be compared; see ``paxos.replay.lost_results``.

A file starts with ``MAGIC``, followed by frames. A frame is a 4-byte length, a 4-byte CRC-32, and a
msgpack array whose first item is the frame's kind:

- ``RUN_FRAME``: the fields of ``NodeRun``. The following frames belong to this run of the node.
- ``RESULTS_FRAME``: a slot, the checksum of its value, and its result pieces after
  ``truncate_result``.
- ``STATE_FRAME``: a slot, and the digest of each state machine after that slot. For slot 0, it
  holds the run's Python version instead, because a reader stops at a frame of an unknown kind.
- ``TRUSTED_FRAME``: the slots through which the run's results and states are trusted. The last one
  wins.

A run may have used faulty code that its peers would have outvoted. Only trusted entries can stop a
node from starting, and the next run discards the others. ``paxos.replay.recorder`` decides.

The record has the first 128 bytes of each result, and a hash of a longer one. It is fsynced only
when the node starts, stops or becomes idle. A node with only built-in state machines writes none,
and neither does one that was opened with ``storage=``. Except after a power failure, a missing,
corrupt or unwritable record never stops a node.

Results are not in the log, because a result is known only after its slot is durable, so that would
need another replicated write. The startup check replays on the side, because a node applies the
last slots of its previous run only after an election, when it is too late to refuse.
"""

from __future__ import annotations

import math
import os
import struct
import sys
import zlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from hashlib import blake2b
from pathlib import Path
from typing import Any, NamedTuple

from msgpack import Packer, UnpackException, unpackb

from paxos.core.consensus.value import Value
from paxos.core.ids import Slot
from paxos.core.serving.hooks import compared_chunks
from paxos.core.state_machine import StateMachine
from paxos.storage.disk import (
    TEMPORARY_SUFFIX,
    create_private_file,
    flush_and_fsync,
    write_atomically,
)
from paxos.support.directory_pin import DirectoryPin
from paxos.support.forks import close_descriptor, open_descriptor

RESULTS_FILE_NAME = "results.log"
ROTATED_FILE_NAME = "results.before.log"
RESULTS_GLOB = "results*.log"

MAGIC = b"paxos results format 1\n"
RUN_FRAME, RESULTS_FRAME, STATE_FRAME, TRUSTED_FRAME = range(4)

PYTHON_VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"

ALL_SLOTS = 2**62
"""In a ``TRUSTED_FRAME``, this also covers the frames that the run appends afterwards."""

VERBATIM_BYTES_MAX = 128
"""A longer result is stored as this many bytes and a hash of the whole."""

_HEADER = struct.Struct(">II")
_CRC_SEED = 1  # with 0, a block of zeros would pass as empty frames


class NodeRun(NamedTuple):
    """One start of a node, with the settings that a replay needs besides the data directory.

    Attributes:
        number: A random number that identifies the run.
        cluster: The cluster ID.
        feature: The feature level at which the cluster was bootstrapped.
        alpha: See ``Configurations``.
        sessions_max: See ``Limits``.
        session_requests_max: See ``Limits``.
        app_machines: The names of the application's state machines.
        builtin_machines: The names of the other state machines.
    """

    number: int
    cluster: str
    feature: int
    alpha: int
    sessions_max: int
    session_requests_max: int
    app_machines: tuple[str, ...]
    builtin_machines: tuple[str, ...]


class SlotResults(NamedTuple):
    """The checksum of the value that was applied in a slot, and the slot's shortened results."""

    checksum: int
    pieces: tuple[bytes, ...]


@dataclass(slots=True)
class RecordedEntries:
    """The recorded entries, each by slot.

    Attributes:
        results: The results.
        states: The state digests, by state machine.
        state_checksums: The checksum of the last value that a state includes, if it is known. A
            node that lost the end of its log may have decided another value for that slot since.
    """

    results: dict[Slot, SlotResults] = field(default_factory=dict)
    states: dict[Slot, dict[str, bytes]] = field(default_factory=dict)
    state_checksums: dict[Slot, int | None] = field(default_factory=dict)

    def add(self, run: RecordedEntries, last_result_slot: float, last_state_slot: float) -> None:
        """Add the entries of a later run, up to these slots."""
        self.results |= {s: each for s, each in run.results.items() if s <= last_result_slot}
        for slot, digests in run.states.items():
            if slot <= last_state_slot:
                applied = run.results.get(slot) or self.results.get(slot)
                self.states[slot] = digests
                self.state_checksums[slot] = None if applied is None else applied.checksum


@dataclass(slots=True)
class ResultsRecord:
    """The readable contents of the record.

    Attributes:
        run: The latest run, or None if nothing is readable.
        trusted: The trusted entries of all runs.
        entries: ``trusted``, and all entries of the latest run.
        valid_bytes: The length of the readable start of the current file.
        last_rotated_slot: The highest slot in the previous file.
        python_versions: The highest slot that was recorded on each Python version. Empty if
            the record names no version.
    """

    run: NodeRun | None = None
    trusted: RecordedEntries = field(default_factory=RecordedEntries)
    entries: RecordedEntries = field(default_factory=RecordedEntries)
    valid_bytes: int = 0
    last_rotated_slot: Slot = 0
    python_versions: dict[str, Slot] = field(default_factory=dict)


def value_checksum(value: Value) -> int:
    """Return a checksum that distinguishes the values that can be proposed for one slot."""
    return zlib.crc32(value.commands, (value.stamp or 0) & 0xFFFFFFFF)


def truncate_result(result: bytes) -> bytes:
    """Return a result in its recorded form."""
    if len(result) <= VERBATIM_BYTES_MAX:
        return result
    return result[:VERBATIM_BYTES_MAX] + blake2b(result, digest_size=8).digest()


def chunks_digest(chunks: Iterable[bytes], bytes_max: int | None = None) -> bytes:
    """Return the digest of a state machine's snapshot, or ``b""`` if it exceeds ``bytes_max``."""
    digest, size = blake2b(digest_size=16), 0
    for chunk in compared_chunks(chunks):
        size += len(chunk)
        if bytes_max is not None and size > bytes_max:
            return b""
        digest.update(chunk)
    return digest.digest()


def records_effects(machine: StateMachine) -> bool:
    """Whether a state machine's results now include the effects, and so cover its whole state."""
    return bool(getattr(machine, "_records_effects", False))


def is_built_in(machine: StateMachine) -> bool:
    """Whether the library provides all of a state machine's logic."""
    module = type(machine).__module__
    return module.startswith(("statemachines.", "paxos.")) and not module.startswith(
        "statemachines.typed"
    )


# --- reading ------------------------------------------------------------------------------------


def read_record(directory: Path, cluster: str) -> ResultsRecord:
    """Read a data directory's record. Unreadable parts and other clusters' runs are skipped."""
    return parse(
        _read_optional_file(directory / ROTATED_FILE_NAME),
        _read_optional_file(directory / RESULTS_FILE_NAME),
        cluster,
    )


def _read_optional_file(path: Path) -> bytes:
    try:
        return path.read_bytes() if path.is_file() else b""
    except OSError:
        return b""  # the record is optional, and its writer logs what is wrong with the file


def parse(rotated: bytes, current: bytes, cluster: str) -> ResultsRecord:
    """Parse the contents of both files, each up to its first invalid frame. Never raises."""
    record = ResultsRecord()
    runs: dict[int, RecordedEntries] = {}
    trusted: dict[int, tuple[Slot, Slot]] = {}
    for data, is_current in ((rotated, False), (current, True)):
        run, end, through = None, 0, 0
        for frame, frame_end in _iter_frames(data):
            if (started := _parse_run_frame(frame, cluster)) is not None:
                run = record.run = started
                runs.setdefault(run.number, RecordedEntries())
            elif run is None or not _apply_frame(frame, runs[run.number]):
                break
            elif frame[0] == TRUSTED_FRAME:
                trusted[run.number] = frame[1:]
            else:
                through = max(through, frame[1])
            end = frame_end
        if is_current:
            record.valid_bytes = end
        else:
            record.last_rotated_slot = through
    for number, entries in runs.items():
        if isinstance(raw_version := entries.states.pop(0, {}).get("python"), bytes):
            python = raw_version.decode(errors="replace")
            last = max((*entries.results, *entries.states, record.python_versions.get(python, 0)))
            record.python_versions[python] = last
        record.trusted.add(entries, *trusted.get(number, (0, 0)))
    base = record.trusted
    record.entries = RecordedEntries(
        base.results.copy(), base.states.copy(), base.state_checksums.copy()
    )
    if record.run is not None:
        record.entries.add(runs[record.run.number], math.inf, math.inf)
    return record


def _iter_frames(data: bytes) -> Iterator[tuple[Any, int]]:
    """Yield each valid frame, and the offset of its end."""
    start = len(MAGIC)
    while data.startswith(MAGIC) and start + _HEADER.size <= len(data):
        length, checksum = _HEADER.unpack_from(data, start)
        start += _HEADER.size + length
        body = data[start - length : start]
        if start > len(data) or zlib.crc32(body, _CRC_SEED) != checksum:
            return
        try:
            frame = unpackb(body, use_list=False)
        except UnpackException, ValueError:
            return
        yield frame, start


def _parse_run_frame(frame: Any, cluster: str) -> NodeRun | None:
    match frame:
        case (kind, int(), str(), int(), int(), int(), int(), tuple(), tuple()) if (
            kind == RUN_FRAME
        ):
            run = NodeRun(*frame[1:])
            has_valid_names = all(
                type(name) is str for name in run.app_machines + run.builtin_machines
            )
            return run if run.cluster == cluster and min(run[2:6]) > 0 and has_valid_names else None
    return None


def _apply_frame(frame: Any, entries: RecordedEntries) -> bool:
    """Store a frame's entry, if it has one. Return whether the frame is well formed."""
    match frame:
        case (kind, int(slot), int(checksum), tuple(pieces)) if kind == RESULTS_FRAME:
            if set(map(type, pieces)) - {bytes}:
                return False
            entries.results[slot] = SlotResults(checksum, pieces)
            return True
        case (kind, int(slot), dict(digests)) if kind == STATE_FRAME:
            entries.states[slot] = digests
            return True
        case (kind, int(), int()):
            return bool(kind == TRUSTED_FRAME)
    return False


# --- writing ------------------------------------------------------------------------------------


def _drop_results(data: bytes, through: Slot) -> bytes:
    """Return a file's valid frames, except for the results of the slots up to ``through``."""
    kept, start = [MAGIC], len(MAGIC)
    for frame, end in _iter_frames(data):
        match frame:
            case (kind, int(slot), *_) if kind == RESULTS_FRAME and slot <= through:
                pass
            case (kind, int(slot), *_) if kind == STATE_FRAME and 0 < slot < through:
                pass
            case _:
                kept.append(data[start:end])
        start = end
    return b"".join(kept)


def _write_private_file(path: Path, data: bytes) -> None:
    path.unlink(missing_ok=True)
    with create_private_file(path) as file:
        file.write(data)
        flush_and_fsync(file)


class RecordWriter:
    """Buffers the frames of one run, and appends them to the record.

    Args:
        directory: The data directory, which this process has locked.
        run: The run.
        record: What the directory holds already. An invalid tail is overwritten.

    Attributes:
        buffer: The frames that are not written yet.
    """

    def __init__(self, directory: Path, run: NodeRun, record: ResultsRecord) -> None:
        self.path = directory / RESULTS_FILE_NAME
        self._pin = DirectoryPin(directory)
        self._pack = Packer().pack
        self._file: int | None = None  # open since the last successful flush
        self._size = record.valid_bytes
        self._last_slot = max((*record.entries.results, *record.entries.states), default=0)
        self._last_rotated_slot = record.last_rotated_slot
        self._rotation_slot: Slot = 0
        self._run_frame = self._encode_frame((RUN_FRAME, *run)) + self._encode_frame(
            (STATE_FRAME, 0, {"python": PYTHON_VERSION.encode()})
        )
        self._has_run_frame = False  # whether the current file has the frame of this run
        self.buffer = bytearray()
        self._is_purging = False

    def _encode_frame(self, items: tuple[Any, ...]) -> bytes:
        body: bytes = self._pack(items)
        return _HEADER.pack(len(body), zlib.crc32(body, _CRC_SEED)) + body

    def add_results(self, slot: Slot, checksum: int, results: list[bytes]) -> None:
        """Buffer the shortened results of a slot."""
        self.buffer += self._encode_frame((RESULTS_FRAME, slot, checksum, results))

    def add_state_digests(self, slot: Slot, digests: dict[str, bytes]) -> None:
        """Buffer the state digests after a slot."""
        self.buffer += self._encode_frame((STATE_FRAME, slot, digests))

    def add_trusted(self, trusted: tuple[Slot, Slot]) -> None:
        """Buffer the slots through which this run's results and states are trusted."""
        self.buffer += self._encode_frame((TRUSTED_FRAME, *trusted))

    def write_buffer(self) -> bool:
        """Append the buffer with one system call. Return False if that takes a ``flush``."""
        if self._file is None:
            return False
        try:
            if os.pwrite(self._file, self.buffer, self._size) != len(self.buffer):
                return False
        except OSError:
            return False  # the flush meets the same error, and reports it
        self._size += len(self.buffer)
        self.buffer.clear()
        return True

    def close(self) -> None:
        """Close the file."""
        if self._file is not None:
            file, self._file = self._file, None
            close_descriptor(file)

    def flush(self, through: Slot, trusted: tuple[Slot, Slot], compacted_through: Slot) -> None:
        """Write the buffer. The previous file is dropped once the log no longer has its slots.

        Args:
            through: No buffered slot is above this one.
            trusted: The slots through which this run's results and states are trusted.
            compacted_through: The log's compaction point.

        Raises:
            OSError: The buffered frames are lost. A later call may succeed.
        """
        self.add_trusted(trusted)
        frames, self.buffer = self.buffer, bytearray()
        self._last_slot = max(self._last_slot, through)
        self.close()
        self._pin.check()
        is_rotated_file_obsolete = compacted_through > self._rotation_slot and (
            compacted_through >= self._last_rotated_slot
        )
        if self._size and is_rotated_file_obsolete and not self._is_purging:
            self._size, self._rotation_slot = 0, compacted_through
            self._last_rotated_slot = self._last_slot
            self.path.replace(self.path.with_name(ROTATED_FILE_NAME))
        self._append(frames)

    @contextmanager
    def purging(self, through: Slot) -> Iterator[Callable[[], None]]:
        """Remove the results up to ``through`` from the files. The buffer must have none of them.

        Call the function that this yields in another thread. Writes may continue meanwhile.

        Raises:
            OSError: Some of those results may be left.
        """
        rotated, size = self.path.with_name(ROTATED_FILE_NAME), self._size
        temp_path = self.path.with_name(RESULTS_FILE_NAME + TEMPORARY_SUFFIX)

        def filter_files() -> None:
            if rotated.is_file():
                write_atomically(rotated, [_drop_results(rotated.read_bytes(), through)])
            data = _read_optional_file(self.path)[:size]
            _write_private_file(temp_path, _drop_results(data, through))

        self._pin.check()
        self._is_purging = True
        try:
            yield filter_files
            if self.path.is_file():
                with self.path.open("rb") as old, temp_path.open("ab") as new:
                    old.seek(size or len(MAGIC))
                    new.write(self._run_frame + old.read(max(0, self._size - old.tell())))
                    new_size = new.tell()
                self.close()
                temp_path.replace(self.path)
                self._size, self._has_run_frame = new_size, True
        finally:
            self._is_purging = False
            temp_path.unlink(missing_ok=True)

    def _append(self, frames: bytearray) -> None:
        # Opened each time, so that a deleted file is created again. O_NONBLOCK is for a FIFO.
        file = open_descriptor(self.path, os.O_WRONLY | os.O_CREAT | os.O_NONBLOCK, 0o600)
        try:
            file_size = os.fstat(file).st_size
            if file_size < self._size:
                self._size = 0
            if file_size != self._size:
                os.ftruncate(file, self._size)
            if not (self._size and self._has_run_frame):
                frames[:0] = (b"" if self._size else MAGIC) + self._run_frame
                self._has_run_frame = False
            if os.pwrite(file, frames, self._size) != len(frames):
                raise OSError("the write was incomplete")
            self._size += len(frames)
        except BaseException:
            close_descriptor(file)
            raise
        self._has_run_frame, self._file = True, file
