"""Blocking versions of the recipes.

A thread cannot be cancelled, so the body of a ``with`` block keeps running after its lease is lost.
Test ``held`` or call ``check`` inside the block.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from types import TracebackType
from typing import Any, Self, TypeVar

from paxos.client.sync.wrappers import SyncIterator, SyncWrapper, run_sync, sync_method
from statemachines.recipes import (
    DEFAULT_TTL_S,
    counter,
    fenced,
    lease,
    lease_holder,
    lock,
    queue,
    registry,
    semaphore,
)

H_co = TypeVar("H_co", bound=lease_holder.LeasedResource, covariant=True)
F_co = TypeVar("F_co", bound=fenced.FencedResource, covariant=True)


class Held(SyncWrapper[H_co]):
    """A resource held under a lease. Use ``with``, or ``acquire`` and ``release``."""

    def acquire(self) -> bool:
        """Block until the resource is acquired, and return True. If this raises, it is not held.

        Raises:
            TimeoutError: The resource was not available within ``wait`` seconds.
            LeaseLost: The lease is shorter than the cluster's response time.
        """
        self._acquire(self._wrapped.acquire)
        return True

    release = sync_method(lease_holder.LeasedResource.release)

    def _acquire(self, acquire: Callable[[], Coroutine[Any, Any, object]]) -> None:
        was_held = self.held
        try:
            run_sync(acquire())
        except BaseException:
            if self.held and not was_held:  # Ctrl-C just after the coroutine returned
                self.release()
            raise

    @property
    def held(self) -> bool:
        """Whether the resource is held. A lost lease is never regained."""
        return self._wrapped.held

    @property
    def lease(self) -> int:
        """The ID of the underlying lease. Keys attached to it are deleted when it ends."""
        return self._wrapped.lease

    @property
    def seconds_left(self) -> float:
        """Seconds until the lease is lost unless it is renewed, or 0 if it is not held."""
        return self._wrapped.seconds_left

    def check(self) -> None:
        """Raise ``LeaseLost`` unless the resource is held."""
        self._wrapped.check()

    def __enter__(self) -> Self:
        self._acquire(self._wrapped.__aenter__)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        run_sync(self._wrapped.__aexit__(kind, error, traceback))


class Fenced(Held[F_co]):
    """A held resource with a fencing token."""

    @property
    def token(self) -> int:
        """The fencing token. It increases with each holder; protected resources must check it."""
        return self._wrapped.token

    @property
    def guard(self) -> Mapping[str, int]:
        """A ``config.transaction`` condition that is true only while the resource is held."""
        return self._wrapped.guard


class Lease(Held[lease.Lease]):
    """A lease. Keys attached to it are deleted when it ends."""


class Lock(Fenced[lock.Lock]):
    """A distributed lock."""


class Semaphore(Fenced[semaphore.Semaphore]):
    """A distributed semaphore. Each holder has one of a fixed number of permits."""


class Election(Fenced[lock.Election]):
    """A leader election. The holder is the leader."""

    leader = sync_method(lock.Election.leader)

    def leaders(self) -> Iterator[Any]:
        """Yield the current leader's value, and then the new value after each change."""
        return SyncIterator(self._wrapped.leaders())


class Counter(SyncWrapper[counter.Counter]):
    """A distributed integer counter that starts at 0."""

    get = sync_method(counter.Counter.get)
    add = sync_method(counter.Counter.add)


class Taken(Fenced[queue.ClaimedItem]):
    """A claim on a queue item. The item is removed if the ``with`` block ends without an error."""

    @property
    def value(self) -> Any:
        """The item's value."""
        return self._wrapped.value


class Queue(SyncWrapper[queue.Queue]):
    """A distributed FIFO queue."""

    put = sync_method(queue.Queue.put)

    def get(self, *, wait: float | None = None) -> Any:
        """Remove and return the next value. On an error or Ctrl-C, the item keeps its position.

        Raises:
            TimeoutError: No item was available within ``wait`` seconds.
        """
        claim = self._wrapped.take(wait=wait)
        try:
            return run_sync(claim._pop())
        except BaseException as error:
            run_sync(claim._undo_pop(error))  # Ctrl-C can arrive just after ``_pop`` returned
            raise

    def take(self, *, seconds: float = DEFAULT_TTL_S, wait: float | None = None) -> Taken:
        """Return a context manager that claims the next item; see ``Taken``."""
        return Taken(self._wrapped.take(seconds=seconds, wait=wait))


class Entry(Held[registry.Entry]):
    """A registry entry. It is listed while held, and registered again after an outage."""


class Registry(SyncWrapper[registry.Registry]):
    """A service registry. Each value is listed while its owner is alive."""

    list = sync_method(registry.Registry.list)

    def entry(self, value: object, *, seconds: float = DEFAULT_TTL_S) -> Entry:
        """Return a context manager that registers ``value`` for the duration of its block."""
        return Entry(self._wrapped.entry(value, seconds=seconds))

    def watch(self) -> Iterator[Sequence[Any]]:
        """Yield the current result of ``list``, and then the new result after each change."""
        return SyncIterator(self._wrapped.watch())
