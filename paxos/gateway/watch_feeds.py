"""Feeds: the long polls that all watches of one caller share.

A feed follows one key range with the caller's own permissions, so the replicas enforce the ACL and
end the feed when a grant is revoked. Watches of the same range share a feed. A caller with many
different ranges gets feeds for the widest paths that it may read instead, because a replica limits
the pending watches per connection. A caller with few ranges never receives unrelated changes.

Such a wide feed is *brief*: it omits large values, so that they do not delay the watches of other
keys. A watch that needs one of them leaves the feed, and catches up by its own queries.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Final, Protocol

import trio

from paxos.errors import ConnectionDenied, RequestForbidden, RequestRefused
from paxos.gateway.watch_ranges import KeyRange, RangeIndex
from statemachines.edge_config.kv.client import KvClient
from statemachines.edge_config.kv.types import (
    Changes,
    Event,
    FutureRevision,
    LargeEvent,
    OutOfScope,
    Range,
    Txn,
)

EXACT_RANGE_FEEDS_MAX: Final = 32
"""The number of feeds from which a caller's new feeds cover whole paths."""

RETRY_DELAY_S: Final = 0.25
"""The delay before a failed request is repeated."""

READ_DENIED_ERRORS: Final = (RequestForbidden, OutOfScope)
"""The errors for a range that the caller may not read, or that an edge does not replicate."""


class Subscriber(Protocol):
    """A watch, as seen by its feed."""

    @property
    def has_capacity(self) -> bool:
        """Whether the subscriber's backlog is below its limit."""

    def deliver(self, events: Sequence[Event], through: int) -> bool:
        """Take all matching events up to revision ``through``. Return False to unsubscribe."""

    def on_dropped(self, through: int) -> None:
        """Note that the subscription has ended, and was complete up to revision ``through``."""


class Feed:
    """The changes of one key range, and the watches that are up to date with them.

    Attributes:
        keys: The range that the feed follows.
        omits_large_values: Whether the feed omits large values.
        through: The revision up to which every subscriber has received its events.
        error: Why the feed has failed, or None.
        ref_count: The number of watches that are subscribed, or are catching up to subscribe.
    """

    def __init__(
        self, kv: KvClient, keys: KeyRange, through: int, omits_large_values: bool
    ) -> None:
        self.keys = keys
        self.omits_large_values = omits_large_values
        self.through = through
        self.error: Exception | None = None
        self.ref_count = 0
        self._kv = kv
        self._subscribers: RangeIndex[Subscriber] = RangeIndex()
        self._target_revision = 0  # the revision to reach even if no key in the range changes
        self._progress_event = trio.Event()
        self._run_scope = trio.CancelScope()
        self._poll_scope = trio.CancelScope()  # the long poll

    def subscribe(self, keys: KeyRange, subscriber: Subscriber) -> None:
        """Add a subscriber that has already received its events up to ``through``."""
        self._subscribers.add(keys, subscriber)

    def unsubscribe(self, keys: KeyRange, subscriber: Subscriber) -> None:
        """Remove a subscriber."""
        self._subscribers.remove(keys, subscriber)

    def advance_to(self, revision: int) -> None:
        """Make ``through`` reach an existing revision, even if the range has no change."""
        if revision > max(self.through, self._target_revision):
            self._target_revision = revision
            self._poll_scope.cancel()

    async def wait_for_progress(self) -> None:
        """Wait until the feed advances or ends."""
        await self._progress_event.wait()

    def close(self) -> None:
        """Stop polling."""
        self._run_scope.cancel()
        self._progress_event.set()

    async def run(self) -> None:
        """Poll until the feed is closed or fails."""
        with self._run_scope:
            try:
                while True:
                    self._publish(await self._poll())
            except Exception as error:  # noqa: BLE001 - the subscribers raise or report it
                self.error = error
                for keys, subscriber in list(self._subscribers):
                    self._drop(keys, subscriber)
                self._progress_event.set()

    async def _poll(self) -> Changes:
        if self.through >= self._target_revision:
            with trio.CancelScope() as self._poll_scope:
                try:
                    return await self._kv.changes(
                        *self.keys, self.through, wait=True, brief=self.omits_large_values
                    )
                except ConnectionDenied:
                    raise
                except RequestRefused:
                    # Too many pending watches, so use a query instead.
                    await trio.sleep(RETRY_DELAY_S)
        return await fetch_changes(
            self._kv, self.keys, self.through, omit_large_values=self.omits_large_values
        )

    def _publish(self, changes: Changes) -> None:
        matches: dict[KeyRange, list[Event]] = {}
        incomplete_ranges: set[KeyRange] = set()
        for event in changes.events:
            for keys in self._subscribers.ranges_containing(event.kv.key):
                matches.setdefault(keys, []).append(event)
                if type(event) is LargeEvent:
                    incomplete_ranges.add(keys)
        # Check all backlogs first: watches share the events, so one batch is in memory only once.
        deliveries = [
            (keys, subscriber, subscriber.has_capacity and keys not in incomplete_ranges)
            for keys in matches
            for subscriber in self._subscribers.items_for_range(keys)
        ]
        for keys, subscriber, can_deliver in deliveries:
            if not (can_deliver and subscriber.deliver(matches[keys], changes.through)):
                self._drop(keys, subscriber)
        self.through = max(self.through, changes.through)
        self._progress_event.set()
        self._progress_event = trio.Event()

    def _drop(self, keys: KeyRange, subscriber: Subscriber) -> None:
        self.unsubscribe(keys, subscriber)
        subscriber.on_dropped(self.through)


class FeedPool:
    """The feeds of one caller.

    Args:
        kv: The caller's client.
        nursery: Runs the feeds, which outlive the stream that opened them if others use them.
    """

    def __init__(self, kv: KvClient, nursery: trio.Nursery) -> None:
        self._kv = kv
        self._nursery = nursery
        self._feeds: dict[tuple[KeyRange, bool], Feed] = {}  # by range and ``omits_large_values``

    @asynccontextmanager
    async def acquire(self, keys: KeyRange, revision: int) -> AsyncIterator[Feed]:
        """Use a feed that covers ``keys``. A new one starts after ``revision``, a recent one."""
        feed = self._find(keys)
        if feed is None:
            feed_range = (
                keys
                if len(self._feeds) < EXACT_RANGE_FEEDS_MAX
                else await self._widest_readable_range(keys)
            )
            feed = self._find(keys) or self._open(
                feed_range, revision, omits_large_values=feed_range != keys
            )
        feed.ref_count += 1
        try:
            yield feed
        finally:
            feed.ref_count -= 1
            if not feed.ref_count:
                feed.close()
                if self._feeds.get((feed.keys, feed.omits_large_values)) is feed:
                    del self._feeds[feed.keys, feed.omits_large_values]

    def _find(self, keys: KeyRange) -> Feed | None:
        candidates = map(
            self._feeds.get,
            [(keys, False), *((each, True) for each in keys.enclosing_prefix_ranges())],
        )
        return next((feed for feed in candidates if feed and feed.error is None), None)

    def _open(self, keys: KeyRange, revision: int, *, omits_large_values: bool) -> Feed:
        feed = self._feeds[keys, omits_large_values] = Feed(
            self._kv, keys, revision, omits_large_values
        )
        self._nursery.start_soon(feed.run)
        return feed

    async def _widest_readable_range(self, keys: KeyRange) -> KeyRange:
        for parent in keys.enclosing_prefix_ranges():
            try:
                await retry_read(partial(current_revision, self._kv, parent))
            except READ_DENIED_ERRORS:
                continue
            return parent
        return keys


async def current_revision(kv: KvClient, range_to_authorize: KeyRange | None = None) -> int:
    """Return the store's revision, and check read permission on ``range_to_authorize``.

    The read is in the branch that never runs, so the cost does not depend on the range's size.
    """
    reads = () if range_to_authorize is None else (Range(*range_to_authorize),)
    return (await kv.txn(Txn(failure=reads))).revision


async def fetch_changes(
    kv: KvClient, keys: KeyRange, after: int, *, omit_large_values: bool = False
) -> Changes:
    """Query the next changes of a range, and wait out an outage."""
    return await retry_read(lambda: kv.changes(*keys, after, wait=False, brief=omit_large_values))


async def retry_read[T](read: Callable[[], Awaitable[T]]) -> T:
    """Repeat a read until a replica serves it. As in etcd, a watch survives any outage."""
    while True:
        try:
            return await read()
        except ConnectionDenied:
            raise
        except RequestRefused, FutureRevision:  # a replaced edge can be behind its predecessor
            await trio.sleep(RETRY_DELAY_S)
