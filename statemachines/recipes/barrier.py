"""A distributed barrier, at which callers wait until a given number have arrived."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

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
from statemachines.recipes.key_layout import place
from statemachines.recipes.lease_holder import Held
from statemachines.recipes.protocols import RecipeClient
from statemachines.recipes.wait_queue import changed, join, keys_below

_MET = b"met"
"""The value that releases a waiter.

The value is written to each waiter's own key, because the other members of the group may leave
before that waiter checks.
"""


class Barrier(Held):
    """A reusable barrier. ``acquire`` returns once a group of ``size`` callers has arrived.

    A caller that dies while waiting is no longer counted after its lease expires.

    Args:
        client: The client to use.
        name: The barrier's name.
        size: The group size. All users of the barrier must pass the same value.
        seconds: The lease duration.
        wait: The maximum time to wait for the group, in seconds. None waits indefinitely.
        machine: The state machine name of the configuration store.
    """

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
        # Each caller lists the keys after writing its own, so the last caller sees the whole group.
        while True:
            present, _ = await keys_below(store, self._prefix)
            if all(item.key != mine.key for item in present):
                raise LeaseLost("the lease ended while waiting at the barrier")
            waiting = [item for item in present if item.version == 1]
            if len(waiting) < self._size:
                break
            await self._open(store, waiting[: self._size])
        await _met(store, mine.key, mine.revision)

    async def _open(self, store: EdgeConfigClient, group: Sequence[KeySummary]) -> None:
        """Release a group, unless a member has left or another caller has already released it."""
        leases = [int(item.key.removeprefix(self._prefix)) for item in group]
        with suppress(LeaseEnded):
            await store.transaction(
                [Condition(item.key, "revision", "==", item.mod_revision) for item in group],
                [
                    Put(item.key, _MET, BYTES, lease=lease)
                    for item, lease in zip(group, leases, strict=True)
                ],
            )


async def _met(store: EdgeConfigClient, key: str, after: int) -> None:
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
    barrier = Barrier(client, name, size, seconds=seconds, wait=wait)
    await barrier.acquire()
    await barrier.release()
