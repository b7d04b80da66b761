"""Distributed locks (exclusive or shared) and leader election, granted in FIFO order."""

from __future__ import annotations

from typing import Any

from statemachines.edge_config.client import EdgeConfigClient
from statemachines.edge_config.json_client import stored
from statemachines.recipes import DEFAULT_TTL_S
from statemachines.recipes.fenced import FencedResource
from statemachines.recipes.key_layout import recipe_prefix
from statemachines.recipes.prefix_view import PrefixView, list_values
from statemachines.recipes.protocols import RecipeClient
from statemachines.recipes.wait_queue import join_queue, wait_for_turn


class Lock(FencedResource):
    """A distributed lock with a fencing token. It is not reentrant.

    The client renews the lease after a third of its duration, so a renewal has a little over half
    of it to succeed. If the leader hangs, the client waits 2 s before it tries another replica,
    which is too long for a lease of 3 s. If you raise ``election_timeout_s``, add twice as much to
    the lease. The holder treats the lease as lost once 90 % of it passes without a renewal,
    including any time for which the machine was suspended.

    Renewals, acquisitions and releases go ahead of the client's queued writes, so bulk traffic does
    not expire a lease. Acquisitions and releases do wait for earlier ``submit_nowait`` commands,
    which the lock may have to protect. Each waiter uses one of its client's ``watches_max``
    watches.

    The tokens of ``shared`` holders are not ordered.

    Args:
        client: The client to use.
        name: The lock's name, such as ``site-7/calibration``.
        shared: Acquire it in shared (reader) mode, which admits other shared holders.
        seconds: The lease duration. If this process dies, the lock is released within this time.
        wait: The maximum time to wait for the lock, in seconds. None waits indefinitely.
        owner: A value that identifies the holder. It is stored in the holder's key.
        machine: The state machine name of the configuration store.
    """

    _recipe_name = "lock"

    def __init__(
        self,
        client: RecipeClient,
        name: str,
        *,
        shared: bool = False,
        seconds: float = DEFAULT_TTL_S,
        wait: float | None = None,
        owner: object = "",
        machine: str = "config",
    ) -> None:
        description = f"the {self._recipe_name} {name!r}"
        super().__init__(client, description, seconds=seconds, wait=wait, machine=machine)
        self._prefix = recipe_prefix(self._recipe_name, name)
        self._is_shared = shared
        self._owner = stored(owner)

    async def _acquire_with_lease(self, store: EdgeConfigClient, lease: int) -> None:
        self._holder_key = await join_queue(
            store, self._prefix, lease, *self._owner, shared=self._is_shared
        )
        await wait_for_turn(store, self._holder_key)


class Election(Lock):
    """A leader election: an exclusive lock whose holder is the leader.

    Calling ``leader`` or ``leaders`` only observes the election, and needs no ``owner``.
    """

    _recipe_name = "election"

    async def leader(self) -> Any:
        """Return the current leader's value, or None if there is no leader."""
        values, _ = await list_values(self._store, self._prefix)
        return values[0] if values else None

    def leaders(self) -> PrefixView[Any]:
        """Yield the current leader's value, and then the new value after each change."""
        return PrefixView(self._store, self._prefix, lambda values: values[0] if values else None)
