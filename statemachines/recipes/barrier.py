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
from statemachines.recipes import DEFAULT_TTL_S
from statemachines.recipes.deadline import ResponseTimeout
from statemachines.recipes.fenced import LeasedKey
from statemachines.recipes.key_layout import recipe_prefix
from statemachines.recipes.lease_holder import LeasedResource, LeaseLostOutcomeUnknown
from statemachines.recipes.protocols import RecipeClient
from statemachines.recipes.wait_queue import (
    join_queue,
    list_keys,
    read_queue_position,
    wait_for_change,
)

_RELEASE_MARKER = b"met"
"""The value that releases a waiter.

The value is written to each waiter's own key, because the other members of the group may leave
before that waiter checks.
"""

_FIFO_GROUP_COUNT = 4
"""The number of groups at the head of the queue that are formed in order of arrival.

In a burst, the callers behind them form groups with their neighbors. Otherwise all of them would
list the whole queue and compete to release its first group.
"""


class Barrier(LeasedResource):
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
        seconds: float = DEFAULT_TTL_S,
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
        self._prefix = recipe_prefix("meeting", name)
        self._size = size

    async def _acquire_with_lease(self, store: EdgeConfigClient, lease: int) -> None:
        waiter = await join_queue(store, self._prefix, lease)
        key = waiter.key
        try:
            await self._form_groups(store, waiter)
        except LeaseLost:
            if not await self._was_released(store, key):
                raise
        except ResponseTimeout:
            raise
        except TimeoutError:
            # Leave first, so that the others cannot pass with a caller that has given up.
            await store.end(lease)
            if not await self._was_released(store, key):
                raise

    async def _form_groups(self, store: EdgeConfigClient, waiter: LeasedKey) -> None:
        """Release complete groups while ``waiter`` is waiting, and wait until it is released."""
        # The last caller of a group has all the others ahead of it, so a caller with fewer can
        # leave the work to a later one.
        while (
            predecessor_count := (await read_queue_position(store, waiter)).ahead or 0
        ) >= self._size - 1:
            waiters = []
            if predecessor_count >= _FIFO_GROUP_COUNT * self._size:
                waiters = await self._list_adjacent_waiters(store, waiter.key)
            if len(waiters) < self._size:
                entries, _ = await list_keys(store, self._prefix)
                waiters = [item for item in entries if item.version == 1]
            if len(waiters) < self._size or all(item.key != waiter.key for item in waiters):
                break
            group = waiters[: self._size]
            if await self._release_group(store, group) and any(
                item.key == waiter.key for item in group
            ):
                return
        await _wait_for_release(store, waiter.key)

    async def _list_adjacent_waiters(self, store: EdgeConfigClient, key: str) -> list[KeySummary]:
        """Return waiters in key order from ``key`` on, until they are enough for a group."""
        waiters: list[KeySummary] = []
        start: str | None = key
        while start is not None and len(waiters) < self._size:
            page = await store.summary_page(
                self._prefix, start=start, limit=2 * self._size, level="session"
            )
            waiters += [item for item in page.items if item.version == 1]
            start = page.next_key
        return waiters

    async def _was_released(self, store: EdgeConfigClient, key: str) -> bool:
        """Return whether a waiter was released, even if its key has been deleted since.

        Raises:
            LeaseLostOutcomeUnknown: The key's history was compacted.
        """
        changes = (await store.history(key)).events
        if not changes:
            raise LeaseLostOutcomeUnknown(
                f"the lease expired at {self._description}, and this caller may have been counted"
            )
        return any(change.value == _RELEASE_MARKER for change in changes)

    async def _arrive_and_wait(self) -> None:
        """Wait for the group, and leave without waiting long for the cluster."""
        await self.acquire()
        lease, self._lease_handle = self._lease_handle, None
        assert lease is not None
        await self._wait_for_cleanup(lease.drop(), None)

    async def _release_group(self, store: EdgeConfigClient, group: Sequence[KeySummary]) -> bool:
        """Release a group. Return False if a member has left or has already been released."""
        leases = [int(item.key.removeprefix(self._prefix)) for item in group]
        try:
            result = await store.transaction(
                [Condition(item.key, "revision", "==", item.mod_revision) for item in group],
                [
                    Put(item.key, _RELEASE_MARKER, BYTES, lease=lease)
                    for item, lease in zip(group, leases, strict=True)
                ],
            )
        except LeaseEnded:
            return False
        return result.succeeded


async def _wait_for_release(store: EdgeConfigClient, key: str) -> None:
    """Wait until the waiter with ``key`` is released.

    Raises:
        LeaseLost: The key was deleted.
    """
    while True:
        result = await store.get(key, level="session")
        if result.item is None:
            raise LeaseLost("the lease ended while waiting at the barrier")
        if result.item.value == _RELEASE_MARKER:
            return
        await wait_for_change(store, key, result.revision)


async def wait_at_barrier(
    client: RecipeClient, name: str, size: int, *, seconds: float, wait: float | None
) -> None:
    """Wait until ``size`` callers have arrived; see ``Barrier``."""
    await Barrier(client, name, size, seconds=seconds, wait=wait)._arrive_and_wait()
