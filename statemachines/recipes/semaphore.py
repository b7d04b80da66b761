"""A distributed semaphore, granted in FIFO order."""

from __future__ import annotations

from statemachines.common.errors import LeaseLost
from statemachines.edge_config.client import Condition, Delete, EdgeConfigClient, Put
from statemachines.edge_config.format import BYTES
from statemachines.recipes import DEFAULT_TTL_S
from statemachines.recipes.deadline import ResponseTimeout
from statemachines.recipes.fenced import FencedResource, LeasedKey
from statemachines.recipes.key_layout import recipe_prefix
from statemachines.recipes.protocols import RecipeClient
from statemachines.recipes.wait_queue import (
    join_queue,
    read_queue_position,
    wait_for_change,
    wait_for_deletion,
)


class Semaphore(FencedResource):
    """A distributed semaphore. Each holder has one of a fixed number of permits.

    A waiter takes a permit if enough remain for all earlier waiters. Otherwise the first waiter
    watches for a free permit, and every other waiter watches its predecessor.

    Args:
        client: The client to use.
        name: The semaphore's name.
        places: The number of permits. All users of the semaphore must pass the same value.
        seconds: The lease duration. If this process dies, its permit is released within this time.
        wait: The maximum time to wait for a permit, in seconds. None waits indefinitely.
        machine: The state machine name of the configuration store.
    """

    def __init__(
        self,
        client: RecipeClient,
        name: str,
        places: int,
        *,
        seconds: float = DEFAULT_TTL_S,
        wait: float | None = None,
        machine: str = "config",
    ) -> None:
        if places < 1:
            raise ValueError(f"a semaphore needs at least one place, not {places}")
        description = f"a place of the semaphore {name!r}"
        super().__init__(client, description, seconds=seconds, wait=wait, machine=machine)
        self._waiters_prefix = recipe_prefix("semaphore", name) + "waiting/"
        self._holders_prefix = recipe_prefix("semaphore", name) + "held/"
        self._permits = places

    async def _acquire_with_lease(self, store: EdgeConfigClient, lease: int) -> None:
        waiter = await join_queue(store, self._waiters_prefix, lease)
        try:
            while not await self._has_free_permit(store, waiter, wait=True):
                pass
        except ResponseTimeout:
            raise
        except TimeoutError:
            # Permits may have become free while a stalled predecessor kept this waiter asleep.
            if not await self._has_free_permit(store, waiter, wait=False):
                raise
        key = f"{self._holders_prefix}{lease}"
        result = await store.transaction(
            [Condition(waiter.key, "revision", "==", waiter.revision)],
            [Delete(waiter.key), Put(key, b"", BYTES, lease=lease)],
        )
        if not result.succeeded:
            raise LeaseLost("the lease ended while waiting for the semaphore")
        self._holder_key = LeasedKey(key, result.revision)

    async def _has_free_permit(
        self, store: EdgeConfigClient, waiter: LeasedKey, *, wait: bool
    ) -> bool:
        """Return whether a permit is free. If none is and ``wait`` is set, wait for a change.

        The permit stays free, because every later waiter counts this one.
        """
        status = await read_queue_position(store, waiter, self._holders_prefix)
        if status.holders + (status.ahead or 0) < self._permits:
            return True
        if wait and status.predecessor is None:
            await wait_for_change(store, self._holders_prefix, status.revision)
        elif wait and status.predecessor is not None:
            await wait_for_deletion(store, status.predecessor, status.revision)
        return False
