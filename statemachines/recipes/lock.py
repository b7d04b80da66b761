"""What one holds at a time, first come, first served: locks, also shared ones, and offices."""

from __future__ import annotations

from typing import Any

from statemachines.edge_config.client import EdgeConfigClient
from statemachines.edge_config.json_client import stored
from statemachines.recipes import SECONDS
from statemachines.recipes.fenced import Fenced
from statemachines.recipes.key_layout import place
from statemachines.recipes.prefix_view import PrefixView, values_below
from statemachines.recipes.protocols import RecipeClient
from statemachines.recipes.wait_queue import join, wait_for_turn


class Lock(Fenced):
    """A lock of the cluster.

    Args:
        client: The connection.
        name: What is locked, like ``site-7/calibration``.
        shared: Whether others who share may hold it too, as readers do.
        seconds: Length of its lease: how long others wait if this process dies.
        wait: How many seconds to wait for it at most; None for ever.
        owner: What others can read of the holder, in its key.
        machine: The name under which the cluster hosts the store.
    """

    _recipe = "lock"

    def __init__(
        self,
        client: RecipeClient,
        name: str,
        *,
        shared: bool = False,
        seconds: float = SECONDS,
        wait: float | None = None,
        owner: object = "",
        machine: str = "config",
    ) -> None:
        what = f"the {self._recipe} {name!r}"
        super().__init__(client, what, seconds=seconds, wait=wait, machine=machine)
        self._prefix = place(self._recipe, name)
        self._shared = shared
        self._owner = stored(owner)

    async def _take(self, store: EdgeConfigClient, lease: int) -> None:
        self._place = await join(store, self._prefix, lease, *self._owner, shared=self._shared)
        await wait_for_turn(store, self._prefix, self._place)


class Election(Lock):
    """An office that one process has at a time. To hold it is to be elected.

    Who only asks who is elected needs no ``owner``, and does not stand for election.
    """

    _recipe = "election"

    async def leader(self) -> Any:
        """Return what the elected one gave as ``owner``; None if there is none."""
        values, _ = await values_below(self._store, self._prefix)
        return values[0] if values else None

    def leaders(self) -> PrefixView[Any]:
        """Iterate over who is elected: the present one first, then each change, for ever."""
        return PrefixView(self._store, self._prefix, lambda values: values[0] if values else None)
