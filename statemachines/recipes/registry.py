"""A service registry, for discovering the live instances of a service."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from statemachines.edge_config.client import EdgeConfigClient
from statemachines.edge_config.json_client import stored
from statemachines.recipes import DEFAULT_TTL_S
from statemachines.recipes.key_layout import recipe_prefix
from statemachines.recipes.lease_holder import LeasedResource
from statemachines.recipes.prefix_view import PrefixView, list_values
from statemachines.recipes.protocols import RecipeClient, Renewed


class Entry(LeasedResource):
    """A registry entry. It is listed while held, and registered again after an outage.

    Args:
        client: The client to use.
        name: The registry's name.
        value: The value to publish, such as an address.
        seconds: The lease duration. If this process dies, the entry is removed within this time.
        machine: The state machine name of the configuration store.
    """

    def __init__(
        self,
        client: RecipeClient,
        name: str,
        value: object,
        *,
        seconds: float = DEFAULT_TTL_S,
        machine: str = "config",
    ) -> None:
        super().__init__(client, f"the entry in {name!r}", seconds=seconds, machine=machine)
        self._prefix = recipe_prefix("registry", name)
        self._value = stored(value)
        self._key = ""

    async def _acquire_with_lease(self, store: EdgeConfigClient, lease: int) -> None:
        self._key = f"{self._prefix}{lease}"
        await self._write(store, lease)

    async def _write(self, store: EdgeConfigClient, lease: int) -> None:
        await store.put(self._key, *self._value, lease=lease)

    def _restore_callback(self) -> Renewed:
        return self._write


class Registry:
    """A service registry. Each value is listed while its owner is alive.

    Args:
        client: The client to use.
        name: The registry's name, such as ``cameras``.
        machine: The state machine name of the configuration store.
    """

    def __init__(self, client: RecipeClient, name: str, machine: str = "config") -> None:
        self._client = client
        self._name = name
        self._machine = machine
        self._store = EdgeConfigClient(client, machine)
        self._prefix = recipe_prefix("registry", name)

    def __repr__(self) -> str:
        return f"<Registry {self._name!r}>"

    def entry(self, value: object, *, seconds: float = DEFAULT_TTL_S) -> Entry:
        """Return a context manager that registers ``value`` for the duration of its block."""
        return Entry(self._client, self._name, value, seconds=seconds, machine=self._machine)

    async def list(self) -> Sequence[Any]:
        """Return the values of all entries, oldest first."""
        values, _ = await list_values(self._store, self._prefix)
        return values

    def watch(self) -> PrefixView[Sequence[Any]]:
        """Yield the current result of ``list``, and then the new result after each change."""
        return PrefixView(self._store, self._prefix, tuple)
