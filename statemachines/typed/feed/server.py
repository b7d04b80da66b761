"""One replica's change feed: it follows the log, and answers consumers."""

from __future__ import annotations

import json
import logging
from collections.abc import Iterable, Iterator
from hashlib import blake2b
from itertools import chain
from typing import Any, Final, NamedTuple

from paxos.core.state_machine import RetryLater
from statemachines.common.snapshot_records import encode_chunks, read_records
from statemachines.typed.feed.buffer import ChangeBuffer, Entry
from statemachines.typed.feed.pages import PageReader
from statemachines.typed.feed.protocol import (
    CHANGES,
    LOST,
    PART,
    PENDING,
    Position,
    Switch,
    malformed_request,
    parse_position,
)
from statemachines.typed.generations import Generations
from statemachines.typed.requests.side_tables import FEED_CHUNK_PREFIX
from statemachines.typed.store.object_store import ObjectStore
from statemachines.typed.store.recorder import Recorder
from statemachines.typed.values.encoding import from_bytes, to_bytes

FEED_BYTES: Final = 32 * 1024 * 1024
"""The default size of the buffer, which holds about 100,000 small slots."""

FEED_BYTES_MIN: Final = 1024

PAGE_BYTES_MAX: Final = 256 * 1024
"""The size of a page, and of the changes in one response. A page blocks the node for some 10 ms."""

PART_BYTES: Final = 4 * PAGE_BYTES_MAX
"""A larger response is sent in parts, because one slot or record may exceed a frame."""

LARGE_RESPONSES_MAX: Final = 8
"""How many responses can be sent in parts at once. A consumer whose one is evicted asks again."""

_PAGES_PER_BUFFER: Final = 32  # a small buffer must not overflow while a consumer stores one page
_SLOT_HEADER_BYTES: Final = 24


class FeedUsage(NamedTuple):
    """The size of a replica's buffer, its limit, and how far back a cursor may lie."""

    bytes: int
    bytes_max: int
    seconds: float


class Feed:
    """The feed of the fields with these wire names.

    Attributes:
        names: The constructor argument.
        bytes_max: The constructor argument.
    """

    def __init__(self, names: tuple[str, ...], bytes_max: int) -> None:
        self.names, self.bytes_max = names, bytes_max
        self._page_bytes = min(PAGE_BYTES_MAX, bytes_max // _PAGES_PER_BUFFER)
        self._recorder = Recorder()
        self._pages = PageReader(self._page_bytes)
        self._large_responses: dict[bytes, bytes] = {}  # by hash, oldest first
        self._buffer: ChangeBuffer | None = None  # until the next slot ends
        self._version = 0  # in force
        self._state_schema: Any = None
        # A part of each mark. Two new clusters have equal results, whatever their initial states.
        self._schema_digest = b""
        self._last_empty_slot = 0  # before the cluster's first batch
        self._is_purging = False
        # By field, the slot after which it was recorded: ``feed=`` may have gained it since.
        self._recorded_after: dict[str, int] = {}
        self._restored_at = 0  # the latest slot from which a cluster was restored

    # --- following the state ---

    def attach(self, store: object) -> None:
        """Record the commits of a store. It has the state so far, or a switch precedes it."""
        self._pages.clear()
        self._recorder.names = {}
        if isinstance(store, ObjectStore):
            store.record(self.names, self._recorder)

    def switch(self, version: int, state_schema: Any, generations: Generations) -> None:
        """Follow an activation."""
        needs_copy = state_schema != self._state_schema or any(
            self._version < step <= version for each in generations for step in each._migrations
        )
        if needs_copy or version != self._version:
            self._recorder.commits.append(Switch(version=version, needs_copy=needs_copy))
        self._version, self._state_schema = version, state_schema
        described = json.dumps((version, state_schema), sort_keys=True).encode()
        self._schema_digest = blake2b(described, digest_size=8).digest()

    def end_slot(self, store: object, slot: int, digest: bytes, time: int, calendar: int) -> None:
        """Give the commits since the previous call their slot. ``store`` is None to pause."""
        buffer, recorder = self._buffer, self._recorder
        if not digest:
            self._last_empty_slot = slot
        if not digest or not isinstance(store, ObjectStore):
            self._clear()
            return
        digest += self._schema_digest
        if buffer is not None and store.recorder is recorder:
            if (slot, digest) == buffer.latest[:2]:
                return  # a snapshot with this buffer was restored
            if slot == buffer.latest.slot + 1 and self._add_slot(
                buffer, slot, digest, time, calendar
            ):
                return
        # Changes may have been missed, so no earlier cursor may continue.
        self._clear()
        self.attach(store)
        self._buffer = ChangeBuffer(Entry(slot, digest, calendar), time, self.bytes_max)
        is_first_batch = slot == self._last_empty_slot + 1
        self._recorded_after = dict.fromkeys(self.names, 0 if is_first_batch else slot)

    def _add_slot(
        self, buffer: ChangeBuffer, slot: int, digest: bytes, time: int, calendar: int
    ) -> bool:
        """Return whether the slot was recorded completely."""
        recorder = self._recorder
        try:
            data = to_bytes(recorder.commits) if recorder.commits else b""
            recorder.commits.clear()
            buffer.add_slot(Entry(slot, digest, calendar, data), time)
            if self._is_purging:
                self._is_purging = False
                buffer.purge()
        except Exception as error:  # noqa: BLE001 - the feed must not stop the replica
            recorder.error = type(error).__name__
        if recorder.error is not None:
            _log_dropped_buffer(f"recording slot {slot} raised {recorder.error}")
        return recorder.error is None

    def _clear(self) -> None:
        self._buffer, self._restored_at, self._is_purging = None, 0, False
        self._recorder.clear()
        self._large_responses.clear()

    def purge(self) -> None:
        """Discard the changes through the running slot; see ``ChangeBuffer.purge``."""
        self._is_purging = True
        self._pages.clear()
        self._large_responses.clear()

    def note_restore(self) -> None:
        """Note that a new cluster starts here. Its next slot has what ``skip_numbers`` changes."""
        if self._buffer is not None:
            self._restored_at = self._buffer.latest.slot

    def usage(self, calendar: int) -> FeedUsage:
        """Return the usage at a calendar time."""
        if self._buffer is None:
            return FeedUsage(0, self.bytes_max, 0.0)
        seconds = max(0, calendar - self._buffer.entries[0].calendar) / 1e6
        return FeedUsage(self._buffer.size, self.bytes_max, round(seconds, 3))

    # --- snapshots ---

    def capture(self) -> Iterator[bytes]:
        """Return chunks that follow those of the state, and that digests leave out."""
        if self._buffer is None or self._recorder.error is not None:
            return iter(())
        head = to_bytes((self._recorded_after, self._restored_at, self._recorder.commits))
        chunks = encode_chunks(chain([(head,)], self._buffer.capture()))
        return (FEED_CHUNK_PREFIX + each for each in chunks)

    def restore(self, store: object, chunks: list[bytes]) -> None:
        """Follow a store that was restored from a snapshot, which had these chunks of a feed."""
        self._clear()
        self.attach(store)
        if not chunks:
            return
        records = read_records(each.removeprefix(FEED_CHUNK_PREFIX) for each in chunks)
        try:
            recorded_after, restored_at, commits = from_bytes(next(records)[0])
            buffer = ChangeBuffer.load(records, self.bytes_max)
        except (ValueError, TypeError, LookupError, StopIteration) as error:
            _log_dropped_buffer(f"its snapshot cannot be read: {error!r}")
            return
        self._buffer, self._restored_at = buffer, restored_at
        self._recorder.commits += commits
        self._recorded_after = {n: recorded_after.get(n, buffer.latest.slot) for n in self.names}

    # --- answering consumers ---

    def answer(
        self, request: Any, cluster: str, skips_numbers: bool, *, is_watch: bool
    ) -> bytes | None:
        """Return the encoded response, or None if a watch must wait.

        Args:
            request: The plain data of the request.
            cluster: The ID of this replica's cluster.
            skips_numbers: Whether a restore changes the state.
            is_watch: Whether it may wait.

        Raises:
            CommandFailed: The request is malformed.
            RetryLater: It is a read, and this replica has no feed of one of the fields.
        """
        match request:
            case (int(kind), bytes(key), int(offset)) if kind == PART and offset >= 0:
                return self._read_part(key, offset)
            case (int(kind), *plain) if kind == CHANGES:
                position = parse_position(plain)
            case _:
                raise malformed_request()
        if missing := [each.name for each in position.fields if each.name not in self.names]:
            return refuse_consumer(f"the field {missing[0]!r}", is_watch=is_watch)
        if self._buffer is None:  # for example, the cluster has yet to apply its first batch
            return None if is_watch else to_bytes((PENDING,))
        response = self._read(self._buffer, position, cluster, skips_numbers, is_watch)
        if response is None:
            return None
        data = to_bytes(response)
        if len(data) <= PART_BYTES:
            return data
        self._large_responses[key := blake2b(data, digest_size=16).digest()] = data
        if len(self._large_responses) > LARGE_RESPONSES_MAX:
            del self._large_responses[next(iter(self._large_responses))]
        return self._read_part(key, 0)

    def _read_part(self, key: bytes, offset: int) -> bytes:
        data = self._large_responses.get(key, b"")
        end = offset + PART_BYTES
        if end >= len(data):
            self._large_responses.pop(key, None)
        return to_bytes((PART, key, len(data), data[offset:end]))

    def _read(
        self,
        buffer: ChangeBuffer,
        position: Position,
        cluster: str,
        skips_numbers: bool,
        is_watch: bool,
    ) -> tuple[Any, ...] | None:
        is_copying = any(each.unread != 0 for each in position.fields)
        if is_copying and buffer.entries[-1].slot <= max(self._recorded_after.values()):
            # The newest entry is where this replica has begun to record. Others may have begun
            # later, but they too have seen the latest slot.
            buffer.keep_latest_mark()
        mark = position.mark or buffer.entries[-1][:2]
        is_foreign = position.mark is not None and position.cluster != cluster
        entries = buffer.entries_after(mark)
        if entries is None or (is_foreign and skips_numbers and mark[0] > self._restored_at):
            return LOST, _explain_loss(buffer, mark[0], position.cluster if is_foreign else "")
        gaps = []
        for name, unread, _ in position.fields:
            if mark[0] < (start := self._recorded_after[name]):
                if unread is not None:
                    return LOST, f"{name!r} is in the feed only since slot {start}"
                gaps.append(name)
        slots: list[tuple[int, int, bytes]] = []
        room = self._page_bytes
        for entry in entries:
            if room <= 0:
                return CHANGES, cluster, mark, self._version, gaps, slots, None
            slots.append((entry.slot, entry.calendar, entry.data))
            mark, room = entry[:2], room - len(entry.data) - _SLOT_HEADER_BYTES
        if is_watch and not (slots or is_copying or is_foreign):
            return None
        # The consumer has every change now, so a page of the current state fits its copy.
        pages = list(self._read_pages(position, buffer.entries[-1].slot))
        return CHANGES, cluster, mark, self._version, gaps, slots, pages

    def _read_pages(self, position: Position, slot: int) -> Iterable[tuple[Any, bytes]]:
        cells = {name: cell for cell, name in self._recorder.names.items()}
        room = self._page_bytes
        for progress in position.fields:
            if progress.unread != 0 and room > 0:
                yield (page := self._pages.read(cells.get(progress.name), progress, slot))
                room -= len(page[1])


def refuse_consumer(subject: str, *, is_watch: bool) -> bytes:
    """Refuse a request, because this replica's code does not list a field in ``feed=``.

    A client retries a refused read, at the leader or another replica, but not a refused watch. So a
    watch gets ``LOST``, after which the consumer asks again with a read.

    Raises:
        RetryLater: The request is a read.
    """
    reason = (
        f"this replica has no change feed of {subject}: list it in typed.Machine(..., feed=[...]),"
        " and deploy that to every replica"
    )
    if not is_watch:
        raise RetryLater(reason)
    return to_bytes((LOST, reason))


def _explain_loss(buffer: ChangeBuffer, slot: int, other_cluster: str) -> str:
    if other_cluster:
        return (
            f"it belongs to cluster {other_cluster} at slot {slot}. This cluster was restored to an"
            " earlier slot, no longer keeps that slot, or is unrelated"
        )
    if slot < (oldest := buffer.entries[0].slot):
        return f"it is at slot {slot}, and the replica keeps only the changes after slot {oldest}"
    return f"slot {slot} has other results in this cluster, or the replica no longer knows them"


def _log_dropped_buffer(cause: str) -> None:
    logging.getLogger("paxos").warning(
        "a change feed has dropped its buffer, because %s. The state is unaffected, but consumers"
        " that are behind get CursorLost from this replica",
        cause,
    )
