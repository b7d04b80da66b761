"""etcd's Watch service: streams that each carry any number of watches.

A watch is in one of two states. While it is up to date, it is subscribed to a shared feed. While it
is behind, because it started in the past or its client reads slowly, it catches up by queries at
the client's pace. In both states one revision marks its position, so no event is lost or repeated.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from functools import partial
from typing import Final, NoReturn
from weakref import WeakValueDictionary

import trio

from paxos.core.errors import PaxosError
from paxos.core.state_machine import CommandFailed
from paxos.gateway.callers import NO_CREDENTIALS, CallerRegistry
from paxos.gateway.errors import to_rpc_error
from paxos.gateway.kv import HeaderFactory
from paxos.gateway.watch_backlog import Backlog, WatchOptions
from paxos.gateway.watch_feeds import (
    READ_DENIED_ERRORS,
    RETRY_DELAY_S,
    Feed,
    FeedPool,
    current_revision,
    fetch_changes,
    retry_read,
)
from paxos.gateway.watch_ranges import UNBOUNDED_END, KeyRange
from paxos.gateway.wire import messages
from paxos.gateway.wire.rpc import Call, Handlers, Message
from paxos.support.exception_groups import unwrap_groups
from statemachines.edge_config.kv.client import KvClient
from statemachines.edge_config.kv.types import Event, KeyCompacted

WATCHES_MAX: Final = 100_000
"""The limit on watches per stream. Each takes a few kilobytes."""

PROGRESS_INTERVAL_S: Final = 10.0
"""The interval of progress notifications.

It is shorter than etcd's ten minutes because the store compacts its history automatically, and a
client can resume only from a revision that is still retained.
"""

NO_WATCH_ID: Final = -1
"""The watch ID of a refusal, and of a progress notification for all watches of the stream."""

_FILTER_NO_PUT, _FILTER_NO_DELETE = 0, 1  # etcd's filters

Send = Callable[[messages.WatchResponse], Awaitable[None]]


def handlers(callers: CallerRegistry, header: HeaderFactory, nursery: trio.Nursery) -> Handlers:
    """Return the handlers of the Watch service. ``nursery`` runs the polls that streams share."""
    # Each entry refers to its caller's client, so the client's ``id`` cannot be reused meanwhile.
    feeds_by_client: WeakValueDictionary[int, FeedPool] = WeakValueDictionary()

    async def watch(call: Call, requests: AsyncIterator[messages.WatchRequest], send: Send) -> None:
        if callers.lacks_credentials(call):
            # Like etcd, refuse each watch. If the stream fails, some clients silently reconnect.
            async for request in requests:
                if request.HasField("create_request"):
                    await send(_rejection_response(NO_CREDENTIALS, header=header(0)))
            return
        async with callers.authenticate(call) as caller:
            feeds = feeds_by_client.setdefault(id(caller.kv), FeedPool(caller.kv, nursery))
            with unwrap_groups():
                await _WatchStream(caller.kv, feeds, header).run(requests, send)

    return {"/etcdserverpb.Watch/Watch": watch}


class _WatchStream:
    """The watches of one call.

    Attributes:
        barrier: While a progress request is being served, the revision that it will report. No
            later event is queued until then, so that a client's position never moves backward.
        catch_up_lock: Lets one watch query at a time, which bounds the backlog.
    """

    def __init__(self, kv: KvClient, feeds: FeedPool, header: HeaderFactory) -> None:
        self.kv = kv
        self.feeds = feeds
        self.backlog = Backlog(header)
        self.barrier: int | None = None
        self.catch_up_lock = trio.Lock()
        self._watches: dict[int, _Watch] = {}
        self._next_id = 0
        self._revision = 0  # the latest revision that a query has returned
        self._barrier_released = trio.Event()

    async def run(self, requests: AsyncIterator[messages.WatchRequest], send: Send) -> None:
        """Serve the stream until it is cancelled, even after the client has finished sending."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.backlog.send_all, send)
                nursery.start_soon(self._notify_periodically)
                async for request in requests:
                    await self.backlog.wait_for_capacity()
                    if request.HasField("create_request"):
                        await self._create(request.create_request, nursery)
                    elif request.HasField("cancel_request"):
                        self._cancel(request.cancel_request.watch_id)
                    elif request.HasField("progress_request"):
                        await self._report_progress()
        except* PaxosError as errors:
            raise errors.exceptions[0] from None  # concurrent errors have the same cause

    async def current_revision(self, range_to_authorize: KeyRange | None = None) -> int:
        """Return the store's revision, and check read permission on ``range_to_authorize``."""
        self._revision = await retry_read(partial(current_revision, self.kv, range_to_authorize))
        return self._revision

    async def wait_for_barrier(self, after: int) -> None:
        """Wait until events after the revision ``after`` may be queued."""
        while self.barrier is not None and after >= self.barrier:
            await self._barrier_released.wait()

    async def _create(self, request: messages.WatchCreateRequest, nursery: trio.Nursery) -> None:
        keys = KeyRange(request.key or UNBOUNDED_END, request.range_end)
        try:
            revision = await self.current_revision(None if keys.is_empty else keys)
            refusal = self._rejection_reason(keys, request.watch_id)
        except CommandFailed as failure:
            revision, refusal = self._revision, _cancel_reason(failure)
        if refusal:
            self.backlog.add_control_response(revision, _rejection_response(refusal))
            return
        watch_id = request.watch_id or self._allocate_watch_id()
        watch = self._watches[watch_id] = _Watch(self, watch_id, keys, request, revision)
        self.backlog.add_control_response(
            revision, messages.WatchResponse(watch_id=watch_id, created=True)
        )
        nursery.start_soon(self._serve, watch, revision)

    def _rejection_reason(self, keys: KeyRange, watch_id: int) -> str:
        """Return why a watch cannot be created, in etcd's words where it has them, or ""."""
        if keys.is_empty:
            return "mvcc: watcher range is empty"
        if watch_id and watch_id in self._watches:
            return "mvcc: duplicate watch ID provided on the WatchStream"
        if watch_id == NO_WATCH_ID:
            return f"the watch ID {NO_WATCH_ID} is reserved: choose another"
        if len(self._watches) >= WATCHES_MAX:
            return f"too many watches on one stream: the limit is {WATCHES_MAX}"
        return ""

    def _allocate_watch_id(self) -> int:
        while self._next_id in self._watches:
            self._next_id += 1
        self._next_id += 1
        return self._next_id - 1

    async def _serve(self, watch: _Watch, revision: int) -> None:
        try:
            await watch.run(revision)
        except KeyCompacted as compacted:
            self._end_watch(watch, messages.WatchResponse(compact_revision=compacted.oldest))
        except CommandFailed as failure:
            self._end_watch(watch, messages.WatchResponse(cancel_reason=_cancel_reason(failure)))

    def _cancel(self, watch_id: int) -> None:
        if watch_id in self._watches:  # like etcd, do not respond to an unknown ID
            self._end_watch(self._watches[watch_id], messages.WatchResponse())

    def _end_watch(self, watch: _Watch, response: messages.WatchResponse) -> None:
        if not watch.has_ended:
            watch.end()
            del self._watches[watch.id]
            response.watch_id, response.canceled = watch.id, True
            self.backlog.add_control_response(
                max(self._revision, self.backlog.max_revision), response
            )

    async def _report_progress(self) -> None:
        """Report the current revision, once every watch has queued its events up to it."""
        revision = await self.current_revision()
        self.barrier = revision = max(revision, self.backlog.max_revision)
        started = await _advance_watches(self._watches.values(), revision)
        # A client resumes from the reported revision, which must not precede a watch's start.
        can_broadcast_progress = all(
            watch.base_revision <= revision for watch in self._watches.values()
        )
        for watch_id in (
            [NO_WATCH_ID] if can_broadcast_progress else [watch.id for watch in started]
        ):
            self.backlog.add_progress(revision, watch_id)
        self.barrier = None
        self._barrier_released.set()
        self._barrier_released = trio.Event()

    async def _notify_periodically(self) -> NoReturn:
        while True:
            await trio.sleep(PROGRESS_INTERVAL_S)
            await self.backlog.wait_for_capacity()
            idle = [watch for watch in self._watches.values() if watch.consume_progress_due()]
            if idle:
                synced_watches = await _advance_watches(idle, await self.current_revision())
                # Else one is on its way.
                for watch in synced_watches if self.barrier is None else ():
                    self.backlog.add_progress(watch.position, watch.id)


def _rejection_response(reason: str, header: Message = None) -> messages.WatchResponse:
    return messages.WatchResponse(
        header=header, watch_id=NO_WATCH_ID, created=True, canceled=True, cancel_reason=reason
    )


def _cancel_reason(failure: CommandFailed) -> str:
    status = to_rpc_error(failure)
    assert status is not None  # every ``CommandFailed`` has one
    return status.message


async def _advance_watches(watches: Collection[_Watch], revision: int) -> list[_Watch]:
    """Wait until the watches that start by ``revision`` reach it. Return those that still run."""
    started = [watch for watch in watches if watch.base_revision <= revision]
    for watch in started:
        watch.advance_to(revision)
    for watch in started:
        await watch.wait_for_revision(revision)
    return [watch for watch in started if not watch.has_ended]


class _Watch:
    """One watch, which is a ``Subscriber`` of a feed while it is up to date."""

    def __init__(
        self,
        stream: _WatchStream,
        watch_id: int,
        keys: KeyRange,
        request: messages.WatchCreateRequest,
        revision: int,
    ) -> None:
        self.id = watch_id
        start: int = request.start_revision
        self.base_revision = max(start - 1, 0) if start else revision
        self._stream = stream
        self._key_range = keys
        self._options = WatchOptions(watch_id, request.prev_kv, request.fragment)
        self._filters = frozenset(request.filters)
        self._wants_progress: bool = request.progress_notify
        self._is_idle = True  # no event since the last interval
        self._position = self.base_revision  # the position, apart from the feed's
        self._feed: Feed | None = None  # set while subscribed
        self._changed = trio.lowlevel.ParkingLot()
        self._run_scope = trio.CancelScope()

    @property
    def position(self) -> int:
        """The revision up to which all events of this watch have been queued."""
        return self._position if self._feed is None else max(self._position, self._feed.through)

    @property
    def has_ended(self) -> bool:
        """Whether the watch was cancelled or has failed."""
        return self._run_scope.cancel_called

    async def run(self, revision: int) -> None:
        """Queue events until the watch ends. ``revision`` is a recent revision of the store."""
        with self._run_scope:
            while True:
                async with self._stream.feeds.acquire(self._key_range, revision) as feed:
                    error = await self._follow(feed)
                if not isinstance(error, (KeyCompacted, *READ_DENIED_ERRORS)):
                    raise error
                # The feed may be wider than this watch, or further behind. Only a query for this
                # watch's own range and position shows whether the error applies to it.
                await trio.sleep(RETRY_DELAY_S)
                revision = await self._stream.current_revision(self._key_range)

    def end(self) -> None:
        """Stop the watch. It queues no further event."""
        self._run_scope.cancel()
        self._unsubscribe()

    def consume_progress_due(self) -> bool:
        """Return whether a periodic progress notification is due, and start a new interval."""
        was_idle, self._is_idle = self._is_idle, True
        return was_idle and self._wants_progress

    def advance_to(self, revision: int) -> None:
        """Make the watch reach an existing revision, even if none of its keys changes."""
        if self._feed is not None and self.position < revision:
            self._feed.advance_to(revision)

    async def wait_for_revision(self, revision: int) -> None:
        """Wait until the watch has reached an existing revision, or has ended."""
        while self.position < revision and not self.has_ended:
            self.advance_to(revision)
            await (self._changed.park() if self._feed is None else self._feed.wait_for_progress())

    @property
    def has_capacity(self) -> bool:
        """See ``Subscriber``."""
        return self._stream.backlog.has_capacity

    def deliver(self, events: Sequence[Event], through: int) -> bool:
        """Queue the new events up to ``through``. Return False if the barrier held any back."""
        barrier = self._stream.barrier
        is_complete = True
        if barrier is not None and events and events[-1].kv.mod_revision > barrier:
            through, is_complete = barrier, False
        matching_events = [
            event
            for event in events
            if self._position < event.kv.mod_revision <= through
            and (_FILTER_NO_DELETE if event.deleted else _FILTER_NO_PUT) not in self._filters
        ]
        if matching_events:
            self._stream.backlog.add_events(matching_events, self._options)
            self._is_idle = False
        self._position = max(self._position, through)
        return is_complete

    def on_dropped(self, through: int) -> None:
        """See ``Subscriber``."""
        self._position, self._feed = max(self._position, through), None
        self._changed.unpark_all()

    async def _follow(self, feed: Feed) -> Exception:
        """Alternate between catching up and subscribing until the feed fails. Return its error."""
        while feed.error is None:
            if self._position < feed.through:
                await self._catch_up()
                continue
            if not self.has_ended:
                feed.subscribe(self._key_range, self)
                self._feed = feed
                self._changed.unpark_all()
            try:
                await self._changed.park()
            finally:
                self._unsubscribe()
        return feed.error

    async def _catch_up(self) -> None:
        stream = self._stream
        await stream.wait_for_barrier(self._position)
        async with stream.catch_up_lock:
            await stream.backlog.wait_for_capacity()
            changes = await fetch_changes(stream.kv, self._key_range, self._position)
        if not self.has_ended:
            self.deliver(changes.events, changes.through)
            self._changed.unpark_all()

    def _unsubscribe(self) -> None:
        if self._feed is not None:
            self._feed.unsubscribe(self._key_range, self)
        self.on_dropped(self.position)
