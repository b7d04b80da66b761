"""The responses that wait to be sent on one watch stream, and their conversion to messages."""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from itertools import groupby
from typing import Final, NamedTuple, NoReturn

import trio

from paxos.gateway.kv import HeaderFactory, encode_key_value
from paxos.gateway.wire import messages
from statemachines.edge_config.kv.types import Event

BACKLOG_BYTES_MAX: Final = 4 * 1024 * 1024
"""The backlog at which a stream accepts no further batch of events, and no further request."""

RESPONSE_BYTES_MAX: Final = 1024 * 1024
"""The size limit for merged revisions and for fragments. gRPC clients accept 4 MiB by default."""

UNMERGED_REVISIONS_MAX: Final = 8
"""A batch of up to this many revisions gets one response per revision, like etcd's live events."""

_EVENT_OVERHEAD_BYTES = 256  # an upper bound on the framing of an event, and roughly its memory


class WatchOptions(NamedTuple):
    """The options of a watch that determine its responses."""

    watch_id: int
    prev_kv: bool
    fragment: bool


class Backlog:
    """An ordered queue of responses. Events stay unencoded, and are shared with other watches.

    Attributes:
        max_revision: The highest revision of any event or progress notification that was queued.
    """

    def __init__(self, header: HeaderFactory) -> None:
        self.max_revision = 0
        self._make_header = header
        self._entries: deque[tuple[Iterable[messages.WatchResponse], int]] = deque()
        self._queued_bytes = 0
        self._send_waiters = trio.lowlevel.ParkingLot()
        self._capacity_waiters = trio.lowlevel.ParkingLot()

    @property
    def has_capacity(self) -> bool:
        """Whether the backlog is below its limit."""
        return self._queued_bytes < BACKLOG_BYTES_MAX

    async def wait_for_capacity(self) -> None:
        """Wait until the backlog is below its limit."""
        while not self.has_capacity:
            await self._capacity_waiters.park()

    def add_control_response(self, revision: int, response: messages.WatchResponse) -> None:
        """Queue a response without events."""
        response.header.CopyFrom(self._make_header(revision))
        self._add((response,), _EVENT_OVERHEAD_BYTES)

    def add_progress(self, revision: int, watch_id: int) -> None:
        """Queue a progress notification: a promise that no event up to ``revision`` follows."""
        self.max_revision = max(self.max_revision, revision)
        self.add_control_response(revision, messages.WatchResponse(watch_id=watch_id))

    def add_events(self, events: Sequence[Event], options: WatchOptions) -> None:
        """Queue the events of whole revisions."""
        self.max_revision = max(self.max_revision, events[-1].kv.mod_revision)
        self._add(self._build_responses(events, options), _events_size(events, prev_kv=True))

    async def send_all(self, send: Callable[[messages.WatchResponse], Awaitable[None]]) -> NoReturn:
        """Send responses as they are queued. Clients require consecutive fragments."""
        while True:
            while not self._entries:
                await self._send_waiters.park()
            responses, size = self._entries.popleft()
            for response in responses:
                await send(response)
            self._queued_bytes -= size
            # So that a query is worth its round trip.
            if self._queued_bytes < BACKLOG_BYTES_MAX // 2:
                self._capacity_waiters.unpark_all()

    def _add(self, responses: Iterable[messages.WatchResponse], size: int) -> None:
        self._entries.append((responses, size))
        self._queued_bytes += size
        self._send_waiters.unpark()

    def _build_responses(
        self, events: Sequence[Event], options: WatchOptions
    ) -> Iterator[messages.WatchResponse]:
        revisions = [list(each) for _, each in groupby(events, lambda e: e.kv.mod_revision)]
        if len(revisions) > UNMERGED_REVISIONS_MAX:
            revisions = list(_merge_groups(revisions, options))
        for batch in revisions:
            # Some clients resume after the header's revision, so it must not pass the events.
            header = self._make_header(batch[-1].kv.mod_revision)
            parts = (
                list(_merge_groups(([each] for each in batch), options))
                if options.fragment
                else [batch]
            )
            for part in parts:
                yield messages.WatchResponse(
                    header=header,
                    watch_id=options.watch_id,
                    fragment=part is not parts[-1],
                    events=[_event_message(each, options) for each in part],
                )


def _merge_groups(groups: Iterable[list[Event]], options: WatchOptions) -> Iterator[list[Event]]:
    """Join consecutive groups up to ``RESPONSE_BYTES_MAX``, without splitting any."""
    merged: list[Event] = []
    total = 0
    for group in groups:
        size = _events_size(group, prev_kv=options.prev_kv)
        if merged and total + size > RESPONSE_BYTES_MAX:
            yield merged
            merged, total = [], 0
        merged += group
        total += size
    yield merged


def _events_size(events: Sequence[Event], *, prev_kv: bool) -> int:
    size = _EVENT_OVERHEAD_BYTES * len(events)
    for event in events:
        size += len(event.kv.key) + len(event.kv.value)
        if prev_kv and event.prev_kv is not None:
            size += len(event.prev_kv.key) + len(event.prev_kv.value)
    return size


def _event_message(event: Event, options: WatchOptions) -> messages.Event:
    previous = encode_key_value(event.prev_kv) if options.prev_kv and event.prev_kv else None
    return messages.Event(type=int(event.deleted), kv=encode_key_value(event.kv), prev_kv=previous)
