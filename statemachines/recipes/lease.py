"""A lease by itself, for keys that shall go with the process that wrote them."""

from __future__ import annotations

from statemachines.edge_config.client import EdgeConfigClient
from statemachines.recipes.lease_holder import Held
from statemachines.recipes.protocols import RecipeClient


class Lease(Held):
    """Keys that are put with it are deleted when it is over.

    Args:
        client: The connection.
        seconds: How long it lives without being renewed, as it is in the background.
        machine: The name under which the cluster hosts the store.
    """

    def __init__(self, client: RecipeClient, seconds: float, machine: str = "config") -> None:
        super().__init__(client, "the lease", seconds=seconds, machine=machine)

    async def _take(self, store: EdgeConfigClient, lease: int) -> None:
        pass
