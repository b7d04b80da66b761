"""The recipes for plain threads: the same classes, with methods that return when they are done.

Nothing cancels the body of a ``with`` block whose lease is lost: ask ``held`` or ``check`` in it.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from types import TracebackType
from typing import Any, Self, TypeVar

from paxos.client.sync.wrappers import Each, SyncWrapper, finished, synchronous
from statemachines.recipes import (
    SECONDS,
    counter,
    fenced,
    lease,
    lease_holder,
    lock,
    queue,
    registry,
    semaphore,
)

H_co = TypeVar("H_co", bound=lease_holder.Held, covariant=True)
F_co = TypeVar("F_co", bound=fenced.Fenced, covariant=True)


class Held(SyncWrapper[H_co]):
    """Something to be held by one object at a time: for a block, or until it is released."""

    def acquire(self) -> bool:
        """Wait until it is held, and return True. Whatever this raises, it is not held.

        Raises:
            TimeoutError: It was not free within ``wait`` seconds.
            LeaseLost: Its lease is shorter than the cluster takes to answer.
        """
        self._take(self._awaited.acquire)
        return True

    release = synchronous(lease_holder.Held.release)

    def _take(self, taking: Callable[[], Coroutine[Any, Any, object]]) -> None:
        was_held = self.held
        try:
            finished(taking())
        except BaseException:
            if self.held and not was_held:  # Ctrl-C just after the coroutine returned
                self.release()
            raise

    @property
    def held(self) -> bool:
        """Whether it is held. Once lost, it stays lost."""
        return self._awaited.held

    @property
    def lease(self) -> int:
        """Number of the lease that it is held under: keys put with it go when this is over."""
        return self._awaited.lease

    @property
    def seconds_left(self) -> float:
        """How long it stays held without another renewal; 0 if it is not held."""
        return self._awaited.seconds_left

    def check(self) -> None:
        """Do nothing while it is held; else raise LeaseLost."""
        self._awaited.check()

    def __enter__(self) -> Self:
        self._take(self._awaited.__aenter__)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        finished(self._awaited.__aexit__(kind, error, traceback))


class Fenced(Held[F_co]):
    """Something held that has a fencing token."""

    @property
    def token(self) -> int:
        """The fencing token: higher for each later holder. What is protected must check it."""
        return self._awaited.token

    @property
    def guard(self) -> Mapping[str, int]:
        """A condition for ``config.transaction``: true only while the cluster says it is held."""
        return self._awaited.guard


class Lease(Held[lease.Lease]):
    """Keys that are put with it are deleted when it is over."""


class Lock(Fenced[lock.Lock]):
    """A lock of the cluster."""


class Semaphore(Fenced[semaphore.Semaphore]):
    """One of a number of places, of which each holder has one."""


class Election(Fenced[lock.Election]):
    """An office that one process has at a time. To hold it is to be elected."""

    leader = synchronous(lock.Election.leader)

    def leaders(self) -> Iterator[Any]:
        """Iterate over who is elected: the present one first, then each change, for ever."""
        return Each(self._awaited.leaders())


class Counter(SyncWrapper[counter.Counter]):
    """An integer of any size that many add to; 0 until somebody does."""

    get = synchronous(counter.Counter.get)
    add = synchronous(counter.Counter.add)


class Taken(Fenced[queue.Taken]):
    """An item that is this one's alone for a block, and done when the block ends without error."""

    @property
    def value(self) -> Any:
        """What was put."""
        return self._awaited.value


class Queue(SyncWrapper[queue.Queue]):
    """A queue of values, first in, first out."""

    put = synchronous(queue.Queue.put)

    def get(self, *, wait: float | None = None) -> Any:
        """Take the next value out. If this raises, also by Ctrl-C, the item keeps its position.

        Raises:
            TimeoutError: There was none for ``wait`` seconds.
        """
        taken = self._awaited.take(wait=wait)
        try:
            return finished(taken._pop())
        except BaseException as error:
            finished(taken._undo_pop(error))  # Ctrl-C can arrive just after ``_pop`` returned
            raise

    def take(self, *, seconds: float = SECONDS, wait: float | None = None) -> Taken:
        """Return the next item, to be had for a block; see ``Taken``."""
        return Taken(self._awaited.take(seconds=seconds, wait=wait))


class Entry(Held[registry.Entry]):
    """An entry of a registry: there while it is held, and again after the cluster was away."""


class Registry(SyncWrapper[registry.Registry]):
    """Values that are there for as long as those who gave them."""

    list = synchronous(registry.Registry.list)

    def entry(self, value: object, *, seconds: float = SECONDS) -> Entry:
        """Return an entry with ``value``, to be held for as long as others shall find it."""
        return Entry(self._awaited.entry(value, seconds=seconds))

    def watch(self) -> Iterator[Sequence[Any]]:
        """Iterate over what ``list`` returns: now, and whenever it has changed, for ever."""
        return Each(self._awaited.watch())
