"""What a few may hold at a time, first come, first served."""

from __future__ import annotations

from statemachines.common.errors import LeaseLost
from statemachines.edge_config.client import Condition, Delete, EdgeConfigClient, Put
from statemachines.edge_config.format import BYTES
from statemachines.recipes import SECONDS
from statemachines.recipes.fenced import Fenced, Place
from statemachines.recipes.key_layout import place
from statemachines.recipes.protocols import RecipeClient
from statemachines.recipes.wait_queue import changed, join, keys_below, wait_for_turn


class Semaphore(Fenced):
    """One of a number of places, of which each holder has one.

    The first of those who wait looks for a free place; all others wait for the one before them.

    Args:
        client: The connection.
        name: What there are places of.
        places: How many; the same for everybody who uses the name.
        seconds: Length of its lease: how long a place is taken whose holder died.
        wait: How many seconds to wait for one at most; None for ever.
        machine: The name under which the cluster hosts the store.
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
            raise ValueError(f"a semaphore has at least one place, not {places}")
        what = f"a place of the semaphore {name!r}"
        super().__init__(client, what, seconds=seconds, wait=wait, machine=machine)
        self._waiting = place("semaphore", name) + "waiting/"
        self._held = place("semaphore", name) + "held/"
        self._places = places

    async def _take(self, store: EdgeConfigClient, lease: int) -> None:
        turn = await join(store, self._waiting, lease)
        await wait_for_turn(store, self._waiting, turn)
        key = f"{self._held}{lease}"
        while True:
            holders, revision = await keys_below(store, self._held)
            if len(holders) < self._places:
                break  # and nobody else may take one before this has
            await changed(store, self._held, revision)
        done = await store.transaction(
            [Condition(turn.key, "revision", "==", turn.revision)],
            [Delete(turn.key), Put(key, b"", BYTES, lease=lease)],
        )
        if not done.succeeded:
            raise LeaseLost("the lease ended while others had what it waits for")
        self._place = Place(key, done.revision)
