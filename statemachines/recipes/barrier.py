"""A distributed barrier, at which callers wait until a given number have arrived."""

from __future__ import annotations

from collections.abc import Sequence

from statemachines.common.errors import LeaseLost
from statemachines.edge_config.client import (
    Condition,
    EdgeConfigClient,
    KeySummary,
    LeaseEnded,
    Put,
    RequestInvalid,
)
from statemachines.edge_config.format import BYTES, DEFAULT_LIMITS
from statemachines.recipes import SECONDS
from statemachines.recipes.deadline import Unanswered
from statemachines.recipes.fenced import Place
from statemachines.recipes.key_layout import place
from statemachines.recipes.lease_holder import Held, LeaseLostInDoubt
from statemachines.recipes.protocols import RecipeClient
from statemachines.recipes.wait_queue import changed, join, keys_below, position

_MET = b"met"
"""The value that releases a waiter.

The value is written to each waiter's own key, because the other members of the group may leave
before that waiter checks.
"""

_ORDERED_GROUPS = 4
"""The number of groups at the head of the queue that are formed in order of arrival.

In a burst, the callers behind them form groups with their neighbors. Otherwise all of them would
list the whole queue and compete to release its first group.
"""


class Barrier(Held):
    """A reusable barrier. ``acquire`` returns once a group of ``size`` callers has arrived.

    A caller that dies while waiting is no longer counted after its lease expires. A caller that was
    only paused returns if it was counted, and otherwise arrives again.

    Args:
        client: The client to use.
        name: The barrier's name.
        size: The group size. All users of the barrier must pass the same value.
        seconds: The lease duration.
        wait: The maximum time to wait for the group, in seconds. None waits indefinitely.
        machine: The state machine name of the configuration store.
    """

    _outlives_lease = True

    def __init__(
        self,
        client: RecipeClient,
        name: str,
        size: int,
        *,
        seconds: float = SECONDS,
        wait: float | None = None,
        machine: str = "config",
    ) -> None:
        if not 1 <= size <= DEFAULT_LIMITS.operations_max:
            raise RequestInvalid(
                f"a barrier's count must be from 1 to {DEFAULT_LIMITS.operations_max}, not {size}"
            )
        super().__init__(
            client, f"the barrier {name!r}", seconds=seconds, wait=wait, machine=machine
        )
        self._prefix = place("meeting", name)
        self._size = size

    async def _take(self, store: EdgeConfigClient, lease: int) -> None:
        mine = await join(store, self._prefix, lease)
        key = mine.key
        try:
            await self._gather(store, mine)
        except LeaseLost:
            if not await self._was_counted(store, key):
                raise
        except Unanswered:
            raise
        except TimeoutError:
            # Leave first, so that the others cannot pass with a caller that has given up.
            await store.end(lease)
            if not await self._was_counted(store, key):
                raise

    async def _gather(self, store: EdgeConfigClient, mine: Place) -> None:
        """Release complete groups while ``mine`` is waiting, and wait until it is released."""
        # The last caller of a group has all the others ahead of it, so a caller with fewer can
        # leave the work to a later one.
        while (ahead := (await position(store, mine)).ahead or 0) >= self._size - 1:
            waiting = []
            if ahead >= _ORDERED_GROUPS * self._size:
                waiting = await self._neighbors(store, mine.key)
            if len(waiting) < self._size:
                present, _ = await keys_below(store, self._prefix)
                waiting = [item for item in present if item.version == 1]
            if len(waiting) < self._size or all(item.key != mine.key for item in waiting):
                break
            group = waiting[: self._size]
            if await self._open(store, group) and any(item.key == mine.key for item in group):
                return
        await _met(store, mine.key)

    async def _neighbors(self, store: EdgeConfigClient, key: str) -> list[KeySummary]:
        """Return waiters in key order from ``key`` on, until they are enough for a group."""
        waiting: list[KeySummary] = []
        start: str | None = key
        while start is not None and len(waiting) < self._size:
            page = await store.summary_page(
                self._prefix, start=start, limit=2 * self._size, level="session"
            )
            waiting += [item for item in page.items if item.version == 1]
            start = page.next_key
        return waiting

    async def _was_counted(self, store: EdgeConfigClient, key: str) -> bool:
        """Return whether a waiter was released, even if its key has been deleted since.

        Raises:
            LeaseLostInDoubt: The key's history was compacted.
        """
        changes = (await store.history(key)).events
        if not changes:
            raise LeaseLostInDoubt(
                f"the lease expired at {self._what}, and this caller may have been counted"
            )
        return any(change.value == _MET for change in changes)

    async def _pass(self) -> None:
        """Wait for the group, and leave without waiting long for the cluster."""
        await self.acquire()
        kept, self._kept = self._kept, None
        assert kept is not None
        await self._wait_for(kept.drop(), None)

    async def _open(self, store: EdgeConfigClient, group: Sequence[KeySummary]) -> bool:
        """Release a group. Return False if a member has left or has already been released."""
        leases = [int(item.key.removeprefix(self._prefix)) for item in group]
        try:
            done = await store.transaction(
                [Condition(item.key, "revision", "==", item.mod_revision) for item in group],
                [
                    Put(item.key, _MET, BYTES, lease=lease)
                    for item, lease in zip(group, leases, strict=True)
                ],
            )
        except LeaseEnded:
            return False
        return done.succeeded


async def _met(store: EdgeConfigClient, key: str) -> None:
    """Wait until the waiter with ``key`` is released.

    Raises:
        LeaseLost: The key was deleted.
    """
    while True:
        found = await store.get(key, level="session")
        if found.item is None:
            raise LeaseLost("the lease ended while waiting at the barrier")
        if found.item.value == _MET:
            return
        await changed(store, key, found.revision)


async def meet(
    client: RecipeClient, name: str, size: int, *, seconds: float, wait: float | None
) -> None:
    """Wait until ``size`` callers have arrived; see ``Barrier``."""
    await Barrier(client, name, size, seconds=seconds, wait=wait)._pass()
