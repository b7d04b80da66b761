"""A standalone lease, for ephemeral keys that are deleted when their writer exits."""

from __future__ import annotations

from statemachines.edge_config.client import EdgeConfigClient
from statemachines.recipes.lease_holder import LeasedResource
from statemachines.recipes.protocols import RecipeClient


class Lease(LeasedResource):
    """A lease. Keys attached to it are deleted when it ends.

    Writing a key again without a lease makes it permanent.

    Args:
        client: The client to use.
        seconds: The lease duration (TTL). The lease is renewed in the background.
        machine: The state machine name of the configuration store.
    """

    def __init__(self, client: RecipeClient, seconds: float, machine: str = "config") -> None:
        super().__init__(client, "the lease", seconds=seconds, machine=machine)

    async def _acquire_with_lease(self, store: EdgeConfigClient, lease: int) -> None:
        pass
