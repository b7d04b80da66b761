"""The queue of a lock or an election: the keys under ``NAME/``, ordered by creation revision.

This is the layout of etcd's client-side recipes, so both kinds of client exclude each other. All
waiters and observers of one identity share one copy of a queue, which follows the changes under the
prefix. A handover therefore takes constant work, however many callers wait.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, deque
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import groupby

import trio

from paxos.errors import ConnectionDenied, RequestRefused
from paxos.gateway.wire.rpc import RpcError, StatusCode
from statemachines.common.quota import ENTRY_OVERHEAD_BYTES
from statemachines.edge_config.kv.client import KvClient
from statemachines.edge_config.kv.types import Event, KeyCompacted, KeyValue, Range

RETRY_DELAY_S = 0.5
"""The pause before a request is repeated while the cluster is unavailable."""

QUEUES_MAX = 16_000
"""The limit on the followed queues of one identity. Each uses one of its ``watches_max``."""

OBSERVER_BACKLOG_BYTES_MAX = 4 * 1024 * 1024
"""The backlog at which an observer skips the oldest changes of the leader."""


def key_range(name: bytes) -> tuple[bytes, bytes]:
    """Return the first key and the end of the range that holds the queue ``name``."""
    return name + b"/", name + b"0"


class LockQueue:
    """A copy of one queue.

    Attributes:
        entries: The keys, oldest first.
        revision: The revision that the copy reflects, or 0 before it is loaded.
    """

    def __init__(self, kv: KvClient, name: bytes) -> None:
        self._kv = kv
        self._range = key_range(name)
        self.entries: OrderedDict[bytes, KeyValue] = OrderedDict()
        self.revision = 0

    @property
    def first(self) -> KeyValue | None:
        """The entry of the lock's holder or the election's leader."""
        return next(iter(self.entries.values()), None)

    async def advance(self) -> Iterator[list[bytes] | None]:
        """Wait for changes, through outages too, and return an iterator that applies them.

        Each step applies one revision and yields the keys that it changed, or None if the whole
        copy was reloaded.
        """
        wait = True
        while True:
            try:
                if not self.revision:
                    await self._load()
                    return iter([None])
                changes = await self._kv.changes(*self._range, self.revision, wait=wait)
                return self._apply(changes.events, changes.through)
            except KeyCompacted:
                self.revision = 0
            except ConnectionDenied:
                raise
            except RequestRefused:
                wait = False  # a replica at its limit of watches still serves queries
                await trio.sleep(RETRY_DELAY_S)

    async def _load(self) -> None:
        # Any revision will do, because the copy follows all changes from there.
        result = await self._kv.range(Range(*self._range), serializable=True)
        ordered = sorted(result.kvs, key=lambda each: each.create_revision)
        self.entries = OrderedDict((each.key, each) for each in ordered)
        self.revision = result.revision

    def _apply(self, events: tuple[Event, ...], through: int) -> Iterator[list[bytes]]:
        for revision, group in groupby(events, lambda event: event.kv.mod_revision):
            changed = sorted(group, key=lambda event: event.kv.key)
            for event in changed:
                if event.deleted:
                    self.entries.pop(event.kv.key, None)
                else:
                    self.entries[event.kv.key] = event.kv
            self.revision = revision
            yield [event.kv.key for event in changed]
        self.revision = max(self.revision, through)


@dataclass(slots=True, eq=False)
class _Waiter:
    key: bytes
    create_revision: int
    done: trio.Event = field(default_factory=trio.Event)
    acquired_revision: int | None = None


class LeaderObserver:
    """The changes of an election's leader that one call has yet to send."""

    def __init__(self, shared: _SharedQueue) -> None:
        self._shared_queue = shared
        self._leader_backlog: deque[tuple[int, KeyValue]] = deque()
        self._backlog_bytes = 0

    async def wait_until_loaded(self) -> None:
        """Wait until every later change is certain to be reported."""
        while not self._shared_queue.queue.revision:
            await self._shared_queue.wait_for_change()

    async def next_leader(self) -> tuple[int, KeyValue]:
        """Wait for a new leader or a proclamation, and return its revision and the leader."""
        while not self._leader_backlog:
            await self._shared_queue.wait_for_change()
        return self._pop()

    def add(self, revision: int, leader: KeyValue) -> None:
        """Queue a change."""
        while self._backlog_bytes > OBSERVER_BACKLOG_BYTES_MAX:
            self._pop()
        self._leader_backlog.append((revision, leader))
        self._backlog_bytes += _entry_size(leader)

    def _pop(self) -> tuple[int, KeyValue]:
        self._backlog_bytes -= _entry_size(self._leader_backlog[0][1])
        return self._leader_backlog.popleft()


def _entry_size(entry: KeyValue) -> int:
    return ENTRY_OVERHEAD_BYTES + len(entry.key) + len(entry.value)


class _SharedQueue:
    """A queue and the calls that wait in it or observe it."""

    def __init__(self, queue: LockQueue) -> None:
        self.queue = queue
        self.waiters: dict[bytes, list[_Waiter]] = {}
        self.observers: set[LeaderObserver] = set()
        self._leader: KeyValue | None = None
        self._changed = trio.lowlevel.ParkingLot()
        self.cancel_scope = trio.CancelScope()
        self.error: Exception | None = None

    async def follow(self) -> None:
        with self.cancel_scope:
            try:
                while True:
                    for changed in await self.queue.advance():
                        for key in self.waiters if changed is None else changed:
                            self.wake(key)
                        if first := self.queue.first:
                            self.wake(first.key)
                        if changed is None or first is not self._leader:
                            self._announce_leader(first)
            except Exception as error:  # noqa: BLE001 - every waiter raises it
                self.error = error
                self._changed.unpark_all()
                for waiters in self.waiters.values():
                    for waiter in waiters:
                        waiter.done.set()

    def _announce_leader(self, leader: KeyValue | None) -> None:
        self._leader = leader
        if leader is not None:
            for observer in self.observers:
                observer.add(self.queue.revision, leader)
        self._changed.unpark_all()

    async def wait_for_change(self) -> None:
        """Wait until the queue is loaded, has another leader, or fails. Raise a past failure."""
        if self.error is not None:
            raise self.error
        await self._changed.park()

    def wake(self, key: bytes) -> None:
        """Wake the waiters for ``key`` if it is first or was deleted."""
        queue = self.queue
        entry = queue.entries.get(key)
        for waiter in self.waiters.get(key, ()):
            if queue.revision < waiter.create_revision:
                continue
            if entry is None or entry.create_revision != waiter.create_revision:
                waiter.acquired_revision = None
                waiter.done.set()
            elif entry is queue.first:
                waiter.acquired_revision = queue.revision
                waiter.done.set()


class LockQueueRegistry:
    """The queues in which this gateway's callers wait.

    Args:
        nursery: Runs one task per queue and identity.
    """

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._shared_queues: dict[tuple[KvClient, bytes], _SharedQueue] = {}
        self._queue_counts: Counter[KvClient] = Counter()

    async def wait(self, kv: KvClient, name: bytes, key: bytes, create_revision: int) -> int | None:
        """Wait until ``key``, which was created at ``create_revision``, is first in its queue.

        Returns:
            A revision at which the key was first, or None if it was deleted.
        """
        shared = self._open(kv, name)
        waiter = _Waiter(key, create_revision)
        shared.waiters.setdefault(key, []).append(waiter)
        try:
            shared.wake(key)
            await waiter.done.wait()
        finally:
            shared.waiters[key].remove(waiter)
            if not shared.waiters[key]:
                del shared.waiters[key]
            self._close_if_unused(kv, name, shared)
        if waiter.acquired_revision is None and shared.error is not None:
            raise shared.error
        return waiter.acquired_revision

    @contextmanager
    def observe(self, kv: KvClient, name: bytes) -> Iterator[LeaderObserver]:
        """Collect the changes of an election's leader for the duration of the context."""
        shared = self._open(kv, name)
        shared.observers.add(observer := LeaderObserver(shared))
        try:
            yield observer
        finally:
            shared.observers.remove(observer)
            self._close_if_unused(kv, name, shared)

    def _open(self, kv: KvClient, name: bytes) -> _SharedQueue:
        shared = self._shared_queues.get((kv, name))
        if shared is None or shared.error is not None:
            if self._queue_counts[kv] >= QUEUES_MAX:
                raise RpcError(
                    StatusCode.RESOURCE_EXHAUSTED,
                    f"paxos: this gateway follows {QUEUES_MAX} locks and elections for the caller,"
                    " its limit: use another gateway",
                )
            self._queue_counts[kv] += 1
            shared = self._shared_queues[kv, name] = _SharedQueue(LockQueue(kv, name))
            self._nursery.start_soon(shared.follow)
        return shared

    def _close_if_unused(self, kv: KvClient, name: bytes, shared: _SharedQueue) -> None:
        if not (shared.waiters or shared.observers):
            shared.cancel_scope.cancel()
            self._queue_counts -= Counter([kv])
            if self._shared_queues.get((kv, name)) is shared:
                del self._shared_queues[kv, name]
