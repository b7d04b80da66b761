"""A distributed semaphore, granted in FIFO order."""

from __future__ import annotations

from statemachines.common.errors import LeaseLost
from statemachines.edge_config.client import Condition, Delete, EdgeConfigClient, Put
from statemachines.edge_config.format import BYTES
from statemachines.recipes import SECONDS
from statemachines.recipes.deadline import Unanswered
from statemachines.recipes.fenced import Fenced, Place
from statemachines.recipes.key_layout import place
from statemachines.recipes.protocols import RecipeClient
from statemachines.recipes.wait_queue import changed, gone, join, position


class Semaphore(Fenced):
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
        seconds: float = SECONDS,
        wait: float | None = None,
        machine: str = "config",
    ) -> None:
        if places < 1:
            raise ValueError(f"a semaphore needs at least one place, not {places}")
        what = f"a place of the semaphore {name!r}"
        super().__init__(client, what, seconds=seconds, wait=wait, machine=machine)
        self._waiting = place("semaphore", name) + "waiting/"
        self._held = place("semaphore", name) + "held/"
        self._places = places

    async def _take(self, store: EdgeConfigClient, lease: int) -> None:
        turn = await join(store, self._waiting, lease)
        try:
            while not await self._admitted(store, turn, wait=True):
                pass
        except Unanswered:
            raise
        except TimeoutError:
            # Permits may have become free while a stalled predecessor kept this waiter asleep.
            if not await self._admitted(store, turn, wait=False):
                raise
        key = f"{self._held}{lease}"
        done = await store.transaction(
            [Condition(turn.key, "revision", "==", turn.revision)],
            [Delete(turn.key), Put(key, b"", BYTES, lease=lease)],
        )
        if not done.succeeded:
            raise LeaseLost("the lease ended while waiting for the semaphore")
        self._place = Place(key, done.revision)

    async def _admitted(self, store: EdgeConfigClient, turn: Place, *, wait: bool) -> bool:
        """Return whether a permit is free. If none is and ``wait`` is set, wait for a change.

        The permit stays free, because every later waiter counts this one.
        """
        found = await position(store, turn, self._held)
        if found.holders + (found.ahead or 0) < self._places:
            return True
        if wait and found.predecessor is None:
            await changed(store, self._held, found.revision)
        elif wait and found.predecessor is not None:
            await gone(store, found.predecessor, found.revision)
        return False
