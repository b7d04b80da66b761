"""Who offers a service now, and how to reach each."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from statemachines.edge_config.client import EdgeConfigClient
from statemachines.edge_config.json_client import stored
from statemachines.recipes import SECONDS
from statemachines.recipes.key_layout import place
from statemachines.recipes.lease_holder import Held
from statemachines.recipes.prefix_view import PrefixView, values_below
from statemachines.recipes.protocols import RecipeClient, Renewed


class Entry(Held):
    """An entry of a registry: there while it is held, and again after the cluster was away.

    Args:
        client: The connection.
        name: The registry.
        value: What others find.
        seconds: How long they find it after this process died.
        machine: The name under which the cluster hosts the store.
    """

    def __init__(
        self,
        client: RecipeClient,
        name: str,
        value: object,
        *,
        seconds: float = SECONDS,
        machine: str = "config",
    ) -> None:
        super().__init__(client, f"the entry in {name!r}", seconds=seconds, machine=machine)
        self._prefix = place("registry", name)
        self._value = stored(value)
        self._key = ""

    async def _take(self, store: EdgeConfigClient, lease: int) -> None:
        self._key = f"{self._prefix}{lease}"
        await self._write(store, lease)

    async def _write(self, store: EdgeConfigClient, lease: int) -> None:
        await store.put(self._key, *self._value, lease=lease)

    def _renewed(self) -> Renewed:
        return self._write


class Registry:
    """Values that are there for as long as those who gave them.

    Args:
        client: The connection.
        name: Which registry, like ``cameras``.
        machine: The name under which the cluster hosts the store.
    """

    def __init__(self, client: RecipeClient, name: str, machine: str = "config") -> None:
        self._client = client
        self._name = name
        self._machine = machine
        self._store = EdgeConfigClient(client, machine)
        self._prefix = place("registry", name)

    def entry(self, value: object, *, seconds: float = SECONDS) -> Entry:
        """Return an entry with ``value``, to be held for as long as others shall find it."""
        return Entry(self._client, self._name, value, seconds=seconds, machine=self._machine)

    async def list(self) -> Sequence[Any]:
        """Return the values of all entries, the oldest first."""
        values, _ = await values_below(self._store, self._prefix)
        return values

    def watch(self) -> PrefixView[Sequence[Any]]:
        """Iterate over what ``list`` returns: now, and whenever it has changed, for ever."""
        return PrefixView(self._store, self._prefix, tuple)
